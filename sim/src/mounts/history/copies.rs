//! The mirror, and those who read its copy.

use std::time::Duration;

use daos::{DaosError, Epoch, OpenOptions, Pool, history::MirrorOptions};
use daos_xstream::rpc::Status;
use daos_xstream_sim::SimEnv;

use super::{Known, Promise, SOURCE, below, pause, tree};

const COPY: &str = "copy";

async fn round(pool: &Pool<SimEnv>, known: &Known, checkpoint: Duration) -> Result<(), DaosError> {
    let (source, mut options) =
        (pool.container_open(SOURCE, OpenOptions::WRITE).await?, MirrorOptions::default());
    options.checkpoint = checkpoint;
    let outcome = source.mirror_to(pool, COPY, options, |_| known.model.focus.set(Some(0))).await;
    known.model.focus.set(None);
    known.model.log(|| format!("mirror: {outcome:?}"));
    source.close().await?;
    outcome.map(drop)
}

pub(super) async fn mirror(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    while !known.model.is_ending.get() {
        // A rollback, or its own last life, may be in the way. The audit shows that it gets on.
        let _ = round(pool, known, Duration::from_secs(below(env, 2) as u64)).await;
        pause(env, below(env, 3000)).await;
    }
    Ok(())
}

pub(super) async fn read(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let copy = loop {
        match pool.container_open(COPY, OpenOptions::READ).await {
            Err(error) if error.status() == Status::NOT_FOUND.0 => pause(env, 100).await,
            opened => break opened?,
        }
    };
    let (shown, mut newest) =
        (async || Ok::<_, DaosError>(copy.handle().copy_state().await?.unwrap_or_default()), Epoch::ZERO);
    while !known.model.is_ending.get() {
        pause(env, below(env, 1000)).await;
        let before = shown().await?;
        let read = async { Ok::<_, DaosError>(tree::read(&copy.mount().await?).await?) }.await;
        let is_mixed = known.mixed.borrow().iter().any(|epochs| epochs.contains(&before.source_epoch));
        if before.shown == Epoch::ZERO || is_mixed || shown().await?.shown != before.shown {
            continue;
        }
        if before.source_epoch < newest
            || !read.as_ref().is_ok_and(|digest| known.states.borrow().contains(digest))
        {
            let story =
                format!("the copy shows epoch {} after {newest}, and reads as {read:?}", before.source_epoch);
            known.model.breach(Promise::CopyShowsOneMoment, story);
        }
        newest = before.source_epoch;
    }
    copy.close().await
}

/// When all is over the mirror catches up, and has let go of its old snapshots. The promoted copy is the source.
pub(super) async fn audit(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    // The handles of a killed mirror are evicted meanwhile. The first round may end an old one.
    pause(env, 15_000).await;
    for _ in 0..2 {
        round(pool, known, Duration::ZERO).await?;
    }
    pool.container_promote(COPY).await?;
    for (label, snapshots) in [(SOURCE, 1..=1), (COPY, 2..=MirrorOptions::default().keep)] {
        let container = pool.container_open(label, OpenOptions::WRITE).await?;
        let names = container.snapshot_list().await?.into_iter().filter_map(|snapshot| snapshot.name);
        let count = names.filter(|name| name.as_str().starts_with("mirror-")).count();
        if !snapshots.contains(&count)
            || Some(tree::read(&container.mount().await?).await?) != known.last.get()
        {
            let story =
                format!("in the end {label} is not the last tree, or has {count} snapshots of the mirror");
            known.model.breach(Promise::CopyShowsOneMoment, story);
        }
    }
    Ok(())
}
