//! Compares the past of the containers with what their writers have noted.

use std::collections::BTreeMap;

use daos::{
    Container, DaosError, Epoch, FsError, OpenOptions, Pool, copy::Undelete, fs::history::is_gone,
    history::Removals,
};
use daos_xstream::{IoBuffer, rpc::Status};
use daos_xstream_sim::SimEnv;

use super::{BUSY, Known, Limit, QUIET};
use crate::mounts::{
    Promise,
    history::{below, pause},
    system::Files,
};

/// A file that ends with a run of one byte. Before that it is a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub offset: u64,
    pub length: usize,
    pub byte: u8,
}

pub(super) type State = BTreeMap<String, Content>;

/// What a container has been.
#[derive(Default)]
pub(super) struct Past {
    pub states: Vec<(Epoch, State)>,
    /// Oldest first: the path, whether another file has taken it, and what was lost.
    pub removals: Vec<(String, bool, Content)>,
}

async fn has_content(files: &Files, path: &str, content: Content) -> Result<bool, FsError> {
    let file = files.open(path).await?;
    let (buffer, read) = file.read(content.offset, IoBuffer::zeroed(content.length + 1)).await;
    Ok(read? == content.length
        && buffer.as_slice()[..content.length].iter().all(|byte| *byte == content.byte))
}

/// Reads all files of a state. `promise` is broken by one that is gone; without one, only large files may be while others are not.
async fn compare(
    container: &Container<SimEnv>,
    known: &Known,
    (epoch, state): &(Epoch, State),
    promise: Option<Promise>,
) -> Result<(), DaosError> {
    for (path, content) in state {
        let read = async { Ok(has_content(&container.mount_at(*epoch).await?, path, *content).await?) };
        match read.await {
            Ok(true) => {}
            Ok(false) => {
                known.model.breach(Promise::PastIsTrue, format!("{path} has other bytes at {epoch}"))
            }
            Err(DaosError::Fs(error)) if is_gone(&error) => {
                let handle = container.handle();
                let oldest = handle.query_with_space().await?.space.unwrap_or_default().oldest;
                let is_large = content.offset > 0;
                let first = if is_large { oldest.max(handle.reach().await?.whole_from) } else { oldest };
                // Nothing but large files is in the job's way, unless the pool is full of live data.
                let may_go = is_large || known.limit == Limit::LiveData;
                let broken = promise.or((*epoch >= first).then_some(Promise::PastIsTrue));
                if let Some(promise) = broken.or((!may_go).then_some(Promise::SmallHistoryStays)) {
                    known
                        .model
                        .breach(promise, format!("{path} at {epoch}, with history from {first}: {error}"));
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads moments of the job, and keeps one snapshot: of the present, or of a moment that may just be losing its data.
pub(super) async fn read(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let container = pool.container_open(BUSY, OpenOptions::WRITE).await?;
    let mut snapshot: Option<(Epoch, State)> = None;
    while !known.model.is_ending.get() {
        pause(env, below(env, 700)).await;
        let count = known.busy.borrow().states.len();
        let back = [below(env, 3), below(env, 24), below(env, count.max(1))][below(env, 3)];
        let Some(index) = count.checked_sub(back + 1) else { continue };
        let moment = known.busy.borrow().states[index].clone();
        if below(env, 4) > 0 {
            compare(&container, known, &moment, None).await?;
            continue;
        }
        if let Some(old) = snapshot.take() {
            compare(&container, known, &old, Some(Promise::SnapshotsAreWhole)).await?;
            container.snapshot_destroy(old.0).await?;
        }
        match container.snapshot_create(Some(moment.0)).await {
            Err(error) if error.status() == Status::EPOCH_GONE.0 => {}
            taken => snapshot = taken.map(|_| Some(moment))?,
        }
    }
    match &snapshot {
        Some(last) => compare(&container, known, last, Some(Promise::SnapshotsAreWhole)).await,
        None => Ok(()),
    }
}

/// At the end: all moments of the quiet user, its removals and their undoing, and some moments of the job.
pub(super) async fn audit(_: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let (quiet, busy, model) = (known.quiet.take(), known.busy.take(), &known.model);
    let container = pool.container_open(BUSY, OpenOptions::READ).await?;
    for moment in busy.states.iter().step_by(3).take(4) {
        compare(&container, known, moment, None).await?;
    }
    if known.limit != Limit::LiveData && container.handle().reach().await?.whole_from == Epoch::ZERO {
        model.breach(Promise::NoRefusal, format!("{} bytes have met no limit", known.written.get()));
    }
    let container = pool.container_open(QUIET, OpenOptions::WRITE).await?;
    for moment in &quiet.states {
        compare(&container, known, moment, Some(Promise::SmallHistoryStays)).await?;
    }
    let files = container.mount().await?;
    let removals = Removals::search(&files, b"/", true).await?;
    let mut listed = Vec::from_iter(removals.bursts().into_iter().flatten());
    listed.sort_by_key(|removed| removed.removal.epoch);
    let listed =
        Vec::from_iter(listed.iter().map(|one| (&one.path[..], one.removal.is_replaced, one.removal.bytes)));
    let made = quiet
        .removals
        .iter()
        .map(|(path, is_replaced, lost)| (path.as_bytes(), *is_replaced, lost.length as u64));
    if !listed.iter().copied().eq(made) {
        model.breach(Promise::RemovalsAreListed, format!("{listed:?} in place of {:?}", quiet.removals));
    }
    if known.limit == Limit::LiveData || model.is_broken() {
        return Ok(());
    }
    for burst in removals.bursts().into_iter().filter(|burst| !burst[0].removal.is_replaced) {
        let undelete = Undelete::new(&container, removals.missing(burst, false).await?).await?;
        if let Err(error) = undelete.run(|_| {}).await {
            model.breach(Promise::UndoIsExact, error.to_string());
        }
    }
    let removed = quiet
        .removals
        .iter()
        .filter(|(_, is_replaced, _)| !is_replaced)
        .map(|(path, _, lost)| (path.clone(), *lost));
    for (path, content) in State::from_iter(removed.chain(quiet.states.last().cloned().unwrap_or_default().1))
    {
        if has_content(&files, &path, content).await != Ok(true) {
            model.breach(Promise::UndoIsExact, format!("{path} is not {content:?} after the restore"));
        }
    }
    Ok(())
}
