//! Where a replica lives: in a vpool of its own, beside the pools.
//!
//! # Invariant
//!
//! * A replica is there from the moment its marker file is, and says nothing before. What a crash has left without one is made anew.
//! * Founders take part when all have founded ([`Carrier::wait_for_founders`]). A second marker says that this is so.
//! * A replica that goes on alone begins a new generation. Members of former ones are heard by nobody: they could agree on something else.
//! * A replica whose storage is lost never comes back. Another one takes its place, under a number of its own: it could vote twice otherwise.

pub mod seated;

use std::rc::Rc;

use daos_dsm::rpc::contacts::Contacts;
use daos_dsm_base::refusal::Refusal;
use daos_vos::{MediaKind, Pool, PoolOptions};
use daos_xstream::{BLOCK_BYTES, Class, Env, Media, OpenOptions, Spawn, rpc::Status};
use uuid::Uuid;

use super::{
    Carrier, Founding, Group,
    carrier::Stage,
    log::Log,
    numbers::{self, PLACES},
    state::State,
};
use crate::{Batch, Room};

const FOLDER: &str = "system";
const MARKER: &str = "ready";
const RUNS: &str = "runs";
/// The system has gone on without this replica.
const OBSOLETE: &str = "obsolete";
/// It has committed entries that the others have lost.
const FORKED: &str = "forked";
/// With the number of the generation behind it; without such a file it is 0.
const GENERATION: &str = "generation-";
/// Added to the term of a replica that takes over, times the generation, so that targets obey it, whatever a former leader has told them.
const TERMS: u64 = 1 << 20;
/// The file has holes where nothing was written yet.
const HEAP_BYTES: u64 = 256 << 20;
const LOG_BYTES: u64 = 16 << 20;

/// Where a new replica lies, and the bytes of its log if they are not the usual ones.
type Storage = (MediaKind, Option<u64>);

/// Opens the replica of this engine, or makes it, and connects it with the others.
pub async fn open<E: Env>(
    env: &E,
    founding: &Founding,
    media: MediaKind,
    carrier: &Rc<Carrier<E>>,
) -> Result<Rc<Group<E>>, Refusal> {
    open_or_succeed(env, founding, (media, None), carrier, async || {
        let text = "this storage is new, but the system is not: its copy of the metadata is lost";
        Err(Refusal::new(Status::EXISTS, text))
    })
    .await
}

/// The same. If the others are at work and there is nothing here, the replica is a new one, with the number that `succeed` gives.
pub async fn open_or_succeed<E: Env>(
    env: &E,
    founding: &Founding,
    storage: Storage,
    carrier: &Rc<Carrier<E>>,
    succeed: impl AsyncFnOnce() -> Result<u64, Refusal>,
) -> Result<Rc<Group<E>>, Refusal> {
    let mut files = env.media().list(FOLDER).await?;
    if !files.iter().any(|file| file == MARKER || file == OBSOLETE) {
        // A crash may have left some.
        files.clear();
    }
    let own = generation(&files);
    let has = |marker: &str| files.iter().any(|file| file == marker);
    let is_obsolete = has(OBSOLETE) || own > 0 && carrier.is_later_there(founding, own).await;
    let has = |marker: &str| !is_obsolete && has(marker);
    if is_obsolete {
        // Until that is there this copy stays: it may be the only one after all.
        tracing::warn!(
            "the system has gone on without this engine's copy of the metadata; waiting for those who have a newer one"
        );
        carrier.wait_for_later(founding, own).await;
    }
    let pool = match has(MARKER) {
        true => Pool::open(env, FOLDER).await?,
        false if !is_obsolete && carrier.wait_for_founders(founding, Stage::New).await => {
            check_no_data(env).await?;
            make(env, founding, storage).await?
        }
        false => {
            let successor = Founding { replica: succeed().await?, voters: Vec::new() };
            make(env, &successor, storage).await?
        }
    };
    let replica = pool.uuid().as_u128() as u64;
    if !has(RUNS) {
        if founding.voters.contains(&replica) {
            carrier.wait_for_founders(founding, Stage::Founded).await;
        }
        mark(env, RUNS).await?;
    }
    let own = if is_obsolete { 0 } else { own };
    let generation = own.max(generation_of(replica, founding));
    carrier.run(generation);
    let group = Group::start(env, &pool, (replica, generation), founding, carrier).await?;
    if has(FORKED) {
        group.stop_forked();
    }
    if own > 0 {
        // Somebody else may have taken over, too.
        let (carrier, founding) = (carrier.clone(), founding.clone());
        env.scheduler().spawn(Class::Service, "later generations", async move {
            carrier.wait_for_later(&founding, own).await;
            if carrier.generation() == own {
                carrier.leave_behind();
            }
        });
    }
    Ok(group)
}

/// Replaces a stopped replica by an empty one, with a number that the leader has given. After an error it may be called again.
pub async fn renew<E: Env>(
    old: &Group<E>,
    replica: u64,
    founding: &Founding,
    storage: Storage,
    carrier: &Rc<Carrier<E>>,
) -> Result<Rc<Group<E>>, Refusal> {
    assert!(old.failure().is_some(), "a place has one replica at a time");
    while !old.has_ended.get() {
        old.changed().await;
    }
    let (env, pool) = (&old.env, old.state.borrow().store().pool().clone());
    // Nothing of it has to reach the disk any more.
    let _ = pool.close().await;
    let pool = make(env, &Founding { replica, voters: Vec::new() }, storage).await?;
    mark(env, RUNS).await?;
    let generation = generation_of(replica, founding);
    carrier.run(generation);
    Group::start(env, &pool, (replica, generation), founding, carrier).await
}

/// A new system knows no pool, and would remove the replicas and cells that it finds.
async fn check_no_data<E: Env>(env: &E) -> Result<(), Refusal> {
    if holds_data(env).await? || !env.media().list("pools").await?.is_empty() {
        let text = "this engine holds pools, and no engine has the system's metadata; restore system/ from a backup, \
                    or lose all data: daos_engine --config SERVER_FILE --clear";
        return Err(Refusal::new(Status::EXISTS, text));
    }
    Ok(())
}

/// Whether this engine has replicas or cells.
pub async fn holds_data<E: Env>(env: &E) -> Result<bool, Refusal> {
    for folder in [daos_dsm::rpc::hosting::FOLDER, "cells"] {
        if !env.media().list(folder).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Has the replica of this engine go on alone, because most of the others are lost for good. To be called while it does not run. Returns
/// with which term and entry its copy ends.
pub async fn take_over<E: Env>(
    env: &E,
    contacts: &Contacts,
    carrier: &Rc<Carrier<E>>,
) -> Result<(u64, u64), Refusal> {
    let files = env.media().list(FOLDER).await?;
    let has = |marker: &str| files.iter().any(|file| file == marker);
    let nothing = || {
        let text = "this engine has no copy of the metadata that it could go on with";
        Refusal::new(Status::NOT_FOUND, text)
    };
    if !has(RUNS) {
        return Err(nothing());
    }
    let pool = Pool::open(env, FOLDER).await?;
    let log = Log::open(&pool)?;
    let (term, last) = (log.head().term, log.head().last);
    if last == 0 {
        // It was about to get one.
        return Err(nothing());
    }
    let replica = pool.uuid().as_u128() as u64;
    let place = numbers::place(replica, contacts.founders);
    let members = match contacts.is_seated() {
        true => Founding { replica, voters: contacts.seats.iter().filter_map(|seat| seat.replica).collect() },
        false => Founding { replica: place, voters: (1..=contacts.founders.into()).collect() },
    };
    if carrier.is_anybody_there(&members).await {
        let text = format!(
            "another engine with a metadata replica answers; stop all of them first, or go on with the one whose copy is newer: here it ends \
             with change {last} of term {term}"
        );
        return Err(Refusal::new(Status::IN_USE, text));
    }
    // From now on it hears nobody of the former group, whatever comes next.
    let known =
        generation(&files).max(numbers::generation(replica, contacts.founders)).max(contacts.generation);
    let later = known / PLACES + if has(OBSOLETE) { 2 } else { 1 };
    mark(env, &format!("{GENERATION}{}", later * PLACES + place)).await?;
    let changed = log.leave_alone(replica, TERMS * later);
    let sealed = log.write(&changed)?;
    let _ = pool.persisted(sealed).await?;
    pool.close().await?;
    for marker in [OBSOLETE, FORKED].into_iter().filter(|marker| has(marker)) {
        env.media().remove(&format!("{FOLDER}/{marker}")).await?;
    }
    Ok((term, last))
}

/// Notes that the system has gone on without the replica of this engine.
pub async fn mark_obsolete<E: Env>(env: &E) -> Result<(), Refusal> {
    mark(env, OBSOLETE).await
}

/// Notes that the replica of this engine has committed entries that the others have lost.
pub async fn mark_forked<E: Env>(env: &E) -> Result<(), Refusal> {
    let is_marked = env.media().list(FOLDER).await?.iter().any(|file| file == FORKED);
    if is_marked { Ok(()) } else { mark(env, FORKED).await }
}

/// The generation in which a replica has joined.
fn generation_of(replica: u64, founding: &Founding) -> u64 {
    numbers::generation(replica, founding.voters.len() as u32)
}

/// In which this one has taken over.
fn generation(files: &[String]) -> u64 {
    let numbers = files.iter().filter_map(|file| file.strip_prefix(GENERATION)?.parse().ok());
    numbers.max().unwrap_or(0)
}

async fn make<E: Env>(env: &E, founding: &Founding, storage: Storage) -> Result<Pool<E>, Refusal> {
    // Without its marker nothing else of it counts.
    env.media().remove(&format!("{FOLDER}/{MARKER}")).await?;
    env.media().remove(FOLDER).await?;
    let pool = create(env, founding, storage).await?;
    mark(env, MARKER).await?;
    Ok(pool)
}

/// Whether this engine has a replica that has taken part in a group.
pub async fn has_run<E: Env>(env: &E) -> Result<bool, Refusal> {
    Ok(env.media().list(FOLDER).await?.iter().any(|file| file == RUNS))
}

/// Makes the only replica of a new group, which begins with these records. It replaces what an earlier attempt has left.
pub async fn found_with<E: Env>(env: &E, media: MediaKind, batches: &[(Uuid, Batch)]) -> Result<(), Refusal> {
    let earlier = env.media().list(FOLDER).await?;
    if env.has_defect(super::canaries::STALE_FOUNDING) && earlier.iter().any(|file| file == MARKER) {
        return Ok(());
    }
    // The engine needs its clock file for as long as it may stay alone.
    for file in [MARKER].into_iter().chain(earlier.iter().map(String::as_str)).filter(|file| *file != "clock")
    {
        env.media().remove(&format!("{FOLDER}/{file}")).await?;
    }
    let pool = create(env, &Founding { replica: 1, voters: vec![1] }, (media, None)).await?;
    let state = State::open(&pool, 0).await?;
    for batch in batches.chunks(1) {
        state.check_room(Room::ToAdd, 0)?;
        while let Err(error) = state.apply(batch, state.applied()) {
            match error {
                daos_vos::Error::LogFull => pool.log_space().await?,
                other => return Err(other.into()),
            }
        }
    }
    drop(state);
    let _ = pool.flush().await?;
    pool.close().await?;
    mark(env, MARKER).await
}

async fn create<E: Env>(
    env: &E,
    founding: &Founding,
    (media, log_bytes): Storage,
) -> Result<Pool<E>, Refusal> {
    let uuid = Uuid::from_u128(u128::from(founding.replica));
    let log_bytes = log_bytes.unwrap_or(LOG_BYTES);
    let options = PoolOptions { uuid, media, heap_bytes: HEAP_BYTES, log_bytes, block_bytes: 0 };
    let pool = Pool::create(env, FOLDER, options).await?;
    Group::found(&pool, founding).await?;
    Ok(pool)
}

async fn mark<E: Env>(env: &E, marker: &str) -> Result<(), Refusal> {
    let options = OpenOptions {
        create_new: true,
        size: BLOCK_BYTES as u64,
        preallocate: false,
        ..OpenOptions::default()
    };
    env.media().open(&format!("{FOLDER}/{marker}"), options).await?;
    Ok(())
}
