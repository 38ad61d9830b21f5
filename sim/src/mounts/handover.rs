//! A mount is handed over again and again, with a lock and a removed open file. All other promises go on to hold meanwhile.

use std::time::Duration;

use daos_dsm::client::ContainerHandle;
use daos_dsp::{
    FsError, Kind, NewEntry,
    mount::{Mount, Node},
};
use daos_dsr::client::{Container, DsrError};
use daos_xstream::{Clock, Env, both};
use daos_xstream_sim::SimEnv;

use super::{
    actor::{Life, Way},
    model::Promise,
    system::{Door, attributes, mount},
    work::published,
};

/// How long a step of a handover may take. Then the old mount goes on.
const STEP_MAX: Duration = Duration::from_secs(3);
/// How long a removed file may outlast its close.
const FREEING_MAX: Duration = Duration::from_secs(10);

/// What a program has from before a handover.
pub(super) struct Held {
    /// It is open, and has no name.
    pub(super) file: Node<SimEnv>,
    pub(super) value: u64,
    pub(super) lock: Option<(Node<SimEnv>, u64)>,
}

impl Life {
    /// Works until the run ends.
    pub(super) async fn work_and_hand_over(&mut self, objects: &Container<SimEnv>) -> Result<(), FsError> {
        let mut held = None;
        while self.goes_on() {
            let steps = async {
                let prepared = self.use_and_renew(held.take()).await;
                self.current().stop_caching();
                self.within(STEP_MAX, async || self.current().backlog() == 0).await;
                self.is_parked.set(true);
                prepared
            };
            let (worked, prepared) = both(self.work_twice(), steps).await;
            let mut kept = worked.and(prepared)?;
            // Now and then the successor fails.
            if self.within(STEP_MAX, async || self.current().is_still()).await && self.below(4) != 0 {
                Box::pin(self.hand_over(objects, &mut kept)).await?;
            }
            self.current().resume_caching();
            self.is_parked.set(false);
            held = Some(kept);
        }
        let Some(held) = held else { return Ok(()) };
        self.check_and_release(held).await
    }

    pub(super) fn current(&self) -> &Mount<SimEnv> {
        self.mount.as_ref().expect("only a mount is handed over")
    }

    async fn within(&self, time: Duration, is_done: impl AsyncFn() -> bool) -> bool {
        let deadline = self.env.clock().now() + time;
        while !is_done().await {
            if self.env.clock().now() >= deadline {
                return false;
            }
            self.pause(100).await;
        }
        true
    }

    async fn use_and_renew(&self, held: Option<Held>) -> Result<Held, FsError> {
        self.pause(3000).await;
        if let Some(held) = held {
            self.check_and_release(held).await?;
        }
        self.pause(5000).await;
        self.hold_files().await
    }

    pub(super) async fn hold_files(&self) -> Result<Held, FsError> {
        let (mount, model) = (self.current(), &self.actor.model);
        let value = model.next();
        let (home, name) = (self.actor.home.to_string(), format!("held{value}"));
        let (folder, _) = mount.lookup(&mount.root(), home.as_bytes()).await?.0.expect("the folders stay");
        let file = mount.create(&folder, name.as_bytes(), NewEntry::new(Kind::File, attributes())).await?.0;
        mount.write(&file, 0, &published(value)).await?;
        mount.unlink(&folder, name.as_bytes()).await?;
        Ok(Held { file, value, lock: self.take_lock(mount).await? })
    }

    async fn hand_over(&mut self, objects: &Container<SimEnv>, held: &mut Held) -> Result<(), FsError> {
        if self.current().is_lost() {
            return Ok(());
        }
        let nodes = [Some(&mut held.file), held.lock.as_mut().map(|(file, _)| file)];
        let nodes = Vec::from_iter(nodes.into_iter().flatten());
        let image = self.current().image(nodes.iter().map(|node| Node::clone(node)));
        let old = objects.handle();
        let handle = ContainerHandle::global_to_local(old.pool().clone(), &old.local_to_global());
        self.files = Door::files(&self.env, &Container::new(&handle.map_err(DsrError::from)?)).await?;
        let successor = mount(self.files.clone(), self.actor.way == Way::WriteBack);
        let adopted = successor.adopt(image)?;
        // The old mount is killed, and so closes nothing.
        for node in nodes {
            std::mem::forget(std::mem::replace(node, adopted[&node.object()].clone()));
        }
        self.mount = Some(successor);
        self.log(|| "has handed its mount over".to_owned());
        Ok(())
    }

    pub(super) async fn check_and_release(&self, Held { file, value, lock }: Held) -> Result<(), FsError> {
        let (mount, model) = (self.current(), &self.actor.model);
        if let Some((locked, owner)) = lock {
            self.unlock(mount, &locked, owner).await?;
        }
        if *mount.read(&file, 0, 1 << 20).await? != published(value) {
            model.breach(
                Promise::NoStaleRead,
                format!("the removed file {value} has lost bytes in a handover"),
            );
        }
        let mut faults = model.faults.get();
        mount.close(&file).await?;
        // The time counts from the end of the last fault.
        while !self.within(FREEING_MAX, async || mount.stat(&file).await.is_err()).await {
            if !self.has_fault_since(std::mem::replace(&mut faults, model.faults.get())) {
                model
                    .breach(Promise::RemovalFreesAll, format!("the removed file {value} outlasts its close"));
                break;
            }
        }
        Ok(())
    }
}
