//! One client: it mounts, works in two tasks until the run ends, and mounts again when its handle was evicted.

use std::{
    cell::{Cell, OnceCell},
    rc::Rc,
    time::Duration,
};

use daos_dsp::{FsError, mount::Mount};
use daos_xstream::{Clock, Env, Rng, both};
use daos_xstream_sim::{Node, SimEnv};

use super::{
    model::{Model, Promise},
    restart::Legacy,
    system::{Door, Files, System, mount},
};

/// How a client reaches the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    WriteBack,
    Default,
    Library,
    /// By a mount that only reads, after long pauses.
    Rereading,
    /// By the library, to read everything at the end.
    Audit,
}

pub(super) struct Actor {
    pub(super) model: Rc<Model>,
    pub(super) way: Way,
    /// The folder in which it does most of its work.
    pub(super) home: usize,
    /// Names its present container handle.
    pub(super) life: Cell<u64>,
    pub(super) has_ended: Cell<bool>,
    /// It has one if its mount is restarted in place.
    pub(super) legacy: OnceCell<Rc<Legacy>>,
}

/// An actor in one of its lives.
pub(super) struct Life {
    pub(super) actor: Rc<Actor>,
    pub(super) env: SimEnv,
    pub(super) number: u64,
    pub(super) files: Files,
    pub(super) mount: Option<Mount<SimEnv>>,
    /// No further step begins.
    pub(super) is_parked: Cell<bool>,
}

impl Actor {
    pub(super) fn new(model: &Rc<Model>, way: Way, home: usize) -> Rc<Self> {
        Rc::new(Self {
            model: model.clone(),
            way,
            home,
            life: Cell::new(model.next()),
            has_ended: Cell::new(false),
            legacy: OnceCell::new(),
        })
    }

    pub(super) fn start(self: &Rc<Self>, system: &System, node: &Node) {
        let (actor, door) = (self.clone(), system.door());
        node.start(move |env| actor.clone().live(env, door.clone()));
    }

    async fn live(self: Rc<Self>, env: SimEnv, door: Door) {
        loop {
            let number = self.life.get();
            let lived = async {
                let objects = door.objects(&env).await?;
                let files = Door::files(&env, &objects).await?;
                let is_mount = matches!(self.way, Way::WriteBack | Way::Default | Way::Rereading);
                let mount = is_mount.then(|| mount(files.clone(), self.way == Way::WriteBack));
                let is_parked = Cell::new(false);
                let mut life =
                    Life { actor: self.clone(), env: env.clone(), number, files, mount, is_parked };
                if self.way == Way::Audit {
                    return life.audit().await;
                }
                if self.way == Way::Rereading {
                    return Box::pin(life.reread(life.current())).await;
                }
                if let Some(legacy) = self.legacy.get() {
                    Box::pin(life.work_until_killed(&objects, legacy)).await?;
                } else if is_mount && life.below(2) == 0 {
                    life.work_and_hand_over(&objects).await?;
                }
                life.work_twice().await?;
                match &life.mount {
                    Some(mount) => mount.end().await,
                    None => Ok(()),
                }
            };
            match lived.await {
                Err(error) if self.model.is_doomed(number) => {
                    self.model.log(|| format!("life {number} ends: {error}"));
                    self.model.evictions.update(|evictions| evictions + 1);
                    self.life.set(self.model.next());
                    continue;
                }
                Err(error) => self.model.breach(Promise::NoRefusal, format!("life {number}: {error}")),
                Ok(()) => {}
            }
            return self.has_ended.set(true);
        }
    }
}

impl Life {
    pub(super) fn below(&self, bound: usize) -> usize {
        (self.env.rng().next_u64() % bound as u64) as usize
    }

    pub(super) async fn pause(&self, most_ms: usize) {
        let time = Duration::from_millis(self.below(most_ms) as u64);
        self.env.clock().sleep_until(self.env.clock().now() + time).await;
    }

    /// Whether the run goes on.
    pub(super) fn goes_on(&self) -> bool {
        !self.actor.model.is_ending.get() && self.actor.model.first_breach().is_none()
    }

    pub(super) async fn work_twice(&self) -> Result<(), FsError> {
        let (first, second) = both(self.work(), self.work()).await;
        first.and(second)
    }

    async fn work(&self) -> Result<(), FsError> {
        let model = &self.actor.model;
        while self.goes_on() && !self.is_parked.get() {
            // The library takes no leases, and would leave none to others if it came often.
            self.pause(if self.mount.is_some() { 300 } else { 4000 }).await;
            if model.is_lulled.get() {
                continue;
            }
            Box::pin(self.step()).await?;
            model.operations.update(|operations| operations + 1);
        }
        Ok(())
    }
}
