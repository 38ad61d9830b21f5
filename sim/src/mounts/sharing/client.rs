//! One client: it opens a file, makes some calls, and closes it, in one task or two.
//!
//! The short ways need files that nobody else uses, and their faults need a second client at the right moment. So clients rest for long,
//! and now and then one *nudges* another, which turns to the same name at once.

use std::{cell::Cell, ops::Range, rc::Rc, time::Duration};

use daos_dsp::{Changes, FsError};
use daos_dsr::{class, client::Container};
use daos_types::{ObjectClass, ObjectId};
use daos_xstream::{Clock, Either, Env, Rng, join_all, race};
use daos_xstream_sim::SimEnv;

use super::{
    Scene,
    access::{Access, Handle, Slot},
    history::{Author, Effect, WORD},
};
use crate::mounts::{
    model::{Model, Promise},
    system::{Door, Files, attributes, mount},
};

const MIB: u64 = 1 << 20;
/// In the first block, across its end, and in the first cell.
const NEAR: [u64; 7] = [0, 0, 0, 2048, 4088, 8192, 24_000];
/// Across two cells, and where a dynamic array has 4 shards and 16.
const FAR: [u64; 6] = [MIB - 8, 2 * MIB + 64, 16 * MIB - 8, 17 * MIB, 18 * MIB + 64, 69 * MIB];
const LENGTHS: [u64; 4] = [8, 3896, 6000, 20_000];
/// Longer than the handle of a dead client lasts.
const LINGER: Duration = Duration::from_secs(8);
/// The use of a reader is on media after this time.
const USE_STORED_AFTER: Duration = Duration::from_millis(1200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Library,
    Mount,
    WriteBack,
}

/// One client process, with its container handle.
pub(super) struct Client {
    scene: Rc<Scene>,
    way: Way,
    /// Its files have a fixed class and do not widen, as in many stored file systems.
    makes_fixed_files: bool,
    pub(super) life: Cell<u64>,
    pub(super) has_ended: Cell<bool>,
    /// Tasks that have a file open, or are opening one.
    pub(super) opens: Cell<u32>,
    /// When the last open has returned. `None` while one is under way.
    opened_at: [Cell<Option<Duration>>; 2],
    /// A crash may have forgotten the use of a file that it has not written yet. Others may then remove or move that file.
    may_be_forgotten: Cell<bool>,
}

impl Client {
    pub(super) fn new(scene: &Rc<Scene>, way: Way, makes_fixed_files: bool) -> Rc<Self> {
        Rc::new(Self {
            scene: scene.clone(),
            way,
            makes_fixed_files,
            life: Cell::new(scene.model.next()),
            has_ended: Cell::new(false),
            opens: Cell::new(0),
            opened_at: [const { Cell::new(Some(Duration::ZERO)) }; 2],
            may_be_forgotten: Cell::new(false),
        })
    }

    /// A new process of the same kind.
    pub(super) fn successor(&self) -> Rc<Self> {
        Self::new(&self.scene, self.way, self.makes_fixed_files)
    }

    fn has_young_open(&self) -> bool {
        let now = self.scene.sim.elapsed();
        self.opened_at.iter().any(|at| at.get().is_none_or(|at| now < at + USE_STORED_AFTER))
    }

    /// It is frozen or cut off now. Only a lease keeps the file that a mount has just opened, and that lease may run out.
    pub(super) fn note_silence(&self) {
        if self.way != Way::Library && self.has_young_open() {
            self.note_crash();
        }
    }

    /// An engine crashes now. A mount may begin a use at any time while its file is open.
    pub(super) fn note_crash(&self) {
        if self.opens.get() > 0 && (self.has_young_open() || self.way != Way::Library) {
            self.may_be_forgotten.set(true);
        }
    }

    /// Works until the run ends, and opens the container again after an eviction.
    pub(super) async fn live(self: Rc<Self>, env: SimEnv, door: Door) {
        let model = &self.scene.model;
        loop {
            let life = self.life.get();
            match Box::pin(self.work(&env, &door)).await {
                Err(error) if model.is_doomed(life) => {
                    model.log(|| format!("life {life} ends: {error}"));
                    model.evictions.update(|evictions| evictions + 1);
                    self.life.set(model.next());
                    continue;
                }
                Err(error) => model.breach(Promise::NoRefusal, format!("life {life}: {error}")),
                Ok(()) => {}
            }
            return self.has_ended.set(true);
        }
    }

    async fn work(&self, env: &SimEnv, door: &Door) -> Result<(), FsError> {
        let objects: Container<SimEnv> = door.objects(env).await?;
        let files: Files = Door::files(env, &objects).await?;
        let class = self.makes_fixed_files.then(|| class::fixed(files.superblock().options.file_class));
        let access = match self.way {
            Way::Library => Access::of_library(files).await?,
            way => Access::of_mount(mount(files, way == Way::WriteBack)).await?,
        };
        let author = Author { life: self.life.get(), writes_back: self.way == Way::WriteBack };
        let task = async |number| {
            Task { client: self, env, access: &access, author, class, number, has_written: Cell::new(false) }
                .run()
                .await
        };
        let tasks = 1 + env.rng().next_u64() as usize % self.opened_at.len();
        join_all((0..tasks).map(task)).await.into_iter().collect::<Result<(), _>>()?;
        access.end().await
    }
}

struct Task<'a> {
    client: &'a Client,
    env: &'a SimEnv,
    access: &'a Access,
    author: Author,
    /// Of the files that it makes, unless the file system decides.
    class: Option<ObjectClass>,
    number: usize,
    /// A write to the file that it has open has returned. No call may fail from then on.
    has_written: Cell<bool>,
}

/// A file that a task has open.
struct Visit {
    handle: Handle,
    slot: Slot,
}

impl Task<'_> {
    fn model(&self) -> &Model {
        &self.client.scene.model
    }

    fn log(&self, line: impl FnOnce() -> String) {
        let (Client { way, scene, .. }, life) = (self.client, self.author.life);
        self.model().log(|| format!("life {life} ({way:?}) at {:?}: {}", scene.sim.elapsed(), line()));
    }

    fn below(&self, bound: u64) -> u64 {
        self.env.rng().next_u64() % bound
    }

    fn one_of(&self, choices: &[u64]) -> u64 {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn some_slot(&self) -> Slot {
        Slot(self.below(self.client.scene.slots) as usize)
    }

    fn some_offset(&self) -> u64 {
        self.one_of(if self.below(3) == 0 { &FAR } else { &NEAR })
    }

    /// Waits for some time, or until it takes a nudge that it `heeds`.
    async fn rest(&self, most: Duration, heeds: impl Fn(Slot) -> bool) -> Option<Slot> {
        let (clock, scene) = (self.env.clock(), &self.client.scene);
        let end = clock.now() + Duration::from_micros(self.below(most.as_micros() as u64));
        while let Either::Second(()) = race(clock.sleep_until(end), scene.nudged.notified()).await {
            if scene.nudge.get().is_some_and(&heeds) {
                return scene.nudge.take();
            }
        }
        None
    }

    async fn run(&self) -> Result<(), FsError> {
        let model = self.model();
        while !model.is_ending.get() && !model.is_broken() {
            let nudged = self.rest(self.client.scene.rest_max, |_| true).await;
            let slot = nudged.unwrap_or_else(|| self.some_slot());
            match self.below(16) {
                0 => self.remove(slot).await?,
                1 => self.rename(slot).await?,
                2 | 3 => self.stat(slot).await?,
                _ => Box::pin(self.visit(slot, nudged.is_some())).await?,
            }
        }
        Ok(())
    }

    async fn remove(&self, slot: Slot) -> Result<(), FsError> {
        self.log(|| format!("removes {slot:?}"));
        if let Some(object) = self.access.remove(slot).await? {
            self.client.scene.file(object).removed = self.model().next();
        }
        self.log(|| format!("has removed {slot:?}"));
        Ok(())
    }

    async fn rename(&self, from: Slot) -> Result<(), FsError> {
        let to = self.some_slot();
        self.log(|| format!("renames {from:?} to {to:?}"));
        self.access.rename(from, to).await
    }

    async fn stat(&self, slot: Slot) -> Result<(), FsError> {
        let begun = self.model().next();
        if let Some((object, size)) = self.access.stat(slot).await? {
            self.check_named(object, slot, begun);
            self.log(|| format!("has found {size} bytes in {slot:?} since {begun}"));
            self.client.scene.file(object).see_size(self.model(), size, (self.author, begun));
        }
        Ok(())
    }

    fn check_named(&self, object: ObjectId, slot: Slot, begun: u64) {
        let file = self.client.scene.file(object);
        self.log(|| format!("has found {} as {slot:?}", file.name()));
        if file.removed < begun {
            let story =
                format!("{} was removed at {}, and had a name after {begun}", file.name(), file.removed);
            self.model().breach(Promise::NoStaleRead, story);
        }
    }

    async fn visit(&self, slot: Slot, is_nudged: bool) -> Result<(), FsError> {
        let client = self.client;
        client.opens.update(|opens| opens + 1);
        let visited = self.open_and_use(slot, is_nudged).await;
        let (may_be_forgotten, has_written) = (client.may_be_forgotten.get(), self.has_written.take());
        client.opens.update(|opens| opens - 1);
        client.may_be_forgotten.set(may_be_forgotten && client.opens.get() > 0);
        match visited {
            Err(FsError::NotFound(_)) if may_be_forgotten && !has_written => Ok(()),
            visited => visited.inspect_err(|error| self.log(|| format!("has failed at {slot:?}: {error}"))),
        }
    }

    async fn open_and_use(&self, slot: Slot, is_nudged: bool) -> Result<(), FsError> {
        let (scene, opened_at) = (&self.client.scene, &self.client.opened_at[self.number]);
        let (writes, begun, deaths) = (self.below(5) < 3, self.model().next(), scene.deaths.get());
        let mut new = attributes();
        new.options.class = self.class;
        self.log(|| format!("opens {slot:?}"));
        opened_at.set(None);
        let opened = self.access.open(slot, writes.then_some(new)).await;
        opened_at.set(Some(scene.sim.elapsed()));
        let Some(handle) = opened? else { return Ok(()) };
        self.check_named(handle.object(), slot, begun);
        let visit = Visit { handle, slot };
        let is_brief = writes && self.below(if is_nudged { 2 } else { 3 }) == 0;
        let used = match is_brief {
            true => self.write_once(&visit, is_nudged).await,
            false => self.make_calls(&visit, writes, is_nudged).await,
        };
        if scene.deaths.get() != deaths && self.below(2) == 0 {
            self.env.clock().sleep_until(self.env.clock().now() + LINGER).await;
        }
        let object = visit.handle.object();
        if let Access::Library(files, _) = self.access
            && is_nudged
            && is_brief
        {
            // The use ends and the entry stays as it is, as after a death, but without the wait for an eviction.
            self.log(|| format!("drops {}", scene.file(object).name()));
            drop(visit);
            return used.and(files.sync().await.map(drop));
        }
        self.log(|| format!("closes {}", scene.file(object).name()));
        used.and(visit.handle.close().await)?;
        self.log(|| format!("has closed {}", scene.file(object).name()));
        if self.below(4) == 0 {
            self.stat(slot).await?;
        }
        Ok(())
    }

    /// A client that only replaces the bytes stays the sole writer. The one that it nudges writes beyond them.
    async fn write_once(&self, visit: &Visit, is_nudged: bool) -> Result<(), FsError> {
        self.model().operations.update(|operations| operations + 1);
        if is_nudged {
            return self.write_at(visit, self.one_of(&FAR)).await;
        }
        self.cut(visit, 0).await?;
        self.write_at(visit, self.one_of(&NEAR)).await?;
        self.client.scene.nudge(visit.slot);
        self.rest(Duration::from_millis(400), |_| false).await;
        Ok(())
    }

    async fn make_calls(&self, visit: &Visit, writes: bool, is_nudged: bool) -> Result<(), FsError> {
        let scene = &self.client.scene;
        if writes && self.below(4) == 0 {
            self.cut(visit, 0).await?;
        }
        for left in (0..=self.below(if writes { 4 } else { 10 })).rev() {
            match if writes { self.below(16) } else { self.below(4) } {
                0..3 => self.read(visit).await?,
                3 => self.ask_size(visit).await?,
                4 | 5 => self.cut(visit, self.some_offset()).await?,
                6 => self.append(visit).await?,
                7 => self.sync(visit).await?,
                8 => self.change_mode(visit).await?,
                _ => self.write(visit).await?,
            }
            self.model().operations.update(|operations| operations + 1);
            // Fewer than one nudge for each visit, or the files would never be quiet.
            let nudges = self.below(if is_nudged { 12 } else { 4 }) == 0;
            if nudges {
                scene.nudge(visit.slot);
            }
            let most_ms = match self.below(40) {
                0 => 3000,
                1..8 => 150,
                // The other client has time to come and go before the close.
                _ if nudges && left == 0 => 300,
                _ => 8,
            };
            self.rest(Duration::from_millis(most_ms), |slot| slot == visit.slot && self.below(2) == 0).await;
        }
        Ok(())
    }

    fn file(&self, visit: &Visit) -> std::cell::RefMut<'_, super::History> {
        self.client.scene.file(visit.handle.object())
    }

    async fn read(&self, visit: &Visit) -> Result<(), FsError> {
        let recent = self.file(visit).written().rev().nth(self.below(3) as usize);
        let start =
            recent.filter(|_| self.below(3) > 0).map_or_else(|| self.some_offset(), |range| range.start);
        let (range, begun) = (start..start + self.one_of(&LENGTHS), self.model().next());
        let bytes = visit.handle.read(&range).await?;
        let mut file = self.file(visit);
        self.log(|| format!("has read {} bytes of {range:?} of {} since {begun}", bytes.len(), file.name()));
        file.see_bytes(self.model(), range, &bytes, (self.author, begun));
        Ok(())
    }

    async fn ask_size(&self, visit: &Visit) -> Result<(), FsError> {
        let begun = self.model().next();
        let size = visit.handle.size().await?;
        let mut file = self.file(visit);
        self.log(|| format!("has found {size} bytes in {} since {begun}", file.name()));
        file.see_size(self.model(), size, (self.author, begun));
        Ok(())
    }

    fn begin(&self, visit: &Visit, effect: Effect) -> usize {
        let mut file = self.file(visit);
        self.log(|| format!("begins {effect:?} in {}", file.name()));
        file.begin(effect, self.author, self.model().next())
    }

    fn succeed(&self, visit: &Visit, number: usize) {
        let mut file = self.file(visit);
        self.log(|| format!("has changed {}", file.name()));
        file.succeed(number, self.model().next());
    }

    /// A new value, and some bytes that are filled with it.
    fn some_data(&self) -> (u64, Vec<u8>) {
        let value = self.model().next();
        (value, value.to_le_bytes().repeat((self.one_of(&LENGTHS) / WORD) as usize))
    }

    async fn write(&self, visit: &Visit) -> Result<(), FsError> {
        self.write_at(visit, self.some_offset()).await
    }

    async fn write_at(&self, visit: &Visit, offset: u64) -> Result<(), FsError> {
        let (value, data) = self.some_data();
        let range: Range<u64> = offset..offset + data.len() as u64;
        let number = self.begin(visit, Effect::Write(range, value));
        visit.handle.write(offset, &data).await?;
        self.has_written.set(true);
        self.succeed(visit, number);
        Ok(())
    }

    async fn append(&self, visit: &Visit) -> Result<(), FsError> {
        let Handle::Library(file) = &visit.handle else { return self.write(visit).await };
        let (value, data) = self.some_data();
        let number = self.begin(visit, Effect::Append(value));
        let range = Handle::append(file, &data).await?;
        self.log(|| format!("has appended at {range:?}"));
        self.has_written.set(true);
        self.file(visit).place(self.model(), number, range);
        self.succeed(visit, number);
        Ok(())
    }

    async fn cut(&self, visit: &Visit, size: u64) -> Result<(), FsError> {
        let (number, mut changes) = (self.begin(visit, Effect::Cut(size)), Changes::default());
        changes.size = Some(size);
        visit.handle.change(changes).await?;
        self.succeed(visit, number);
        Ok(())
    }

    /// Outdates the entry that others remember, and leaves the bytes alone.
    async fn change_mode(&self, visit: &Visit) -> Result<(), FsError> {
        let mut changes = Changes::default();
        changes.permissions = Some(0o600 | self.below(64) as u32);
        self.log(|| format!("changes the mode of {}", self.file(visit).name()));
        visit.handle.change(changes).await
    }

    async fn sync(&self, visit: &Visit) -> Result<(), FsError> {
        let begun = self.model().next();
        self.log(|| format!("syncs {}", self.file(visit).name()));
        visit.handle.sync().await?;
        self.file(visit).secure(self.author.life, begun, self.model().next());
        Ok(())
    }
}
