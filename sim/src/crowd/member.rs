//! One client of a crowd.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    client::{ContainerHandle, DsmError, ObjectAddress, ObjectIo, OpenOptions, Parts},
    rpc::{
        control::Name,
        object::{ReadRecord, UpdateRecord, flags},
    },
};
use daos_dsp::{Attributes, Fs, FsError, Options, errno};
use daos_dsr::client::{Container, DsrError, Epochs};
use daos_types::{Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType};
use daos_xstream::{Clock, Env, IoBuffer, Rng, rpc::Status};
use daos_xstream_sim::SimEnv;

use super::{MEMBERS, NOW, known::Register};
use crate::{cluster::pool_name, plan::Storage, violation::Rule, workload::Client};

/// Bytes of a line of the log.
const LINE_BYTES: usize = 700;

pub(super) struct Member {
    pub client: Rc<Client>,
    pub number: usize,
}

/// An open container.
pub(super) struct Open {
    handle: ContainerHandle<SimEnv>,
    io: ObjectIo<SimEnv>,
    pub fs: Fs<Container<SimEnv>>,
}

pub(super) fn options(env: &SimEnv) -> Options {
    let wall = env.clone();
    Options {
        now: Rc::new(move || wall.clock().wall().0),
        random: env.rng().next_u64(),
        directory_times: env.rng().next_u64().is_multiple_of(2),
        read_at: None,
        epochs: Epochs::timed(),
    }
}

/// Where common values are, on one of the two targets.
fn common(ordinal: u32) -> ObjectAddress {
    let class = ObjectClass(1);
    let object =
        ObjectId::new(ObjectType::KeyValue, KeyOrder::Lexical, KeyOrder::Hashed, class, (0, 0, 1 << 40));
    ObjectAddress { ordinal, map_version: 0, object }
}

/// Puts the token on the first target.
pub(super) async fn put_token(io: &ObjectIo<SimEnv>) -> Result<(), DsmError> {
    put(io, 0, &[UpdateRecord::Value { key: b"token", value: &0u64.to_le_bytes() }]).await
}

async fn put(io: &ObjectIo<SimEnv>, target: u32, records: &[UpdateRecord<'_>]) -> Result<(), DsmError> {
    io.update(common(target), NOW, flags::LAST_WINS, b"", records).await
}

async fn number(
    io: &ObjectIo<SimEnv>,
    target: u32,
    epoch: Epoch,
    key: &[u8],
) -> Result<Option<u64>, DsmError> {
    let fetched = io.fetch(common(target), epoch, b"", &[ReadRecord::Value { key, room: 8 }]).await?;
    let value = fetched.records().next().and_then(|record| record.value.try_into().ok());
    Ok(value.map(u64::from_le_bytes))
}

/// Whether a change was made, or somebody else was faster.
fn made(result: Result<(), DsmError>) -> Result<bool, DsmError> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.status(), Status::CHANGED | Status::EXISTS) => Ok(false),
        Err(error) => Err(error),
    }
}

pub(super) fn of_files(error: FsError) -> DsmError {
    match error {
        FsError::Storage(DsrError::Target { status, message, .. }) => {
            DsmError::Refused { status: Status(status), message }
        }
        other => DsmError::Invalid(other.to_string()),
    }
}

impl Member {
    /// Does all rounds, with new handles whenever the old ones are gone.
    pub async fn live(&self) {
        while self.rounds_left() > 0 {
            if let Err(error) = self.session(async |open| self.work(open).await).await {
                self.judge(&error).await;
            }
        }
    }

    pub async fn audit(&self) -> Result<(), DsmError> {
        self.session(async |open| {
            self.look(open).await?;
            self.read_log(open).await
        })
        .await
    }

    fn rounds_left(&self) -> u32 {
        self.client.shared.crowd.borrow().rounds[self.number]
    }

    pub(super) fn log(&self, line: impl FnOnce() -> String) {
        self.client.log(|| format!("member {}: {}", self.number, line()));
    }

    pub(super) fn violate(&self, rule: Rule, story: String) {
        self.client.shared.model.borrow_mut().violate(rule, story);
    }

    /// A handle may be evicted after a silence, and media may have failed; nothing else is a reason to refuse anything.
    async fn judge(&self, error: &DsmError) {
        let client = &self.client;
        self.log(|| error.to_string());
        match error.status() {
            Status::BAD_HANDLE | Status::STALE_HANDLE | Status::INTERRUPTED => client.think().await,
            status if client.is_sick(status) => client.recovery().await,
            Status::CORRUPT if client.shared.model.borrow().damaged => {
                // What has decayed stays so: this member can do no more.
                client.shared.crowd.borrow_mut().rounds[self.number] = 0;
            }
            _ => self.violate(Rule::Refusal, format!("member {} of the crowd: {error}", self.number)),
        }
    }

    /// Whether a read of a file's bytes has failed because the simulator has damaged the only block tier. Counts such a read.
    pub(super) fn meets_damage(&self, error: &FsError) -> bool {
        let mut model = self.client.shared.model.borrow_mut();
        let statuses = [Status::BAD_CHECKSUM.0, Status::MEDIA_FAILED.0];
        let is_explained = self.client.shared.plan.storage == Storage::Decaying
            && model.damaged
            && matches!(error, FsError::Storage(DsrError::Target { status, .. }) if statuses.contains(status));
        model.refused_reads += u64::from(is_explained);
        is_explained
    }

    async fn session(&self, work: impl AsyncFn(&Open) -> Result<(), DsmError>) -> Result<(), DsmError> {
        // Now and then only one of all has the container open.
        if self.client.roll(3) == 0 {
            self.client.pause(Duration::from_millis(self.client.roll(2000))).await;
        }
        let service = &self.client.service;
        let container = self.client.shared.crowd.borrow().container.expect("it was made before");
        let pool = service.pool_connect(pool_name(), Capabilities::ALL).await?;
        let worked = async {
            let handle = pool.container_open(Name::Uuid(container), OpenOptions::WRITE).await?;
            let fs =
                Fs::mount(&Container::new(&handle), options(&self.client.env)).await.map_err(of_files)?;
            work(&Open { io: handle.objects(), handle, fs }).await
        };
        let worked = worked.await;
        let ended = pool.disconnect().await;
        worked.and(ended)
    }

    async fn work(&self, open: &Open) -> Result<(), DsmError> {
        for _ in 0..3 + self.client.roll(20) {
            if self.rounds_left() == 0 {
                break;
            }
            self.client.shared.crowd.borrow_mut().rounds[self.number] -= 1;
            self.client.think().await;
            let has_only_registers = self.client.shared.plan.has_only_registers;
            match self.client.roll(if has_only_registers { 6 } else { 11 }) {
                0 | 1 => self.raise(open).await,
                _ if has_only_registers => self.read_register(open).await,
                2 => self.add(open).await,
                3 => self.move_token(open).await,
                4 => self.look(open).await,
                5 => self.append(open).await,
                6 => self.lock(open).await,
                7 => self.publish(open).await,
                8 => self.read_on(open).await,
                _ => self.read_register(open).await,
            }?;
            self.client.shared.model.borrow_mut().operations += 1;
        }
        Ok(())
    }

    /// Writes the next number into a register of its own.
    async fn raise(&self, open: &Open) -> Result<(), DsmError> {
        let (crowd, target) = (&self.client.shared.crowd, self.client.roll(2) as usize);
        let next = crowd.borrow_mut().registers[self.number][target].next();
        let record = UpdateRecord::Value { key: &[self.number as u8], value: &next.to_le_bytes() };
        self.log(|| format!("sends {next} to target {target}"));
        put(&open.io, target as u32, &[record]).await?;
        self.log(|| format!("{next} is on target {target}"));
        crowd.borrow_mut().registers[self.number][target].is_at_least(next);
        Ok(())
    }

    async fn read_register(&self, open: &Open) -> Result<(), DsmError> {
        let (member, target) = (self.client.roll(MEMBERS as u64) as usize, self.client.roll(2) as usize);
        let before = self.client.shared.crowd.borrow().registers[member][target].clone();
        self.log(|| format!("reads number of {member} on target {target}"));
        let found = number(&open.io, target as u32, NOW, &[member as u8]).await?.unwrap_or(0);
        self.check_register(&before, member, target, found);
        Ok(())
    }

    fn check_register(&self, before: &Register, member: usize, target: usize, found: u64) {
        let mut crowd = self.client.shared.crowd.borrow_mut();
        let register = &mut crowd.registers[member][target];
        self.client.shared.model.borrow_mut().comparisons += 1;
        if !before.allows(found, register.sent) {
            let story =
                format!("target {target}, register of member {member}: {found} is read after {before:?}");
            self.violate(Rule::Settled, story);
        }
        if found > before.floor {
            register.is_at_least(found);
        }
    }

    /// Adds one to a number that all add to.
    async fn add(&self, open: &Open) -> Result<(), DsmError> {
        let crowd = &self.client.shared.crowd;
        let before = crowd.borrow().counter;
        let found = number(&open.io, 0, NOW, b"counter").await?;
        self.check_counter(before, found.unwrap_or(0));
        let (old, new) = (found.unwrap_or(0).to_le_bytes(), (found.unwrap_or(0) + 1).to_le_bytes());
        let condition = match found {
            Some(_) => UpdateRecord::Holds { key: b"counter", value: &old },
            None => UpdateRecord::Free { key: b"counter" },
        };
        crowd.borrow_mut().counter.doubt += 1;
        let set = UpdateRecord::Value { key: b"counter", value: &new };
        let done = made(put(&open.io, 0, &[condition, set]).await)?;
        crowd.borrow_mut().counter.answered(done);
        Ok(())
    }

    fn check_counter(&self, before: super::known::Tally, found: u64) {
        let now = self.client.shared.crowd.borrow().counter;
        if !now.allows(before, found) {
            let story =
                format!("a counter is at {found}; known before was {before:?}, and now it is {now:?}");
            self.violate(Rule::Once, story);
        }
    }

    /// Moves the token to the other target, in a transaction of both.
    async fn move_token(&self, open: &Open) -> Result<(), DsmError> {
        let crowd = &self.client.shared.crowd;
        let from = self.client.roll(2) as u32;
        let Some(moves) = number(&open.io, from, NOW, b"token").await? else { return Ok(()) };
        let (old, new) = (moves.to_le_bytes(), (moves + 1).to_le_bytes());
        let mut parts = Parts::default();
        let holds = UpdateRecord::Holds { key: b"token", value: &old };
        parts.punch(common(from), 0, b"", &[holds, UpdateRecord::Punch { key: b"token" }]);
        let set = UpdateRecord::Value { key: b"token", value: &new };
        parts.update(common(1 - from), b"", &[UpdateRecord::Free { key: b"token" }, set]);
        crowd.borrow_mut().moves.doubt += 1;
        let done = made(open.io.transact(common(from), parts).await)?;
        crowd.borrow_mut().moves.answered(done);
        Ok(())
    }

    /// Takes a snapshot and reads all common values in it, twice.
    async fn look(&self, open: &Open) -> Result<(), DsmError> {
        let crowd = &self.client.shared.crowd;
        let (registers, counter, moves) = {
            let known = crowd.borrow();
            (known.registers.clone(), known.counter, known.moves)
        };
        let snapshot = open.handle.snapshot_create(NOW).await?;
        self.client.log(|| format!("member {}: reads snapshot {}", self.number, snapshot.0));
        let first = self.read_all(open, snapshot).await?;
        for (at, found) in first.registers.iter().enumerate() {
            let (member, target) = (at / 2, at % 2);
            self.check_register(&registers[member][target], member, target, found.unwrap_or(0));
        }
        self.check_counter(counter, first.counter.unwrap_or(0));
        let now = crowd.borrow().moves;
        match first.tokens {
            [Some(found), None] | [None, Some(found)] if now.allows(moves, found) => {}
            tokens => {
                let story =
                    format!("snapshot {}: tokens {tokens:?}; before {moves:?}, now {now:?}", snapshot.0);
                self.violate(Rule::Whole, story);
            }
        }
        self.client.think().await;
        let second = self.read_all(open, snapshot).await?;
        if first != second {
            let story = format!("snapshot {} reads as {first:?}, and later as {second:?}", snapshot.0);
            self.violate(Rule::Whole, story);
        }
        open.handle.snapshot_destroy(snapshot).await.map(drop)
    }

    async fn read_all(&self, open: &Open, epoch: Epoch) -> Result<Common, DsmError> {
        let mut all = Common::default();
        for member in 0..MEMBERS as u8 {
            for target in 0..2 {
                all.registers.push(number(&open.io, target, epoch, &[member]).await?);
            }
        }
        all.counter = number(&open.io, 0, epoch, b"counter").await?;
        for (target, token) in (0u32..).zip(&mut all.tokens) {
            *token = number(&open.io, target, epoch, b"token").await?;
        }
        Ok(all)
    }

    /// Appends a line to the log.
    async fn append(&self, open: &Open) -> Result<(), DsmError> {
        let (crowd, member) = (&self.client.shared.crowd, self.number as u8);
        let Some(line) = crowd.borrow_mut().next_line(member) else { return self.read_log(open).await };
        let mut bytes = vec![member; LINE_BYTES];
        bytes[..4].copy_from_slice(&line.to_le_bytes());
        let file = open.fs.open("/log").await.map_err(of_files)?;
        file.append(IoBuffer::copy_of(&bytes)).await.1.map_err(of_files)?;
        crowd.borrow_mut().lines.insert((member, line), true);
        Ok(())
    }

    /// Every line that was acknowledged is in the log, and none is there twice.
    async fn read_log(&self, open: &Open) -> Result<(), DsmError> {
        let crowd = &self.client.shared.crowd;
        let before = crowd.borrow().lines.clone();
        let bytes = match open.fs.read_file("/log").await {
            Err(error) if self.meets_damage(&error) => return Ok(()),
            read => read.map_err(of_files)?,
        };
        let mut found = BTreeSet::new();
        for line in bytes.chunks(LINE_BYTES) {
            let (head, rest) = line.split_at(line.len().min(4));
            let known = <[u8; 4]>::try_from(head)
                .ok()
                .zip(rest.first())
                .map(|(head, member)| (*member, u32::from_le_bytes(head)));
            let whole = line.len() == LINE_BYTES && rest.iter().all(|byte| *byte == rest[0]);
            match known.filter(|line| whole && crowd.borrow().lines.contains_key(line)) {
                Some(line) if found.insert(line) => {}
                Some(line) => {
                    self.violate(Rule::Once, format!("line {line:?} was appended once and is there twice"))
                }
                None => self
                    .violate(Rule::Settled, format!("a line of the log is mixed: it begins with {head:?}")),
            }
        }
        self.client.shared.model.borrow_mut().comparisons += found.len() as u64;
        if let Some((line, _)) = before.iter().find(|(line, sure)| **sure && !found.contains(line)) {
            self.violate(Rule::Settled, format!("line {line:?} of the log was acknowledged and is lost"));
        }
        Ok(())
    }

    /// Makes a lock file that nobody else may make.
    async fn lock(&self, open: &Open) -> Result<(), DsmError> {
        let crowd = &self.client.shared.crowd;
        let number = {
            let locks = &mut crowd.borrow_mut().locks;
            if locks.is_empty() || self.client.roll(2) == 0 {
                locks.push(super::known::Lock::default());
            }
            let last = locks.len() - 1;
            locks[last].made.doubt += 1;
            last
        };
        let created = open.fs.create(format!("/lock{number}"), Attributes::new(0o600, 0, 0)).await;
        let done = match created {
            Ok(_) => true,
            Err(error) if error.errno() == errno::EEXIST => false,
            Err(error) => return Err(of_files(error)),
        };
        let lock = {
            let lock = &mut crowd.borrow_mut().locks[number];
            lock.made.answered(done);
            lock.exists |= !done;
            *lock
        };
        if lock.made.sure > 1 || (lock.exists && lock.made.sure + lock.made.doubt == 0) {
            self.violate(Rule::Once, format!("lock {number} has {} owners", lock.made.sure));
        }
        Ok(())
    }
}

/// The common values at one epoch.
#[derive(Debug, Default, PartialEq, Eq)]
struct Common {
    /// By member, then by target.
    registers: Vec<Option<u64>>,
    counter: Option<u64>,
    tokens: [Option<u64>; 2],
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::Cluster,
        crowd::{audit, member_of},
        plan::{Helper, Plan},
    };

    /// The rule that the audit finds broken if the log lies on unreadable sectors, and how many reads it excuses.
    fn audit_of_an_unreadable_log(is_injected: bool) -> (Option<Rule>, u64) {
        let plan = Plan { storage: Storage::Decaying, helper: Some(Helper::Crowd), ..Plan::new(0) };
        let cluster = Cluster::new(0, plan, false);
        cluster.set_up().expect("it is set up");
        let shared = cluster.shared.clone();
        let written = cluster.sim.block_on(&cluster.admin, async move |env| {
            // So large a write goes to the block tier at once.
            let write = async |open: &Open| {
                let file = open.fs.open("/log").await.map_err(of_files)?;
                file.write_at(0, &[1; 100 * LINE_BYTES]).await.and(file.close().await).map_err(of_files)
            };
            member_of(&env, &shared, 0).session(write).await
        });
        written.expect("it ends").expect("written");
        let disk = cluster.engines[0].disk();
        for (path, _) in disk.files().into_iter().filter(|(path, _)| path.ends_with("/blocks")) {
            (0..1 << 20).step_by(4096).for_each(|offset| _ = disk.break_sector(&path, offset));
        }
        cluster.shared.model.borrow_mut().damaged = is_injected;
        cluster.sim.block_on(&cluster.admin, |env| audit(env, cluster.shared.clone())).expect("it ends");
        let model = cluster.shared.model.borrow();
        (model.violation().map(|violation| violation.rule), model.refused_reads)
    }

    #[test]
    fn only_injected_damage_excuses_an_unreadable_log() {
        assert_eq!(audit_of_an_unreadable_log(true), (None, 1));
        assert!(matches!(audit_of_an_unreadable_log(false), (Some(_), 0)));
    }
}
