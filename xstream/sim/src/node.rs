//! A node: switched on, killed, restarted; its disk lives on.

use std::{
    cell::{Cell, RefCell},
    future::Future,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Address, Class};

use crate::{
    core::Core,
    disk::DiskState,
    env::{Life, SimEnv},
    image::FileImage,
    media::SimMedia,
    speed::Speed,
    world::{Happening, World},
};

/// What a kill takes with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The process dies: what the disk has taken is still there.
    Process,
    /// Power is lost: unflushed writes are lost, kept or torn.
    Power,
}

pub(crate) struct NodeState {
    pub number: u32,
    cores: u32,
    pub disk: Rc<DiskState>,
    pub life: RefCell<Option<Rc<Life>>>,
    lives: Cell<u64>,
    /// It has the key of an engine.
    pub is_engine: Cell<bool>,
    /// User ID, primary group and all groups of its process.
    pub account: RefCell<(u32, u32, Vec<u32>)>,
    /// How many of the next bulk transfers to it are damaged.
    pub transfers_to_damage: Cell<u32>,
    /// Of the bulk transfers that it sends, and of those that it receives.
    pub link: [Speed; 2],
    /// Messages to and from it that have arrived.
    pub messages: Cell<u64>,
    /// See [`Node::bytes_exposed`].
    pub exposed: Cell<u64>,
    /// The sum of all steps of its wall clock, in nanoseconds.
    wall_steps: Rc<Cell<i64>>,
}

impl NodeState {
    pub fn new(number: u32, cores: u32) -> Self {
        Self {
            number,
            cores,
            disk: Rc::default(),
            life: RefCell::default(),
            lives: Cell::new(0),
            is_engine: Cell::new(false),
            account: RefCell::new((1000, 1000, Vec::new())),
            transfers_to_damage: Cell::new(0),
            link: Default::default(),
            messages: Cell::new(0),
            exposed: Cell::new(0),
            wall_steps: Rc::default(),
        }
    }

    pub fn kill(&self, world: &Rc<World>, loss: Loss) {
        let Some(life) = self.life.borrow_mut().take() else { return };
        world.record(Happening::Kill, u64::from(self.number), loss as u64);
        for core in &life.cores {
            core.alive.set(false);
        }
        world.network.node_died(world, self.number);
        world.cores.borrow_mut().retain(|_, core| core.node != self.number);
        self.disk.crash(world, loss);
        for core in &life.cores {
            core.kill();
        }
    }
}

/// A simulated node. A cheap handle.
#[derive(Clone)]
pub struct Node {
    pub(crate) world: Rc<World>,
    pub(crate) state: Rc<NodeState>,
}

impl Node {
    /// Its number, from 0.
    pub fn number(&self) -> u32 {
        self.state.number
    }

    /// Where the endpoint of `core` is reached.
    pub fn address(&self, core: u32) -> Address {
        format!("sim://{}.{core}", self.number()).parse().expect("the form of an address")
    }

    /// Others take it for an engine of their system from now on.
    pub fn trust(&self) {
        self.state.is_engine.set(true);
    }

    /// Others see its process as this user from now on, instead of user 1000 in group 1000.
    pub fn log_in(&self, uid: u32, gid: u32, groups: &[u32]) {
        self.state.account.replace((uid, gid, groups.to_vec()));
    }

    /// The bytes of all exposures that it has asked for.
    pub fn bytes_exposed(&self) -> u64 {
        self.state.exposed.get()
    }

    /// Whether it is switched on.
    pub fn is_alive(&self) -> bool {
        self.state.life.borrow().as_ref().is_some_and(|life| life.alive())
    }

    /// Starts `task` on every core of the node, as what its process does.
    pub fn start<F: Future<Output = ()> + 'static>(&self, task: impl Fn(SimEnv) -> F) {
        for core in 0..self.state.cores {
            self.spawn(core, task(self.env(core)));
        }
    }

    /// The world of one of its cores.
    ///
    /// # Panics
    ///
    /// If the node is switched off or has no such core.
    pub fn env(&self, core: u32) -> SimEnv {
        let life = self.state.life.borrow();
        let life = life.as_ref().expect("the node is switched on");
        let env = life.cores[core as usize].env.borrow();
        env.clone().expect("a core has its world until it is killed")
    }

    pub(crate) fn spawn(&self, core: u32, task: impl Future<Output = ()> + 'static) {
        let life = self.state.life.borrow().clone();
        let life = life.expect("the node is switched on");
        life.cores[core as usize].spawn(&self.world, Class::Service, "main", task);
    }

    /// Kills the node, now. Nothing of it runs again until [`restart`](Self::restart).
    pub fn kill(&self, loss: Loss) {
        self.state.kill(&self.world, loss);
    }

    /// Stops the node for a while, as a debugger does, or a machine that has too much to do. What arrives waits. Its clock goes on.
    pub fn freeze(&self, duration: Duration) {
        let (world, life) = (&self.world, self.state.life.borrow());
        world.record(Happening::Freeze, u64::from(self.number()), duration.as_nanos() as u64);
        let end = world.now.get() + duration.as_nanos() as u64;
        life.iter().flat_map(|life| &life.cores).for_each(|core| core.busy_until.set(end));
    }

    /// Sets its wall clock ahead, or back. That outlasts restarts.
    pub fn step_wall_clock(&self, seconds: i64) {
        self.state.wall_steps.update(|steps| steps + seconds * 1_000_000_000);
    }

    /// Each poll of its cores takes so much longer, until the node is killed.
    pub fn slow_down(&self, extra: Duration) {
        let life = self.state.life.borrow();
        life.iter()
            .flat_map(|life| &life.cores)
            .for_each(|core| core.extra_poll_ns.set(extra.as_nanos() as u64));
    }

    /// Flips one bit in each of the next `count` bulk transfers that bring data to this node. The fabric notices nothing. Returns what was left
    /// of the previous count.
    pub fn damage_transfers(&self, count: u32) -> u32 {
        self.world.record(Happening::Fault, 11, count.into());
        self.state.transfers_to_damage.replace(count)
    }

    /// Its link carries so many bytes of bulk transfers in a second, in each direction; 0: any number.
    pub fn set_link_speed(&self, bytes_per_second: u64) {
        self.state.link.iter().for_each(|direction| direction.bytes_per_second.set(bytes_per_second));
    }

    /// Messages to and from this node that have arrived so far. Each message of a batch counts.
    pub fn messages(&self) -> u64 {
        self.state.messages.get()
    }

    /// The names of its tasks.
    pub fn tasks(&self) -> Vec<&'static str> {
        self.state.life.borrow().iter().flat_map(|life| &life.cores).flat_map(|core| core.waiting()).collect()
    }

    /// Switches the node on again, with what its disk holds and nothing running yet.
    pub fn restart(&self) {
        self.state.kill(&self.world, Loss::Power);
        let (world, state) = (&self.world, &self.state);
        let life_number = state.lives.get() + 1;
        state.lives.set(life_number);
        world.record(Happening::Start, u64::from(state.number), life_number);
        let make = |number| Core::new(world, state.number, number, state.cores);
        let cores: Vec<_> = (0..state.cores).map(make).collect();
        let life = Rc::new(Life::new(cores.clone(), world.config.mailbox_capacity));
        // Clocks of different lives have nothing to do with each other.
        let origin = world.schedule.below(1 << 50);
        for core in &cores {
            let media = SimMedia::new(world, &state.disk, core);
            *core.env.borrow_mut() =
                Some(SimEnv::new(world, core, &life, media, origin, state.wall_steps.clone()));
        }
        world.cores.borrow_mut().extend(cores.into_iter().map(|core| (core.id, core)));
        *state.life.borrow_mut() = Some(life);
    }

    /// The node's disk, to make it fail.
    pub fn disk(&self) -> Disk {
        Disk { world: self.world.clone(), state: self.state.disk.clone() }
    }
}

/// A node's disk, seen from outside the simulated world.
pub struct Disk {
    world: Rc<World>,
    state: Rc<DiskState>,
}

/// The files of a disk at one moment, as a snapshot of a virtual machine has them.
#[derive(Clone)]
pub struct DiskImage(Vec<(String, FileImage)>);

impl Disk {
    /// What a loss of power would leave now. The node runs on.
    pub fn save(&self) -> DiskImage {
        let files = self.state.files.borrow();
        let save = |(name, number): (&String, &u64)| {
            let mut file = files[number].clone();
            file.lose_power(&self.world.decay);
            (name.clone(), file)
        };
        DiskImage(self.state.names.borrow().iter().map(save).collect())
    }

    /// Puts back the files whose paths begin with `prefix`, and removes the newer ones there. The node must be dead.
    pub fn restore(&self, image: &DiskImage, prefix: &str) {
        self.record(20);
        let (mut names, mut files) = (self.state.names.borrow_mut(), self.state.files.borrow_mut());
        for (_, number) in names.extract_if(.., |name, _| name.starts_with(prefix)) {
            files.remove(&number);
        }
        for (name, file) in image.0.iter().filter(|(name, _)| name.starts_with(prefix)) {
            let number = self.world.number();
            names.insert(name.clone(), number);
            files.insert(number, file.clone());
        }
    }

    fn record(&self, what: u64) {
        self.world.record(Happening::Fault, what, 0);
    }

    /// How many bytes files may have in all. Less than they have means full.
    pub fn set_capacity(&self, bytes: u64) {
        self.record(1);
        self.state.capacity.set(bytes);
    }

    /// It reads and writes so many bytes in a second, together; 0: any number. Holes are read at no cost.
    pub fn set_speed(&self, bytes_per_second: u64) {
        self.state.speed.bytes_per_second.set(bytes_per_second);
    }

    /// From now on every access fails, until `failed` is false again.
    pub fn set_failed(&self, failed: bool) {
        self.record(2);
        self.state.failed.set(failed);
    }

    /// From now on so many of a million accesses fail: reads, writes, flushes, changes of the name space. What failed may
    /// have happened or not.
    pub fn set_failure_rate(&self, parts_per_million: u32) {
        self.record(8);
        self.state.failure_ppm.set(parts_per_million);
    }

    /// From now on reads fail and writes work, until `unreadable` is false again.
    pub fn set_unreadable(&self, unreadable: bool) {
        self.state.unreadable.set(unreadable);
    }

    /// From now on the listings of this folder fail.
    pub fn set_unlistable(&self, folder: &'static str) {
        self.state.unlistable.set(Some(folder));
    }

    /// What is begun from now on ends after `duration` at the earliest.
    pub fn hang(&self, duration: Duration) {
        self.record(9);
        self.state.hangs_until.set(self.world.now.get() + duration.as_nanos() as u64);
    }

    /// Flips the first bit of what was written last to a file, as it is stored. False if nothing was.
    pub fn damage_newest_write(&self, path: &str) -> bool {
        self.record(10);
        self.state.newest_write(path).is_some_and(|offset| self.state.flip_bit(path, offset * 8))
    }

    /// Bytes that files take.
    pub fn used(&self) -> u64 {
        self.state.used()
    }

    /// From now on flushes and durable writes are acknowledged without being made durable, until `lies` is false again.
    /// This is a bug on purpose, to see whether a test would notice one. No design survives it.
    pub fn set_lies(&self, lies: bool) {
        self.record(5);
        self.state.lies.set(lies);
    }

    /// Makes the sector at `offset` of a file unreadable until it is written again. False if there is no such sector.
    pub fn break_sector(&self, path: &str, offset: u64) -> bool {
        self.record(3);
        self.state.break_sector(path, offset)
    }

    /// Flips one bit of a file, as it is seen now and as it is stored. False if there is no such bit.
    pub fn flip_bit(&self, path: &str, bit: u64) -> bool {
        self.record(4);
        self.state.flip_bit(path, bit)
    }

    /// A byte, of the seed's choice, of the first 1/`part` of those blocks of a file that were ever written.
    pub fn written_byte(&self, path: &str, part: u64) -> Option<u64> {
        self.state.written_byte(path, part, |bound| self.world.weather.below(bound))
    }

    /// Bytes of a file that were written, and not discarded since.
    pub fn stored(&self, path: &str) -> u64 {
        let mut bytes = 0;
        self.state.with(path, |file| {
            bytes = file.stored();
            true
        });
        bytes
    }

    /// These bytes of a file as reads see them, also in sectors that cannot be read. They are whole blocks.
    pub fn bytes(&self, path: &str, range: std::ops::Range<u64>) -> Vec<u8> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.state.with(path, |file| file.read(range.start, &mut bytes, &self.world.decay, 0));
        bytes
    }

    /// A digest of a file as reads see it.
    pub fn digest(&self, path: &str) -> Option<u32> {
        self.digest_without(path, &[])
    }

    /// The same without the sectors of these bytes.
    pub fn digest_without(&self, path: &str, bytes: &[u64]) -> Option<u32> {
        self.state.digest(path, bytes)
    }

    /// Paths and sizes of all files.
    pub fn files(&self) -> Vec<(String, u64)> {
        self.state.list_files()
    }
}
