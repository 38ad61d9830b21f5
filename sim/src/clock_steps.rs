//! Wall clocks that jump by a year and are corrected, among ordinary restarts and long outages. The client's clock is right.
//!
//! # Rules
//!
//! * Epochs never fall, and history survives.
//! * A time of day names the state of that time.
//! * A jump is reported until `set_time`, and nothing else is. One wrong clock of three changes no time.
//! * Schedules go on, and a revocation covers the keys of before a jump.

use std::time::Duration;

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{
        Caller, ClientConfig, ContainerHandle, DsmError, ObjectAddress, OpenOptions, PoolSpec, Service,
    },
    rpc::{
        control::{ContainerProperties, PropertiesSet, Schedule},
        object::{EPOCH_NOW, ReadRecord, UpdateRecord, flags},
    },
};
use daos_dsm_control::{
    ServiceConfig,
    clock_canaries::{COUNTED_GAP, LEADERS_CLOCK, LOW_REVOCATION, NO_CEILING, STUCK_SCHEDULE},
};
use daos_types::{Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_xstream::{
    Clock, Defect, Env,
    rpc::{Endpoint, EndpointConfig},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

/// The defects that some seeds must notice.
pub const CANARIES: &[Defect] = &[COUNTED_GAP, NO_CEILING, LEADERS_CLOCK, STUCK_SCHEDULE, LOW_REVOCATION];

const YEAR_SECONDS: i64 = 365 * 86_400;
const EPISODES: usize = 2;
/// No write is so near to a time that is looked up.
const MARGIN: Duration = Duration::from_millis(500);
/// The leader has looked at its clock within this time.
const NOTICED: Duration = Duration::from_millis(1200);
/// Each target has aggregated history within this time.
const AGED: Duration = Duration::from_millis(5200);
const PATIENCE: Duration = Duration::from_secs(60);

/// Plays one seed. The error names the rule that was broken.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<(), String> {
    let mut world = World::new(seed, defect);
    world.play().map_err(|error| format!("seed {seed}, {:?}, after {:?}: {error}", world.shape, world.story))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    Alone,
    OneReplica,
    Three,
}

/// What is done to the system.
#[derive(Clone, Copy, Debug)]
struct Step {
    /// The engine whose clock steps; `None` for all.
    clock: Option<usize>,
    seconds: i64,
    restart: Restart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    None,
    One(usize),
    All,
}

/// A moment at which the key had the index of this mark as its value.
#[derive(Clone, Copy)]
struct Mark {
    epoch: Epoch,
    time_ms: u64,
    /// It lies between two starts and had a wrong clock. Nothing tells how long each stop was, so it may be dated later.
    is_vague: bool,
}

struct World {
    sim: Simulation,
    shape: Shape,
    engines: Vec<Node>,
    client: Node,
    marks: Vec<Mark>,
    story: Vec<Step>,
    /// The latest time that all clocks have shown.
    latest_us: u64,
}

fn ensure(holds: bool, broken: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(broken()) }
}

fn object() -> ObjectAddress {
    let object =
        ObjectId::new(ObjectType::KeyValue, KeyOrder::Lexical, KeyOrder::Hashed, ObjectClass(1), (0, 0, 1));
    ObjectAddress { ordinal: 0, map_version: 0, object }
}

async fn value_at(container: &ContainerHandle<SimEnv>, epoch: Epoch) -> Result<Option<u8>, DsmError> {
    let records = [ReadRecord::Value { key: b"key", room: 0 }];
    let fetched = container.objects().fetch(object(), epoch, b"", &records).await?;
    Ok(fetched.records().next().and_then(|record| record.value.first().copied()))
}

impl World {
    fn new(seed: u64, defect: Option<Defect>) -> Self {
        let sim =
            Simulation::new(seed, Config { wall_error: Duration::from_millis(100), ..Config::default() });
        if let Some(defect) = defect {
            sim.plant(defect);
        }
        let shape = [Shape::Alone, Shape::OneReplica, Shape::Three][(seed % 3) as usize];
        let engines = Vec::from_iter((0..if shape == Shape::Three { 3 } else { 1 }).map(|_| sim.add_node(1)));
        engines.iter().for_each(Node::trust);
        let client = sim.add_node(1);
        Self { sim, shape, engines, client, marks: Vec::new(), story: Vec::new(), latest_us: 0 }
    }

    fn play(&mut self) -> Result<(), String> {
        self.start(&self.ranks(None))?;
        self.ask(async |service| {
            let spec = PoolSpec { label: "tank".parse().ok(), bytes: 96 << 20, ..PoolSpec::default() };
            service.pool_create(&spec).await?;
            let pool = service.pool_connect("tank".parse().expect("a name"), Capabilities::ALL).await?;
            pool.container_create("box".parse().ok(), ContainerProperties::default(), None).await?;
            pool.disconnect().await
        })?;
        self.in_container(async |container| {
            let schedule = Some(Some(Schedule { every: 3600, keep: 2 }));
            container.properties_set(&PropertiesSet { schedule, ..PropertiesSet::default() }).await
        })?;
        self.write()?;
        // The first episode goes through all kinds in turn, so that few seeds meet each.
        let mut kind = self.sim.seed() / 3;
        for _ in 0..EPISODES {
            self.write()?;
            self.episode(kind)?;
            self.ask(async |service| service.set_time().await)?;
            self.check_findings(None)?;
            kind = self.sim.choose(1 << 16);
        }
        self.wait(AGED)?;
        self.check_marks()
    }

    fn episode(&mut self, kind: u64) -> Result<(), String> {
        let either_way = [YEAR_SECONDS, -YEAR_SECONDS][self.sim.choose(2) as usize];
        let one = |rank| (self.shape == Shape::Three).then_some(rank);
        let (clock, seconds, restart) = match kind % 8 {
            0 => (None, YEAR_SECONDS, Restart::All),
            1 => (None, -YEAR_SECONDS, Restart::All),
            2 => {
                let leader = self.ask(async |service| service.members().await)?.leader;
                (one(leader as usize), either_way, Restart::None)
            }
            3 => (None, either_way, self.some_restart()),
            4 | 5 => (one(self.sim.choose(3) as usize), either_way, self.some_restart()),
            6 => return self.outage([7 * 86_400, YEAR_SECONDS][self.sim.choose(2) as usize]),
            _ => return self.ordinary_restart(),
        };
        self.jump(Step { clock, seconds, restart })?;
        let named = clock.map_or("the system's clock has jumped 365 days".to_owned(), |rank| {
            format!("engine {rank} has jumped")
        });
        self.check_findings(Some(&named))?;
        let again = self.some_restart();
        self.marks.last_mut().expect("a jump writes").is_vague =
            clock.is_none() && [restart, again] == [Restart::All; 2];
        self.jump(Step { clock, seconds: -seconds, restart: again })?;
        self.check_findings(clock.is_none().then_some(&named))?;
        self.check_revocation()
    }

    fn outage(&mut self, seconds: i64) -> Result<(), String> {
        self.client.step_wall_clock(seconds);
        self.jump(Step { clock: None, seconds, restart: Restart::All })?;
        self.check_findings(Some("was off for that long"))
    }

    /// One clock of three is some seconds off meanwhile.
    fn ordinary_restart(&mut self) -> Result<(), String> {
        let seconds = if self.shape == Shape::Three { self.sim.choose(20).cast_signed() - 10 } else { 0 };
        self.step(Step { clock: Some(0), seconds, restart: self.some_restart_while_serving() })?;
        self.check_findings(None)?;
        self.step(Step { clock: Some(0), seconds: -seconds, restart: Restart::All })?;
        self.check_findings(None)
    }

    fn some_restart(&self) -> Restart {
        if self.sim.choose(2) == 0 { Restart::All } else { self.some_restart_while_serving() }
    }

    fn some_restart_while_serving(&self) -> Restart {
        match self.sim.choose(5) as usize {
            rank @ 0..3 if self.shape == Shape::Three => Restart::One(rank),
            _ => Restart::None,
        }
    }

    /// A step, after which the schedule has to go on and all times have to hold.
    fn jump(&mut self, step: Step) -> Result<(), String> {
        let (before, deadline) = (self.step(step)?, self.sim.elapsed() + PATIENCE);
        while step.clock.is_none()
            && self.in_container(async |container| container.snapshots().await)?.last() <= Some(&before)
        {
            ensure(self.sim.elapsed() < deadline, || "the schedule takes no snapshot".to_owned())?;
            self.wait(NOTICED)?;
        }
        self.write()?;
        self.check_marks()
    }

    /// Returns the last epoch before it.
    fn step(&mut self, step: Step) -> Result<Epoch, String> {
        self.story.push(step);
        let before = self.epoch()?;
        let restarted = match step.restart {
            Restart::None => Vec::new(),
            Restart::One(rank) => vec![rank],
            Restart::All => self.ranks(None),
        };
        for rank in self.ranks(step.clock) {
            if step.clock.is_none() {
                self.latest_us = self.latest_us.max(self.engines[rank].env(0).clock().wall().0 / 1000);
            }
            self.engines[rank].step_wall_clock(step.seconds);
        }
        for rank in &restarted {
            self.engines[*rank].kill(Loss::Power);
            self.engines[*rank].restart();
        }
        self.start(&restarted)?;
        let after = self.epoch()?;
        // The clocks of two leaders differ a little, and an epoch is a whole tick.
        ensure(after.0 + 100 >= before.0, || format!("epochs have fallen from {before} to {after}"))?;
        let stays = step.clock.is_none() || after.0 < before.0 + 3_600_000;
        ensure(stays, || format!("one clock has moved epochs from {before} to {after}"))?;
        self.wait(NOTICED).map(|()| before)
    }

    fn write(&mut self) -> Result<(), String> {
        let value = [self.marks.len() as u8];
        self.in_container(async move |container| {
            let records = [UpdateRecord::Value { key: b"key", value: &value }];
            container.objects().update(object(), EPOCH_NOW, flags::LAST_WINS, b"", &records).await
        })?;
        self.wait(MARGIN)?;
        let (epoch, time_ms) = (self.epoch()?, self.client.env(0).clock().wall().0 / 1_000_000);
        self.marks.push(Mark { epoch, time_ms, is_vague: false });
        self.wait(MARGIN)
    }

    fn check_marks(&self) -> Result<(), String> {
        let timeline = self.in_container(async |container| container.timeline().await)?;
        for (value, Mark { epoch, time_ms, is_vague }) in (0u8..).zip(self.marks.iter().copied()) {
            let (named, dated_ms) = (timeline.epoch_at(time_ms), timeline.time_ms(epoch));
            let (kept, found) = self
                .in_container(async move |container| {
                    Ok((value_at(container, epoch).await?, value_at(container, named).await?))
                })
                .map_err(|error| format!("state {value} is not kept: {error}"))?;
            ensure(kept == Some(value), || format!("epoch {epoch} had state {value}, and has {kept:?}"))?;
            let error = Duration::from_millis(dated_ms.abs_diff(time_ms));
            let is_right = if is_vague {
                found <= kept && error < PATIENCE
            } else {
                found == kept && error < 2 * MARGIN
            };
            ensure(is_right, || {
                format!(
                    "state {value} of {time_ms} is dated {dated_ms}, and its time names {found:?}: {timeline:?}"
                )
            })?;
        }
        Ok(())
    }

    /// There are findings, and each has this text; or there is none.
    fn check_findings(&self, text: Option<&str>) -> Result<(), String> {
        let findings = self.ask(async |service| service.findings().await)?;
        let is_right = text.map_or(findings.is_empty(), |text| {
            !findings.is_empty() && findings.iter().all(|finding| finding.text.contains(text))
        });
        ensure(is_right, || format!("the findings are {findings:?}, and not {text:?}"))
    }

    fn check_revocation(&self) -> Result<(), String> {
        if self.shape == Shape::Alone {
            return Ok(());
        }
        let users = self.ask(async |service| {
            service.user_revoke(7).await?;
            service.users().await
        })?;
        ensure(users[0].revoked_until_us >= self.latest_us, || "a key outlives its revocation".to_owned())
    }

    fn ranks(&self, one: Option<usize>) -> Vec<usize> {
        one.map_or_else(|| (0..self.engines.len()).collect(), |rank| vec![rank])
    }

    fn start(&self, ranks: &[usize]) -> Result<(), String> {
        let alone = ServiceConfig { scrub: None, ..ServiceConfig::default() };
        let config = |rank| match self.shape {
            Shape::Alone => alone.clone(),
            _ => daos_sim_engine::member(&self.engines, rank, &alone),
        };
        let started = Vec::from_iter(
            ranks.iter().map(|rank| daos_sim_engine::begin(&self.engines[*rank], &config(*rank))),
        );
        let serve = || started.iter().all(|targets| targets.get() == 1);
        self.sim.run_until(PATIENCE, serve).map_err(|stopped| format!("no start: {stopped:?}"))
    }

    fn wait(&self, duration: Duration) -> Result<(), String> {
        self.sim.run_for(duration).map_err(|stopped| format!("{stopped:?}"))
    }

    fn epoch(&self) -> Result<Epoch, String> {
        Ok(self.in_container(async |container| container.epoch_query().await)?.hce)
    }

    fn ask<T: 'static>(
        &self,
        task: impl AsyncFnOnce(Service<SimEnv>) -> Result<T, DsmError> + 'static,
    ) -> Result<T, String> {
        let engines = Vec::from_iter(self.engines.iter().map(|engine| vec![engine.address(0)]));
        let ended = self.sim.block_on(&self.client, async move |env| {
            let endpoint =
                Endpoint::of(&env).unwrap_or_else(|| Endpoint::new(&env, EndpointConfig::default()));
            let caller = Caller::new(endpoint, ClientConfig::new(Identity { uid: 0, gid: 0 }));
            task(Service::of_engines(caller, engines)).await
        });
        ended.map_err(|stopped| format!("{stopped:?}"))?.map_err(|error| error.to_string())
    }

    fn in_container<T: 'static>(
        &self,
        task: impl AsyncFnOnce(&ContainerHandle<SimEnv>) -> Result<T, DsmError> + 'static,
    ) -> Result<T, String> {
        self.ask(async move |service| {
            let pool = service.pool_connect("tank".parse().expect("a name"), Capabilities::ALL).await?;
            let container = pool.container_open("box".parse().expect("a name"), OpenOptions::WRITE).await?;
            let outcome = task(&container).await?;
            container.close().await?;
            pool.disconnect().await.map(|()| outcome)
        })
    }
}
