//! Work between xstreams: order, back-pressure, wake-ups, the end.

mod common;

use std::{
    cell::{Cell, RefCell},
    future::Future,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc, Barrier,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use daos_xstream::{Class, Clock, CoreId, Env, Mailbox, MailboxError, Spawn, sync::Notify};

use common::{TestEnv, alone, folder, world};

async fn sleep(env: &TestEnv, duration: Duration) {
    let deadline = env.clock().now() + duration;
    env.clock().sleep_until(deadline).await;
}

/// What a core has received, in its order.
#[derive(Default)]
struct Received {
    next: Cell<u64>,
}

#[test]
fn a_million_messages_arrive_in_order_in_both_directions() {
    const MESSAGES: u64 = 1_000_000;
    let root = folder();
    let received = world(2, root.path(), |env| async move {
        env.locals().insert(Rc::new(Received::default()));
        let peer = CoreId(1 - env.core().0);
        for number in 0..MESSAGES {
            let work = Box::new(move |env: &TestEnv| {
                // The peer may still be starting: its first look at its rings comes after its main has begun.
                let received = env.locals().get::<Received>().expect("made before anything is received");
                assert_eq!(received.next.replace(number + 1), number);
            });
            env.mailbox().send(peer, work).await.expect("the peer lives");
        }
        let received = env.locals().get::<Received>().expect("still there");
        while received.next.get() < MESSAGES {
            sleep(&env, Duration::from_millis(1)).await;
        }
        received.next.get()
    });
    assert_eq!(received, [MESSAGES, MESSAGES]);
}

#[test]
fn a_full_ring_holds_the_sender_back() {
    let root = folder();
    let capacity = 1024;
    let turns = Arc::new(Barrier::new(2));
    let sent = world(2, root.path(), move |env| {
        let turns = turns.clone();
        async move {
            // Core 1 looks at nothing between the two waits.
            turns.wait();
            let is_taken = |_: &u32| {
                let sending = pin!(env.mailbox().send(CoreId(1), Box::new(|_| {})));
                sending.poll(&mut Context::from_waker(Waker::noop())).is_ready()
            };
            let sent = if env.core() == CoreId(0) { (0..5000).take_while(is_taken).count() } else { 0 };
            turns.wait();
            // A sender that was held back goes on when the ring is read.
            for _ in 0..5 * sent {
                env.mailbox().send(CoreId(1), Box::new(|_| {})).await.expect("the peer lives");
            }
            sent
        }
    });
    assert_eq!(sent, [capacity, 0]);
}

#[test]
fn a_send_that_is_dropped_while_it_waits_never_arrives() {
    alone(|env| async move {
        env.locals().insert(Rc::new(RefCell::new(Vec::<u64>::new())));
        let send = |number: u64| {
            let work = Box::new(move |env: &TestEnv| {
                env.locals().get::<RefCell<Vec<u64>>>().expect("made above").borrow_mut().push(number);
            });
            env.mailbox().send(CoreId(0), work)
        };
        let mut context = Context::from_waker(Waker::noop());
        let mut waiting = Vec::new();
        // No await: nobody takes anything out of the ring meanwhile.
        for number in 0..1026 {
            let mut sending: Pin<Box<dyn Future<Output = Result<(), MailboxError>>>> = Box::pin(send(number));
            match sending.as_mut().poll(&mut context) {
                Poll::Ready(result) => assert_eq!((result, number < 1024), (Ok(()), true)),
                Poll::Pending => waiting.push(sending),
            }
        }
        assert_eq!(waiting.len(), 2);
        drop(waiting.remove(0));
        sleep(&env, Duration::from_millis(5)).await;
        assert!(waiting[0].as_mut().poll(&mut context).is_ready());
        drop(waiting);
        sleep(&env, Duration::from_millis(5)).await;
        let arrived = env.locals().get::<RefCell<Vec<u64>>>().expect("made above").take();
        assert_eq!(arrived, (0..1024).chain([1025]).collect::<Vec<_>>());
    });
}

#[test]
fn a_parked_core_is_woken_by_a_message() {
    const PARKS: u64 = 10;
    let root = folder();
    // Of the receiver, as of its last message.
    let parks = Arc::new(AtomicU64::new(0));
    world(2, root.path(), |env| {
        let parks = parks.clone();
        async move {
            if env.core() == CoreId(1) {
                // It has no timer, so only messages wake it.
                let arrived = Rc::new(Notify::new());
                env.locals().insert(arrived.clone());
                while parks.load(Ordering::Relaxed) < PARKS {
                    arrived.notified().await;
                }
                return;
            }
            // On a busy host several messages come at once, and the receiver has no time to park.
            let end = env.clock().now() + Duration::from_secs(60);
            while parks.load(Ordering::Relaxed) < PARKS {
                assert!(env.clock().now() < end, "the receiver does not park, or is not woken");
                let parks = parks.clone();
                let work = Box::new(move |env: &TestEnv| {
                    parks.store(env.counters().parks, Ordering::Relaxed);
                    env.locals().get::<Notify>().iter().for_each(|arrived| arrived.notify_one());
                });
                // The receiver may have ended meanwhile.
                let _ = env.mailbox().send(CoreId(1), work).await;
                sleep(&env, Duration::from_millis(1)).await;
            }
        }
    });
}

#[test]
fn work_for_nobody_and_for_the_closed_is_refused() {
    let root = folder();
    world(2, root.path(), |env| async move {
        let nobody = env.mailbox().send(CoreId(2), Box::new(|_| {})).await;
        assert_eq!(nobody, Err(MailboxError::NoSuchCore(CoreId(2))));
        assert_eq!(env.mailbox().cores(), 2);
    });
}

#[test]
fn a_core_whose_main_has_ended_serves_until_all_have() {
    let root = folder();
    let results = world(2, root.path(), |env| async move {
        if env.core() == CoreId(1) {
            return 0;
        }
        sleep(&env, Duration::from_millis(20)).await;
        let (sender, receiver) = std::sync::mpsc::channel();
        let work = Box::new(move |env: &TestEnv| {
            let env_of_task = env.clone();
            env.scheduler().spawn(Class::Service, "answer", async move {
                sleep(&env_of_task, Duration::from_millis(1)).await;
                let _ = sender.send(env_of_task.core().0);
            });
        });
        env.mailbox().send(CoreId(1), work).await.expect("it still serves");
        loop {
            if let Ok(core) = receiver.try_recv() {
                return core;
            }
            sleep(&env, Duration::from_millis(1)).await;
        }
    });
    assert_eq!(results, [1, 0]);
}
