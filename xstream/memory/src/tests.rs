#![allow(clippy::disallowed_methods, reason = "threads are what is tested")]

use std::{
    future::poll_fn,
    pin::pin,
    ptr::NonNull,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    thread,
    time::{Duration, Instant},
};

use crate::{BLOCK_BYTES, Blocks, Loan, Window, ring::ring};

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

/// Polls only after a wake-up, so a lost one fails the test.
fn block_on<T>(flag: &Arc<Flag>, future: impl Future<Output = T>) -> T {
    let (mut future, waker) = (pin!(future), Waker::from(flag.clone()));
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        let since = Instant::now();
        while !flag.0.swap(false, Ordering::Acquire) {
            assert!(since.elapsed() < Duration::from_secs(120), "a wake-up was lost");
            thread::yield_now();
        }
    }
}

#[test]
fn blocks_are_aligned_zeros_with_serials_of_their_own() {
    let mut serials = Vec::new();
    for count in [1, 1, 1023, 1024, 1025] {
        let mut blocks = Blocks::zeroed(count);
        assert_eq!((blocks.count(), blocks.as_slice().as_ptr().addr() % BLOCK_BYTES), (count, 0));
        assert!(blocks.as_slice() == vec![0; count * BLOCK_BYTES]);
        blocks.as_mut_slice().fill(7);
        assert!(!serials.contains(&blocks.serial()));
        serials.push(blocks.serial());
    }
    assert!(Blocks::zeroed(0).as_slice().is_empty());
}

/// The model of a window is its offset and its bytes.
#[test]
fn windows_never_overlap_and_join_to_what_they_held() {
    let mut state = 1_u64;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % bound
    };
    for _ in 0..300 {
        let blocks = Blocks::zeroed(1);
        let serial = blocks.serial();
        let mut all = vec![(Window::from(blocks), 0, vec![0_u8; BLOCK_BYTES])];
        let mut has_dropped = false;
        for step in 1..=below(60) as u8 {
            let (one, other) = (below(all.len()), below(all.len()));
            match below(16) {
                0..6 => {
                    let (window, offset, bytes) = &mut all[one];
                    let at = below(bytes.len() + 1);
                    let rest = (window.split_off(at), *offset + at, bytes.split_off(at));
                    all.insert(one + 1, rest);
                }
                6..10 => {
                    all[one].0.as_mut_slice().fill(step);
                    all[one].2.fill(step);
                }
                10 if all.len() > 1 => has_dropped |= !all.remove(one).2.is_empty(),
                _ => {
                    let are_neighbours = all[one].1 + all[one].2.len() == all[other].1;
                    assert_eq!(all[one].0.is_followed_by(&all[other].0), are_neighbours);
                    if are_neighbours && one < other {
                        let (next, _, bytes) = all.remove(other);
                        all[one].0.join(next);
                        all[one].2.extend(bytes);
                    }
                }
            }
            assert!(all.iter().all(|(window, _, bytes)| window.as_slice() == bytes));
        }
        all.retain(|(_, _, bytes)| !bytes.is_empty());
        let mut windows = all.into_iter().map(|(window, ..)| window);
        let Some(mut first) = windows.next() else { continue };
        for next in windows {
            if first.is_followed_by(&next) {
                first.join(next);
            }
        }
        assert_eq!(first.into_blocks().ok().map(|blocks| blocks.serial()), (!has_dropped).then_some(serial));
    }
}

#[test]
fn windows_of_two_sources_do_not_join_although_they_touch() {
    let mut memory = [0_u8; 8];
    let start = NonNull::from(&mut memory).cast::<u8>();
    // SAFETY: the halves are apart, and outlive both windows.
    let ((_one, first), (_other, second)) =
        unsafe { (Loan::of_room(start, 4), Loan::of_room(start.add(4), 4)) };
    assert!(first.is_lent() && !first.is_followed_by(&second));
    assert!(first.into_blocks().is_err());
}

#[test]
fn a_loan_ends_with_its_last_window_on_any_thread() {
    let (mut memory, flag) = (vec![0_u8; 100], Arc::default());
    // SAFETY: the memory is left alone until the loan has ended.
    let (loan, mut first) = unsafe { Loan::of_room(NonNull::from(&mut memory[..]).cast(), 100) };
    let mut second = first.split_off(40);
    first.as_mut_slice().fill(1);
    drop(first);
    assert!(!loan.has_ended());
    let other = thread::spawn(move || second.as_mut_slice().fill(2));
    block_on(&flag, loan.ended());
    assert_eq!(memory, [[1; 40].as_slice(), &[2; 60]].concat());
    other.join().unwrap();
}

#[test]
fn rings_of_two_entries_lose_neither_values_nor_wake_ups() {
    const VALUES: usize = 20_000;
    let ((mut jobs, mut taken), (mut reports, mut reported)) = (ring::<Vec<usize>>(2), ring(2));
    let (own, flag) = (Arc::default(), Arc::default());
    let worker = thread::spawn(move || {
        block_on(&flag, async {
            while let Some(mut job) = poll_fn(|context| taken.poll_next(context)).await {
                job.push(1);
                if reports.send(job) {
                    poll_fn(|context| reports.poll_flush(context)).await;
                }
            }
        });
        (taken, reports, flag)
    });
    let (mut sent, mut received) = (0, 0);
    let exchange = poll_fn(|context| {
        while received < VALUES {
            // Bursts of up to nine, so that both rings are full, and then empty.
            if sent == received {
                sent = VALUES.min(sent + 1 + sent % 9);
                (received..sent).for_each(|number| _ = jobs.send(vec![number]));
            }
            let _ = jobs.poll_flush(context);
            let report = std::task::ready!(reported.poll_next(context));
            assert_eq!(report, Some(vec![received, 1]));
            received += 1;
        }
        Poll::Ready(())
    });
    block_on(&own, exchange);
    drop(jobs);
    drop(worker.join().unwrap());
    assert_eq!(block_on(&own, poll_fn(|context| reported.poll_next(context))), None);
}
