//! The fuzzy checkpoint: copies dirty pages to the heap file while transactions go on, then lets the log go.
//!
//! # Invariants
//!
//! * Every page dirty when a pass begins is copied in that pass, after it began. So once the pass is durable, recovery
//!   needs the log from the pass's beginning only.
//! * A store that was dropped or closed writes nothing to the heap file but the batch that it is at: whoever opens it again must find
//!   nobody writing.
//! * No slice of work between two yields copies more than a few pages.
//! * Nobody else writes to the heap file. So what lies there can be compared between two checkpoints.

use std::{rc::Rc, time::Duration};

use daos_xstream::{Bug, Clock, Either, Env, Spawn, race};

use crate::{
    store::StoreError,
    wal::{
        Chore, Wal,
        image::{Batch, Image},
        scrub,
    },
};

/// How long changes may be in the log alone. What is read again and again, or written anew, does not decay unnoticed.
const IN_LOG_MAX: Duration = Duration::from_secs(3600);
/// Pages copied before it is asked whether to yield: about 30 µs.
const PAGES_PER_SLICE: usize = 16;

/// Runs checkpoints when asked to, until the store closes or its drive is lost.
pub(crate) async fn run<E: Env>(wal: Rc<Wal<E>>, mut image: Image<E>) {
    let clock = wal.env.clock();
    loop {
        let rest = clock.sleep_until(clock.now() + IN_LOG_MAX);
        let woken = race(wal.checkpoint.wait(), race(wal.chore.wait(), rest)).await;
        if wal.check().is_err() {
            return;
        }
        // One chore for each turn, also if checkpoints follow each other without a pause.
        match do_chore(&wal, &mut image).await {
            Ok(()) => {}
            Err(StoreError::ReadOnly(_) | StoreError::Closed) => return,
            Err(error) => return wal.fail(&format_args!("rewriting a part of the heap: {error}")),
        }
        match woken {
            Either::Second(Either::First(())) => continue,
            Either::Second(Either::Second(())) if wal.with_log(|log| log.is_at_home()) => continue,
            Either::First(()) | Either::Second(Either::Second(())) => {}
        }
        loop {
            let mut numbers = wal.checkpoints.get();
            numbers.begun += 1;
            wal.checkpoints.set(numbers);
            match pass(&wal, &mut image).await {
                Ok(()) => {}
                Err(StoreError::ReadOnly(_) | StoreError::Closed) => return,
                Err(error) => {
                    wal.fail(&format_args!("writing a checkpoint: {error}"));
                    return;
                }
            }
            let mut numbers = wal.checkpoints.get();
            numbers.completed += 1;
            wal.checkpoints.set(numbers);
            wal.checkpoint_waiters.wake(numbers.completed);
            wal.room_waiters.wake(u64::MAX);
            if wal.with_log(|log| log.dirty.wants_checkpoint()) {
                wal.checkpoint.raise();
            }
            if numbers.asked <= numbers.completed {
                break;
            }
        }
    }
}

/// Does the oldest chore, if there is one.
async fn do_chore<E: Env>(wal: &Wal<E>, image: &mut Image<E>) -> Result<(), StoreError> {
    let Some(chore) = wal.chores.borrow_mut().pop_front() else { return Ok(()) };
    wal.chore.raise();
    match chore {
        Chore::Verify(pages, done) => done.send(scrub::verify(wal, image, pages).await?),
        Chore::GiveBack(done) => done.send(scrub::give_back(wal, image).await?),
        Chore::RaiseVersion => {
            image.raise_version(wal, super::superblock::FORMAT_VERSION_CLAIMS).await?;
            wal.claims.phase.set(super::claims::Phase::On);
        }
    }
    Ok(())
}

async fn pass<E: Env>(wal: &Wal<E>, image: &mut Image<E>) -> Result<(), StoreError> {
    while let Some(table) = image.unwritten.pop() {
        image.write_tables(wal, vec![table]).await?;
    }
    let (replay_position, replay_sequence) = wal.with_log(|log| log.begin_checkpoint());
    let mut written = 0;
    loop {
        let batch = fill(wal, image).await?;
        let pages = batch.pages();
        // Of three steps that a batch takes: the log, the double-write area, home.
        let advance = |steps: u64| {
            wal.with_log(|log| {
                let left = log.dirty.due_count() + pages;
                log.advance_checkpoint(3 * written + steps * pages, 3 * left - steps * pages);
            });
            wal.progress.notify_all();
        };
        advance(0);
        // Nobody waits for the rest of a pass, its super-block included, when the store is gone; and it may be open again.
        wal.check()?;
        if batch.is_empty() {
            break;
        }
        if wal.env.planted(Bug::EarlyEviction) {
            release(wal);
        }
        // Whatever the copies contain was sealed by now.
        let newest = wal.heap.borrow().sealed();
        wal.logged(newest.0).await?;
        advance(1);
        let blocks = image.write_batch(wal, batch, newest.0, || advance(2)).await?;
        release(wal);
        advance(3);
        written += pages;
        wal.count(|counters| counters.checkpoint_blocks += blocks);
    }
    // Replay must find its first frame, or the end of the log, exactly there.
    wal.logged(replay_position).await?;
    image.super_block.replay_position = replay_position;
    image.super_block.replay_sequence = replay_sequence;
    image.super_block.valid_position = wal.persisted.get();
    image.write_super_block(wal).await?;
    wal.with_log(|log| log.trim(replay_position));
    wal.progress.notify_all();
    wal.count(|counters| counters.checkpoints += 1);
    Ok(())
}

/// Lets the cache evict the pages of a batch that is at home.
fn release<E: Env>(wal: &Wal<E>) {
    wal.home.cache.unpark(&wal.residency, &wal.with_log(|log| log.dirty.written()));
    wal.upkeep.raise();
}

/// Copies pages that are due until the batch is full or none is left.
async fn fill<E: Env>(wal: &Wal<E>, image: &mut Image<E>) -> Result<Batch, StoreError> {
    let mut batch = image.batch();
    let mut in_slice = 0;
    while image.has_room(&batch) {
        let Some(page) = wal.with_log(|log| log.dirty.next_due()) else { break };
        image.prepare(wal, &mut batch, page).await?;
        image.add_page(&mut batch, page, wal.heap.borrow_mut().ledger.arena.page(page));
        wal.with_log(|log| log.dirty.copied());
        in_slice += 1;
        if in_slice >= PAGES_PER_SLICE {
            in_slice = 0;
            if wal.env.scheduler().should_yield() {
                wal.env.scheduler().yield_now().await;
            }
        }
    }
    Ok(batch)
}
