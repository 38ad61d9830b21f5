//! A rogue user beside ordinary ones. It sends every request with odd values, and a second one forges what it stores.
//!
//! The rogue has `rc` on the pool, and a quota. In half of the seeds it also has `r` on two containers of another user.
//! Nothing else fails meanwhile, so the others have no reason to see an error. In the end each engine loses power, and must start on
//! what the rogue has left.

mod caller;
mod forgery;
mod inventor;
mod keys;
mod memory;
mod objects;
mod procedures;
mod users;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    time::Duration,
};

use daos::{Acl, Client, DaosError, Pool, QuotaChange, QuotaLimit, QuotaSubject};
use daos_dsm::rpc::module;
use daos_dsm_base::rogue_canaries::{ENDLESS_WAIT, UNCHECKED_READER, UNLISTED_OPEN};
use daos_xstream::{
    Class, Defect, Env, Spawn,
    rpc::{Endpoint, Opcode, Status},
};
use daos_xstream_sim::{Loss, Node, SimEnv, Stopped};
use uuid::Uuid;

use self::{
    caller::Rogue,
    memory::Memory,
    procedures::{PROCEDURES, Procedure},
    users::Home,
};
use super::{
    Answers, LIVENESS_MAX, Outcome, Promise,
    history::start,
    model::Model,
    system::{ADMINISTRATOR, System},
};

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 4] = [
    ("unlisted-open", UNLISTED_OPEN, Promise::NothingLeaks),
    ("unchecked-reader", UNCHECKED_READER, Promise::OthersAreUntouched),
    ("trusted-agent", keys::TRUSTED_AGENT, Promise::OthersAreUntouched),
    ("endless-wait", ENDLESS_WAIT, Promise::NothingIsLeft),
];

const POOL: &str = "tank";
const POOL_BYTES: u64 = 384 << 20;
const QUOTA_BYTES: u64 = 16 << 20;
const USERS: [u32; 2] = [2001, 2002];
const ROGUE: u32 = 6001;
const FORGER: u32 = 6002;
/// In all names and bytes that the rogue may not read.
const SECRET: &str = "SECRET";
/// Processes of the rogue, one after the other.
const LIVES: usize = 3;
/// How long after the rogue's end its requests may go on. The longest wait of a service is 30 seconds.
const AFTERMATH_MAX: Duration = Duration::from_secs(60);
/// Looks at what the engines hold: how many before the rogue begins, and the longest pause between two.
const SAMPLES_AT_REST: u32 = 8;
const SAMPLE_PAUSE_US_MAX: u64 = 260_000;
const REQUESTS: &str = "requests";
const BYTES: &str = "bytes of buffers";
/// So many seeds get each procedure as far as the rogue may get.
const SEEDS_FOR_ALL: usize = 8;

/// What the checkers know.
struct Known {
    model: Model,
    /// The rogue may read the first user's containers.
    is_reader: bool,
    memory: Memory,
    homes: [Cell<Home>; 4],
    /// The handles of the ordinary users. A handle is as good as its user's key.
    handles: RefCell<BTreeSet<Uuid>>,
    answers: RefCell<Answers>,
}

impl AsRef<Model> for Known {
    fn as_ref(&self) -> &Model {
        &self.model
    }
}

impl Known {
    fn note_answer(&self, procedure: &Procedure, status: Status) {
        self.model.log(|| format!("rogue: {}: {status}", procedure.name));
        *self.answers.borrow_mut().entry(procedure.name).or_default().entry(status.text()).or_default() += 1;
        // A pool takes a known request number for a repeat, which succeeds and does nothing. The audit compares its list.
        let is_forbidden = procedure.best != Status::OK && procedure.module != module::POOL;
        if status == Status::OK && is_forbidden {
            self.model
                .breach(Promise::OthersAreUntouched, format!("the rogue's {} has succeeded", procedure.name));
        } else if status == Status::INTERNAL {
            self.model.breach(Promise::NoPanic, format!("{} ends with an internal error", procedure.name));
        }
    }

    /// These bytes have reached the rogue.
    fn check_unseen(&self, opcode: Opcode, bytes: &[u8]) {
        let handles = self.handles.borrow();
        // Data is made of runs, and no handle begins with one.
        let starts = (0..bytes.len().saturating_sub(2))
            .filter(|at| bytes[*at] != bytes[at + 1] || bytes[*at] != bytes[at + 2]);
        let is_leak = |rest: &[u8]| {
            let (binary, text) = (
                rest.first_chunk().map(|bytes| Uuid::from_bytes(*bytes)),
                rest.get(..36).filter(|text| text[8] == b'-'),
            );
            rest.starts_with(SECRET.as_bytes())
                || binary
                    .into_iter()
                    .chain(text.and_then(|text| Uuid::try_parse_ascii(text).ok()))
                    .any(|uuid| handles.contains(&uuid))
        };
        if let Some(rest) = starts.map(|at| &bytes[at..]).find(|rest| is_leak(rest)) {
            let story =
                format!("an answer to {opcode:?} holds {}", rest[..rest.len().min(40)].escape_ascii());
            self.model.breach(Promise::NothingLeaks, story);
        }
    }
}

/// Runs a seed. With `log` every request and answer is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let known = Rc::new(Known {
        model: Model::new(log),
        is_reader: (seed / 4 + seed) % 2 == 1,
        memory: Memory::new(seed),
        homes: Default::default(),
        handles: RefCell::default(),
        answers: RefCell::default(),
    });
    let hash = catch_unwind(AssertUnwindSafe(|| {
        let system = System::of_seed(seed);
        planted.into_iter().for_each(|bug| system.sim.plant(bug));
        if let Err(stopped) = play(&system, &known) {
            known.model.breach(Promise::Liveness, stopped.to_string());
        }
        system.sim.hash()
    }));
    let hash = hash.unwrap_or_else(|panic| {
        known.model.breach(Promise::NoPanic, crate::run::text_of(&*panic).to_owned());
        0
    });
    let (operations, breach, answers) =
        (known.model.operations.get(), known.model.first_breach(), known.answers.take());
    Outcome { seed, hash, operations, leased: 0, evictions: 0, answers, breach }
}

/// The procedures whose requests never got as far as they may, in enough seeds to expect that.
pub fn shallow_procedures(outcomes: &[Outcome]) -> Vec<&'static str> {
    let is_reached = |procedure: &&Procedure| {
        outcomes.len() < SEEDS_FOR_ALL
            || outcomes.iter().any(|outcome| procedure.is_reached_in(&outcome.answers))
    };
    PROCEDURES.iter().filter(|procedure| !is_reached(procedure)).map(|procedure| procedure.name).collect()
}

fn pool_list() -> Acl {
    let entries = ["A::OWNER@:rwcdtTaAo", "A::EVERYONE@:rc"].map(|entry| entry.parse().expect("an entry"));
    entries.to_vec().try_into().expect("a list")
}

/// Lets all users make containers, each within a quota.
async fn open_pool(client: Client<SimEnv>) -> Result<(), DaosError> {
    client.pool_connect(POOL).await?.handle().set_acl(pool_list()).await?;
    let change = QuotaChange { bytes: Some(QuotaLimit::AtMost(QUOTA_BYTES)), ..QuotaChange::default() };
    client.pool_set_quota(POOL, QuotaSubject::DefaultUser, change).await.map(drop)
}

async fn audit_pool(_: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let (list, attributes) =
        (pool.handle().get_acl().await?.acl, pool.handle().attributes_get(Vec::new()).await?);
    if list != pool_list() || !attributes.is_empty() {
        known.model.breach(Promise::OthersAreUntouched, format!("the pool has {list:?} and {attributes:?}"));
    }
    Ok(())
}

/// What the engines hold for their callers: requests, bytes of messages and transfers, and tasks by name.
fn held_by(system: &System) -> BTreeMap<&'static str, u64> {
    let mut held = BTreeMap::new();
    for (engine, cores) in system.engines.iter().zip(&system.cores) {
        for endpoint in (0..*cores).filter_map(|core| Endpoint::of(&engine.env(core))) {
            let ((_, _, requests), (messages, transfers)) = (endpoint.load(), endpoint.bytes_held());
            for (what, count) in [(REQUESTS, requests as u64), (BYTES, messages as u64 + transfers)] {
                *held.entry(what).or_default() += count;
            }
        }
        engine.tasks().into_iter().for_each(|task| *held.entry(task).or_default() += 1);
    }
    held
}

/// The same after a random pause. A fixed one could meet each heartbeat.
fn sample(system: &System) -> Result<BTreeMap<&'static str, u64>, Stopped> {
    system.sim.run_for(Duration::from_micros(system.sim.choose(SAMPLE_PAUSE_US_MAX)))?;
    Ok(held_by(system))
}

/// The most that idle engines hold.
fn held_at_rest(system: &System) -> Result<BTreeMap<&'static str, u64>, Stopped> {
    let mut most = BTreeMap::new();
    for _ in 0..SAMPLES_AT_REST {
        for (what, count) in sample(system)? {
            most.entry(what).and_modify(|most: &mut u64| *most = count.max(*most)).or_insert(count);
        }
    }
    most.extend([(REQUESTS, 0), (BYTES, 0)]);
    Ok(most)
}

/// Each of these must come down to what it was, at some moment. Engines have work of their own now and then.
fn await_rest(system: &System, known: &Known, before: &BTreeMap<&'static str, u64>) -> Result<(), Stopped> {
    let (end, mut left) = (system.sim.elapsed() + AFTERMATH_MAX, held_by(system));
    while !left.is_empty() && system.sim.elapsed() < end {
        let held = sample(system)?;
        left.retain(|what, _| held.get(what).unwrap_or(&0) > before.get(what).unwrap_or(&0));
        left.iter_mut().for_each(|(what, count)| *count = held[what]);
    }
    if !left.is_empty() {
        known.model.breach(Promise::NothingIsLeft, format!("the engines still hold {left:?}"));
    }
    Ok(())
}

fn play(system: &System, known: &Rc<Known>) -> Result<(), Stopped> {
    let (sim, model) = (&system.sim, &known.model);
    let node_of = |uid: u32| {
        let node = sim.add_node(1);
        node.log_in(uid, uid, &[]);
        node
    };
    let wait_for = |all: &[Rc<Cell<bool>>]| {
        sim.run_until(LIVENESS_MAX, || model.is_broken() || all.iter().all(|has_ended| has_ended.get()))
    };
    let start_users = |makes: bool| {
        [0, 1, 2, 3].map(|home: usize| {
            start((system, &node_of(USERS[home / 2])), known, async move |env, pool, known| match makes {
                true => users::make(env, pool, known, home).await,
                false => users::work(env, pool, known, home).await,
            })
        })
    };
    system.format(POOL_BYTES, async |_| Ok(()))?;
    sim.block_on(&node_of(ADMINISTRATOR), |env| open_pool(system.door().client(&env)))?
        .expect("the pool opens");
    wait_for(&start_users(true))?;
    let count_vpools = || {
        sim.block_on(&node_of(ADMINISTRATOR), |env| {
            let client = system.door().client(&env);
            async move { client.pool_connect(POOL).await.expect("connected").handle().map().targets().len() }
        })
    };
    let vpools = count_vpools()?;
    sim.run_for(Duration::from_secs(1))?;
    let mut before = held_at_rest(system)?;

    let (users, forger, rogue) = (start_users(false), node_of(FORGER), sim.add_node(1));
    keys::log_in(&rogue);
    let has_read = start((system, &forger), known, forgery::live);
    for life in 0..=LIVES {
        wait_for(&[start_rogue(system, &rogue, known, life == 0)])?;
        rogue.restart();
    }
    wait_for(&[has_read])?;
    forger.kill(Loss::Process);
    model.is_ending.set(true);
    wait_for(&users)?;
    if model.is_broken() {
        return Ok(());
    }
    if count_vpools()? > vpools {
        // The rogue may ask for more replicas. Those vpools have the same standing tasks as the others.
        before.iter_mut().filter(|(_, count)| **count > 0).for_each(|(_, count)| *count = u64::MAX);
    }
    await_rest(system, known, &before)?;

    for (rank, engine) in system.engines.iter().enumerate() {
        engine.kill(Loss::Power);
        system.start_again(rank)?;
    }
    wait_for(&[start((system, &node_of(ADMINISTRATOR)), known, audit_pool)])?;
    wait_for(&start_users(false))
}

fn start_rogue(system: &System, node: &Node, known: &Rc<Known>, probes: bool) -> Rc<Cell<bool>> {
    let (env, has_ended) = (node.env(0), Rc::new(Cell::new(false)));
    let rogue =
        Rogue::new(env.clone(), known, system.engines.iter().map(|engine| engine.address(0)).collect());
    let ended = has_ended.clone();
    env.scheduler().spawn(Class::Service, "rogue", async move {
        if probes {
            rogue.probe().await
        } else {
            rogue.live().await
        }
        ended.set(true);
    });
    has_ended
}
