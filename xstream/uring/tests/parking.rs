//! A parked core wakes for its fabric's descriptor and for a request to stop from another thread.

#![allow(clippy::disallowed_methods, reason = "threads that live outside the world")]

mod common;

use std::{
    cell::Cell,
    convert::Infallible,
    future::poll_fn,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    task::{Poll, Waker},
    time::Duration,
};

use daos_xstream::{Clock, Env, Spawn};
use daos_xstream_uring::{Config, NoFabric, Park, Shutdown, UringEnv, run, usable_cpus};
use rustix::{
    event::{EventfdFlags, eventfd},
    thread::{CpuSet, sched_setaffinity},
};

/// What a fabric has for parking, and nothing else: a descriptor.
struct Bell {
    descriptor: Arc<OwnedFd>,
    /// Prepared minus awake: whether the world keeps the two in step.
    depth: Cell<i32>,
    /// How often the core was about to park.
    prepared: Arc<AtomicU64>,
}

impl Park for Bell {
    fn descriptors(&self) -> Vec<RawFd> {
        vec![self.descriptor.as_raw_fd()]
    }

    fn prepare_to_park(&self) -> bool {
        assert_eq!(self.depth.replace(1), 0, "prepared twice");
        self.prepared.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn wake_at(&self) -> daos_xstream::Time {
        daos_xstream::Time::NEVER
    }

    fn unpark(&self) {
        assert_eq!(self.depth.replace(0), 1, "awake without having been prepared");
    }
}

#[test]
fn a_fabric_descriptor_wakes_a_parked_core_every_time() {
    const RINGS: u64 = 50;
    let root = common::folder();
    let descriptor =
        Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).expect("an eventfd"));
    let prepared = Arc::new(AtomicU64::new(0));
    let ringer = {
        let (descriptor, prepared) = (descriptor.clone(), prepared.clone());
        std::thread::Builder::new().spawn(move || {
            for _ in 0..RINGS {
                // Each ring waits for the core to park again, however busy the host is.
                let has_parked = (0..30_000).any(|_| {
                    let has_parked = prepared.swap(0, Ordering::Relaxed) > 0;
                    std::thread::sleep(Duration::from_millis(2));
                    has_parked
                });
                if !has_parked {
                    rustix::io::write(&*descriptor, &RINGS.to_ne_bytes()).expect("rung");
                    panic!("the core did not park for a minute");
                }
                rustix::io::write(&*descriptor, &1_u64.to_ne_bytes()).expect("rung");
            }
        })
    };
    let shutdown = Shutdown::new();
    let results = run(
        &Config::new(1, root.path()),
        &shutdown,
        |_| {
            Ok::<_, Infallible>(NoFabric::parking(Bell {
                descriptor: descriptor.clone(),
                depth: Cell::new(0),
                prepared: prepared.clone(),
            }))
        },
        |env: UringEnv<NoFabric<Bell>>| {
            let shutdown = shutdown.clone();
            let descriptor = descriptor.clone();
            async move {
                let heard = Rc::new(Cell::new(0));
                let heard_by_source = heard.clone();
                env.scheduler().add_progress("bell", move || {
                    let mut count = [0_u8; 8];
                    if rustix::io::read(&*descriptor, &mut count).is_err() {
                        return 0;
                    }
                    heard_by_source.set(heard_by_source.get() + u64::from_ne_bytes(count));
                    if heard_by_source.get() >= RINGS {
                        shutdown.request();
                    }
                    1
                });
                // No timer anywhere: only the descriptor can bring this world to its end.
                env.stop_requested().await;
                (heard.get(), env.counters().parks)
            }
        },
    )
    .expect("the world starts");
    ringer.expect("a thread").join().expect("the ringer ends");
    assert_eq!(results[0].0, RINGS);
    assert!(results[0].1 > 0, "it never parked");
}

#[test]
fn a_stop_from_another_thread_wakes_all_parked_cores() {
    let root = common::folder();
    let shutdown = Shutdown::new();
    let (begins, begun) = mpsc::channel();
    let stopper = {
        let shutdown = shutdown.clone();
        std::thread::Builder::new().spawn(move || {
            assert_eq!(begun.iter().take(2).count(), 2);
            std::thread::sleep(Duration::from_millis(50));
            shutdown.request();
        })
    };
    let took = run(
        &Config::new(2, root.path()),
        &shutdown,
        |_| Ok::<_, Infallible>(NoFabric::new()),
        |env| {
            let start = env.clock().now();
            begins.send(()).expect("the stopper waits");
            async move {
                env.stop_requested().await;
                env.clock().now().since(start)
            }
        },
    );
    stopper.expect("a thread").join().expect("the stopper ends");
    assert!(took.expect("the world starts").iter().all(|took| took.as_millis() >= 10));
}

#[test]
fn a_world_that_cannot_start_says_why_and_leaves_no_thread() {
    let root = common::folder();
    let main = |env: UringEnv<NoFabric>| async move { env.stop_requested().await };
    let failed = run(
        &Config::new(2, root.path()),
        &Shutdown::new(),
        |core| if core.0 == 1 { Err("no such network") } else { Ok(NoFabric::new()) },
        main,
    );
    assert_eq!(failed.unwrap_err().to_string(), "the fabric of xstream 1 cannot start: no such network");
    let missing = run(
        &Config::new(1, "/no/such/folder"),
        &Shutdown::new(),
        |_| Ok::<_, Infallible>(NoFabric::new()),
        main,
    );
    assert!(missing.unwrap_err().to_string().starts_with("/no/such/folder: No such file"));
    let mut config = Config::new(1, root.path());
    config.cpus = vec![100_000];
    let refused = run(&config, &Shutdown::new(), |_| Ok::<_, Infallible>(NoFabric::new()), main);
    assert!(refused.unwrap_err().to_string().contains("may not use CPU 100000"));
}

#[test]
fn more_xstreams_than_processors_share_them() {
    let root = common::folder();
    let cpus = daos_xstream_uring::usable_cpus().expect("the CPUs").len() as u32;
    let cores = common::world(cpus + 2, root.path(), |env| async move { env.core().0 });
    assert_eq!(cores, (0..cpus + 2).collect::<Vec<_>>());
}

/// Somebody else has the CPU most of the time. An executor that thought it was interrupted slept for ever.
#[test]
fn a_core_that_others_crowd_goes_on() {
    const HOGS: usize = 6;
    let (ended, end) = mpsc::channel();
    let cpu = usable_cpus().expect("known")[0];
    let stopped = Arc::new(AtomicBool::new(false));
    for _ in 0..HOGS {
        let stopped = stopped.clone();
        std::thread::spawn(move || {
            let mut cpus = CpuSet::new();
            cpus.set(cpu);
            sched_setaffinity(None, &cpus).expect("it may be used");
            while !stopped.load(Ordering::Relaxed) {}
        });
    }
    std::thread::spawn(move || {
        let root = common::folder();
        let config = Config { cpus: vec![cpu], ..Config::new(1, root.path()) };
        let main = |env: UringEnv<NoFabric>| async move {
            let end = env.clock().now() + Duration::from_secs(1);
            while env.clock().now() < end {
                env.clock().sleep_until(env.clock().now() + Duration::from_micros(50)).await;
            }
        };
        run(&config, &Shutdown::new(), |_| Ok::<_, Infallible>(NoFabric::new()), main).expect("it starts");
        ended.send(()).expect("somebody waits");
    });
    let ended = end.recv_timeout(Duration::from_secs(60));
    stopped.store(true, Ordering::Relaxed);
    ended.expect("the core stands still");
}

/// A task may be called by any thread, whatever its core does at that moment.
#[test]
fn a_call_from_another_thread_is_heard() {
    #[derive(Default)]
    struct Call {
        made: u32,
        waker: Option<Waker>,
    }
    let call: Arc<Mutex<Call>> = Arc::default();
    let caller = {
        let call = call.clone();
        std::thread::spawn(move || {
            for number in 1..=200_u64 {
                std::thread::sleep(Duration::from_micros(number * 10));
                let mut call = call.lock().unwrap();
                call.made += 1;
                call.waker.take().into_iter().for_each(Waker::wake);
            }
        })
    };
    let took = common::alone(|env| {
        let call = call.clone();
        async move {
            let start = env.clock().now();
            poll_fn(|context| {
                let mut call = call.lock().unwrap();
                call.waker = Some(context.waker().clone());
                if call.made == 200 { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            env.clock().now().since(start)
        }
    });
    caller.join().expect("it has called");
    assert!(took < Duration::from_secs(10), "200 calls took {took:?}");
}
