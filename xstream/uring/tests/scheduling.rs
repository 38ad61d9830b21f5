//! Tasks, timers, parking and the end of a world.

mod common;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Class, Clock, Env, Rng, Spawn};

use common::{TestEnv, alone, folder, world};

async fn sleep(env: &TestEnv, duration: Duration) {
    let deadline = env.clock().now() + duration;
    env.clock().sleep_until(deadline).await;
}

#[test]
fn timers_fire_in_order_and_not_early() {
    let fired = alone(|env| async move {
        let fired = Rc::new(RefCell::new(Vec::new()));
        // All timers are armed before the first is due, also if the host stops this thread for a while.
        let start = env.clock().now() + Duration::from_secs(1);
        for millis in [30_u64, 10, 20, 0, 10] {
            let (env_of_task, fired) = (env.clone(), fired.clone());
            env.scheduler().spawn(Class::Service, "sleeper", async move {
                env_of_task.clock().sleep_until(start + Duration::from_millis(millis)).await;
                fired.borrow_mut().push((millis, env_of_task.clock().now().since(start)));
            });
        }
        while fired.borrow().len() < 5 {
            sleep(&env, Duration::from_millis(60)).await;
        }
        fired.take()
    });
    assert_eq!(fired.iter().map(|(millis, _)| *millis).collect::<Vec<_>>(), [0, 10, 10, 20, 30]);
    assert!(fired.iter().all(|(millis, took)| took.as_millis() >= u128::from(*millis)), "{fired:?}");
}

#[test]
fn a_dropped_timer_does_not_wake_anybody() {
    alone(|env| async move {
        {
            let deadline = env.clock().now() + Duration::from_millis(500);
            let mut sleep = Box::pin(env.clock().sleep_until(deadline));
            std::future::poll_fn(|context| {
                assert!(sleep.as_mut().poll(context).is_pending());
                std::task::Poll::Ready(())
            })
            .await;
        }
        let polls = env.counters().task_polls;
        sleep(&env, Duration::from_secs(1)).await;
        // One poll to arm the timer of this sleep, which has been counted by its end.
        assert_eq!(env.counters().task_polls - polls, 1);
    });
}

/// The scheduler shares out wall time, so a class also pays for the time that another process takes during its turn. It is then
/// passed over until the others have caught up. Hence the test adds up time and not turns, and runs until the shares have evened out.
#[test]
fn busy_classes_share_the_core_by_weight() {
    const SHORTEST: Duration = Duration::from_millis(400);
    const LONGEST: Duration = Duration::from_secs(60);
    fn is_fair(times: &[Duration; 4]) -> bool {
        let all = times.iter().sum::<Duration>();
        let weights = Class::ALL.iter().map(|class| class.shares()).sum::<usize>() as f64;
        let is_near = |class: &Class| {
            let fair = class.shares() as f64 / weights;
            (times[*class as usize].div_duration_f64(all) / fair - 1.0).abs() < 0.2
        };
        all >= SHORTEST && Class::ALL.iter().all(is_near)
    }

    let times = alone(|env| async move {
        let times: Rc<RefCell<[Duration; 4]>> = Rc::default();
        let start = env.clock().now();
        let turn_ended = Rc::new(Cell::new(start));
        let is_over = {
            let times = times.clone();
            move || is_fair(&times.borrow()) || times.borrow().iter().sum::<Duration>() > LONGEST
        };
        for class in Class::ALL {
            let (env_of_task, times, turn_ended, is_over) =
                (env.clone(), times.clone(), turn_ended.clone(), is_over.clone());
            env.scheduler().spawn(class, "burner", async move {
                while !is_over() {
                    let slice = env_of_task.clock().now();
                    while env_of_task.clock().now().since(slice) < Duration::from_micros(50) {}
                    let now = env_of_task.clock().now();
                    times.borrow_mut()[class as usize] += now.since(turn_ended.replace(now));
                    env_of_task.scheduler().yield_now().await;
                }
            });
        }
        while !is_over() {
            sleep(&env, Duration::from_millis(100)).await;
        }
        *times.borrow()
    });
    assert!(is_fair(&times), "time by class: {times:?}");
}

/// The tasks are busy until the source has been asked often enough. A limit on the time between two rounds would measure the host.
#[test]
fn a_progress_source_is_asked_while_tasks_keep_the_core_busy() {
    const ROUNDS: u64 = 400;
    let asked = alone(|env| async move {
        let asked = Rc::new(Cell::new(0_u64));
        let counted = asked.clone();
        env.scheduler().add_progress("probe", move || {
            counted.set(counted.get() + 1);
            0
        });
        let end = env.clock().now() + Duration::from_secs(60);
        let is_busy = {
            let (env, asked) = (env.clone(), asked.clone());
            move || asked.get() < ROUNDS && env.clock().now() < end
        };
        for class in [Class::Foreground, Class::Background, Class::Rebuild] {
            for _ in 0..4 {
                let (env_of_task, is_busy) = (env.clone(), is_busy.clone());
                env.scheduler().spawn(class, "burner", async move {
                    while is_busy() {
                        if env_of_task.scheduler().should_yield() {
                            env_of_task.scheduler().yield_now().await;
                        }
                    }
                });
            }
        }
        while is_busy() {
            env.scheduler().yield_now().await;
        }
        asked.get()
    });
    assert!(asked >= ROUNDS, "asked {asked} times in a minute");
}

#[test]
fn a_task_that_holds_the_core_is_counted() {
    let (before, after) = alone(|env| async move {
        let before = env.counters();
        let env_of_task = env.clone();
        env.scheduler().spawn(Class::Background, "hog", async move {
            let start = env_of_task.clock().now();
            while env_of_task.clock().now().since(start) < Duration::from_millis(5) {}
        });
        sleep(&env, Duration::from_millis(20)).await;
        (before, env.counters())
    });
    assert!(after.stalls > before.stalls);
    assert!(after.stall_ns_max >= 5_000_000);
}

#[test]
fn the_end_drops_every_task() {
    struct Witness(std::sync::mpsc::Sender<&'static str>);
    impl Drop for Witness {
        fn drop(&mut self) {
            let _ = self.0.send("dropped");
        }
    }
    let (sender, receiver) = std::sync::mpsc::channel();
    let sender = std::sync::Mutex::new(sender);
    alone(|env| {
        let sender = sender.lock().unwrap().clone();
        async move {
            for _ in 0..10 {
                let witness = Witness(sender.clone());
                env.scheduler().spawn(Class::Background, "endless", async move {
                    let _witness = witness;
                    std::future::pending::<()>().await;
                });
            }
            let witness = Witness(sender.clone());
            env.scheduler().add_progress("holder", move || {
                let _ = &witness;
                0
            });
            env.locals().insert(Rc::new((env.clone(), Witness(sender))));
            sleep(&env, Duration::from_millis(1)).await;
            assert_eq!(env.counters().tasks, 11);
        }
    });
    drop(sender);
    assert_eq!(receiver.iter().count(), 12, "ten tasks, one source, one local");
}

#[test]
fn randomness_differs_between_xstreams_and_calls() {
    let root = folder();
    let numbers =
        world(
            2,
            root.path(),
            |env| async move { (0..100).map(|_| env.rng().next_u64()).collect::<Vec<_>>() },
        );
    let mut all = numbers.concat();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 200);
}

/// The engine's main future grew, and its copies in the wrappers of a task overflowed the stack of the xstream.
#[test]
fn a_large_main_future_fits_on_the_stack() {
    let sum = alone(|env| async move {
        let bytes = std::hint::black_box([1u8; 256 << 10]);
        sleep(&env, Duration::from_millis(1)).await;
        bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>()
    });
    assert_eq!(sum, 256 << 10);
}
