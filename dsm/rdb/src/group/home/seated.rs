//! The files of a replica in a system that has seats. Nothing is founded there: the leader gives every number.

use std::rc::Rc;

use daos_dsm_base::refusal::Refusal;
use daos_vos::Pool;
use daos_xstream::{Env, Media};

use super::{
    Carrier, FOLDER, FORKED, Founding, Group, MARKER, OBSOLETE, RUNS, Storage, generation, mark, numbers,
};

/// Starts the replica of this engine, if it has one.
pub async fn open<E: Env>(
    env: &E,
    founders: u32,
    carrier: &Rc<Carrier<E>>,
) -> Result<Option<Rc<Group<E>>>, Refusal> {
    let files = env.media().list(FOLDER).await?;
    let has = |marker: &str| files.iter().any(|file| file == marker);
    if !has(MARKER) {
        // A crash may have left some.
        if !files.is_empty() {
            env.media().remove(FOLDER).await?;
        }
        return Ok(None);
    }
    if !has(RUNS) {
        mark(env, RUNS).await?;
    }
    let pool = Pool::open(env, FOLDER).await?;
    let replica = pool.uuid().as_u128() as u64;
    let generation = generation(&files).max(numbers::generation(replica, founders));
    carrier.run(generation);
    let group = match Group::start(
        env,
        &pool,
        (replica, generation),
        &Founding { replica, voters: Vec::new() },
        carrier,
    )
    .await
    {
        Ok(group) => group,
        Err(refusal) => {
            // For the next attempt. The first error is the one to report.
            let _ = pool.close().await;
            return Err(refusal);
        }
    };
    if has(FORKED) {
        group.stop_forked();
    } else if has(OBSOLETE) {
        group.retire();
    }
    Ok(Some(group))
}

/// Makes the files of an empty replica.
pub async fn make<E: Env>(env: &E, replica: u64, storage: Storage) -> Result<(), Refusal> {
    assert!(numbers::is_of_seat(replica), "{replica} is no number of a seat");
    let pool = super::make(env, &Founding { replica, voters: Vec::new() }, storage).await?;
    Ok(pool.close().await?)
}

/// Ends a replica, and removes its files.
pub async fn remove<E: Env>(group: &Group<E>, carrier: &Carrier<E>) -> Result<(), Refusal> {
    group.retire();
    while !group.has_ended.get() {
        group.changed().await;
    }
    carrier.vacate();
    let pool = group.state.borrow().store().pool().clone();
    // Nothing of it has to reach the disk any more.
    let _ = pool.close().await;
    group.env.media().remove(&format!("{FOLDER}/{MARKER}")).await?;
    Ok(group.env.media().remove(FOLDER).await?)
}
