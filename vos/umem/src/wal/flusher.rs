//! Group commit: one write at a time; what gathers meanwhile goes in the next.

use std::{ops::Range, rc::Rc, time::Duration};

use daos_xstream::{Clock, Env, IoBuffer, MediaError, Spawn};

use crate::{
    StoreError,
    wal::{Claim, Wal, linger::Linger, stall::Writer},
};

/// A sealed transaction goes to the log after this time even if nobody waits for it.
const AGE_MAX: Duration = Duration::from_millis(10);
/// A log that gets no frame between two looks is idle.
const IDLE_LOOK: Duration = Duration::from_millis(50);
/// A log that has been idle for so long gives back its large buffers.
const SHRINK_AFTER: Duration = Duration::from_secs(2);

/// A shorter frame reaches replicas as a commit, which leaves its padding out. For a longer one that is not worth a copy.
const PADDED_BYTES_MAX: usize = 64 << 10;

/// Adds an empty frame to a log that has become idle. Damage of the frame before is an error then, and is not taken for a torn write.
pub(crate) async fn end_when_idle<E: Env>(mut wal: Rc<Wal<E>>) {
    let (env, weak, mut ended) = (wal.env.clone(), Rc::downgrade(&wal), wal.persisted.get());
    while wal.check().is_ok() {
        let seen = wal.persisted.get();
        if seen <= ended {
            wait_while_idle(&wal, seen).await;
            continue;
        }
        // A store that closes meanwhile lets go of its files at once: the next primary waits for them.
        drop(wal);
        env.clock().sleep_until(env.clock().now() + IDLE_LOOK).await;
        let Some(alive) = weak.upgrade() else { return };
        wal = alive;
        if wal.check().is_ok() {
            ended = wal.with_log(|log| log.end_at(seen)).unwrap_or(ended);
        }
    }
}

/// Waits for a frame after `end`, or until the log has shrunk.
async fn wait_while_idle<E: Env>(wal: &Wal<E>, end: u64) {
    if !wal.with_log(|log| log.has_grown()) {
        return wal.written.wait().await;
    }
    let clock = wal.env.clock();
    let deadline = clock.now() + SHRINK_AFTER;
    wal.written.wait_or(clock.sleep_until(deadline)).await;
    if wal.check().is_ok() && wal.persisted.get() == end && clock.now() >= deadline {
        wal.with_log(|log| log.shrink());
    }
}

/// Writes frames until the store closes or its drive is lost.
pub(crate) async fn run<E: Env>(wal: Rc<Wal<E>>) {
    let mut linger = Linger::default();
    loop {
        wal.flush.wait().await;
        if wal.check().is_err() {
            return;
        }
        if !is_urgent(&wal) {
            if wal.with_log(|log| log.is_empty()) {
                continue;
            }
            let deadline = wal.env.clock().now() + AGE_MAX;
            wal.flush.wait_or(wal.env.clock().sleep_until(deadline)).await;
        }
        // Let those who are about to seal do so: their transactions ride along.
        wal.env.scheduler().yield_now().await;
        loop {
            wait_for_writers(&wal, &mut linger).await;
            if wal.check().is_err() {
                return;
            }
            if wal.claims.frames_wanted.get() > 0 {
                wal.with_log(|log| log.add_empty_frame());
            }
            let Some((place, buffer, mut claims)) = wal.with_log(|log| log.take()) else { break };
            let (end, bytes, begun) = (place.end, buffer.len() as u64, wal.env.clock().now());
            let (buffer, result) = write(&wal, place.start, buffer, &mut claims).await;
            if let Err(error) = result
                && let Err(error) = Box::pin(write_again(&wal, place, (&buffer, &claims), error)).await
            {
                wal.claims.abandoned.replace(claims);
                wal.fail(&format_args!("writing the log: {error}"));
                return;
            }
            wal.count(|counters| {
                counters.log_writes += 1;
                counters.log_bytes += bytes;
            });
            wal.with_log(|log| log.recycle(buffer));
            linger.written(begun, wal.env.clock().now(), wal.persisted_waiters.count());
            wal.claims.note_frame(claims);
            wal.persisted.set(end);
            wal.next_frame.update(|frame| frame + 1);
            wal.written.raise();
            wal.persisted_waiters.wake(end);
            wal.room_waiters.wake(u64::MAX);
            if !is_urgent(&wal) {
                // What is left can wait for its age, or for somebody who wants it.
                if wal.with_log(|log| !log.is_empty()) {
                    wal.flush.raise();
                }
                break;
            }
        }
    }
}

/// Makes a frame durable, and its claims.
async fn write<E: Env>(
    wal: &Wal<E>,
    position: u64,
    frame: IoBuffer,
    claims: &mut [Rc<Claim>],
) -> (IoBuffer, Result<(), MediaError>) {
    if claims.is_empty() && !(wal.log.is_replicated() && frame.len() <= PADDED_BYTES_MAX) {
        return wal.log.write(position, frame).await;
    }
    let mut result = wal.log.commit(position, frame.as_slice(), wal.claims.to_commit(&wal.env, claims)).await;
    match result {
        _ if claims.is_empty() => {}
        Ok(()) => result = wal.claims.write_lost(claims).await,
        Err(_) => wal.claims.note_failure(),
    }
    (frame, result)
}

/// Repeats the write of the frame at these positions until the device takes it.
async fn write_again<E: Env>(
    wal: &Wal<E>,
    place: Range<u64>,
    (frame, claims): (&IoBuffer, &[Rc<Claim>]),
    error: MediaError,
) -> Result<(), StoreError> {
    // Media that are ending give no buffer back.
    if frame.len() as u64 != place.end - place.start {
        return Err(error.into());
    }
    let write = async || {
        wal.claims.write_lost(claims).await?;
        Ok(wal.log.write(place.start, IoBuffer::copy_of(frame.as_slice())).await.1?)
    };
    wal.repeat(Writer::Log, error.into(), write).await
}

/// Gives the writers whom the last frame has answered a moment to come back, if that has paid so far.
async fn wait_for_writers<E: Env>(wal: &Wal<E>, linger: &mut Linger) {
    let clock = wal.env.clock();
    let Some((expected, until)) = linger.plan(clock.now(), wal.persisted_waiters.count()) else { return };
    while wal.persisted_waiters.count() < expected {
        if wal.check().is_err() || wal.with_log(|log| log.is_eager()) {
            return;
        }
        if clock.now() >= until {
            return linger.waited(false);
        }
        wal.flush.wait_or(clock.sleep_until(until)).await;
    }
    linger.waited(true);
}

fn is_urgent<E: Env>(wal: &Wal<E>) -> bool {
    wal.wanted.get() > wal.persisted.get()
        || wal.claims.frames_wanted.get() > 0
        || wal.with_log(|log| log.is_eager())
}
