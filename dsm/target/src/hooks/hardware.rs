//! The seam to an engine's drives and network, which only the program around the services knows.

use std::{cell::RefCell, collections::VecDeque, rc::Rc, time::Duration};

use daos_dsm::rpc::{
    control::page,
    gather::Gathered,
    node::{DriveEntry, LinkFigures, NodeReply, NodeRequest, Reshape, Vitals},
};
use daos_dsm_base::{refusal::Refusal, replication::mirroring::Work};
use daos_xstream::{Address, Class, Clock, Env, Media, Spawn, rpc::Status, sync::Semaphore};
use uuid::Uuid;

use crate::health::speeds::Speeds;

/// A page of drives fits into a message of every fabric.
const PAGE_BYTES: usize = 3000;
/// Additions whose outcome is kept for their retries.
const ADDITIONS_KEPT: usize = 16;

/// The hardware of an engine. Its first xstream calls this.
pub trait Hardware {
    /// What the engine knows of its own health.
    fn vitals(&self) -> Vitals;

    /// All drives, in an order that stays.
    fn drives(&self) -> Work<Result<Vec<DriveEntry>, Refusal>>;

    /// Takes in the new drives of the server file, and returns their UUIDs. Forgets the missing or faulty drive `replaces`.
    ///
    /// Calls do not overlap, and a request that has succeeded is not repeated.
    fn add_drives(&self, force: bool, replaces: Option<Uuid>) -> Work<Result<Vec<Uuid>, Refusal>>;

    /// Has drives grow or leave.
    fn reshape(&self, request: Reshape) -> Work<Result<NodeReply, Refusal>>;

    /// Moves data to engine `rank` at `address` and back, and compares it. Ends within a few seconds.
    fn test_link(&self, rank: u32, address: Address) -> Work<Result<LinkFigures, Refusal>>;

    /// See [`probe`](daos_dsm_base::link_test::probe).
    fn probe_link(&self, rank: u32, address: Address) -> Work<Option<Duration>>;

    /// The drives whose speeds are compared. A folder has the counts of the device below it.
    fn timed_drives(&self) -> Work<Result<Vec<DriveEntry>, Refusal>>;

    /// Bytes of objects that all targets of the engine have read and written since its start.
    fn bytes_served(&self) -> u64;
}

struct Offered {
    hardware: Box<dyn Hardware>,
    speeds: Speeds,
    measuring: Rc<Semaphore>,
    adding: Rc<Semaphore>,
    /// The drives that the last requests have added, by their numbers.
    additions: RefCell<VecDeque<(u64, Vec<Uuid>)>>,
}

/// Has `hardware` answer for this engine. To be called on the first xstream, before the services start.
pub fn offer_hardware<E: Env>(env: &E, hardware: Box<dyn Hardware>) {
    env.locals().insert(Rc::new(Offered {
        hardware,
        speeds: Speeds::default(),
        measuring: Semaphore::new(1),
        adding: Semaphore::new(1),
        additions: RefCell::default(),
    }));
}

/// The folder of an engine without drives.
pub(crate) async fn folder<E: Env>(env: &E) -> Option<DriveEntry> {
    let offered = env.locals().get::<Offered>().filter(|_| env.media().capacity().is_none())?;
    offered.hardware.drives().await.ok()?.into_iter().find(|entry| entry.class == DriveEntry::FOLDER)
}

/// What engine `rank` has measured of its link and its drives. The next measurement begins, with this peer.
pub(crate) fn speeds<E: Env>(env: &E, rank: u32, peer: Option<(u32, Address)>) -> Gathered {
    let Some(offered) = env.locals().get::<Offered>() else { return Gathered::default() };
    let speeds = offered.speeds.spreads(rank, env.clock().now());
    if let Some(alone) = offered.measuring.try_acquire() {
        let own = env.clone();
        env.scheduler().spawn(Class::Service, "time link and drives", async move {
            let (Offered { hardware, speeds, .. }, _alone) = (&*offered, alone);
            if let Some((rank, address)) = peer
                && let Some(took) = hardware.probe_link(rank, address).await
            {
                speeds.note_probe(own.clock().now(), took);
            }
            let drives = hardware.timed_drives().await.unwrap_or_default();
            speeds.note_totals(own.clock().now(), hardware.bytes_served(), drives);
        });
    }
    Gathered { speeds, ..Gathered::default() }
}

/// Carries out a request. `peer` is the other end of a link test.
pub(crate) async fn answer<E: Env>(
    env: &E,
    request: NodeRequest,
    peer: Option<Address>,
) -> Result<NodeReply, Refusal> {
    let unknown = || Refusal::new(Status::NO_SUCH_PROCEDURE, "this engine does not know its hardware");
    let offered = env.locals().get::<Offered>().ok_or_else(unknown);
    Ok(match request {
        NodeRequest::Vitals => NodeReply::Vitals(offered?.hardware.vitals()),
        NodeRequest::Drives { skip } => {
            let (drives, more) =
                page(offered?.hardware.drives().await?.into_iter().skip(skip as usize), PAGE_BYTES);
            NodeReply::Drives { drives, more }
        }
        NodeRequest::AddDrives { number, force, replaces } => {
            NodeReply::AddDrives(offered?.add_once(number, force, replaces).await?)
        }
        NodeRequest::TestLink { to } => NodeReply::TestLink(match peer {
            Some(address) => Some(offered?.hardware.test_link(to, address).await?),
            None => None,
        }),
        NodeRequest::Offer => NodeReply::Offer(env.media().capacity().map_or(0, |capacity| capacity.bytes)),
        NodeRequest::Reshape(request) => offered?.hardware.reshape(request).await?,
    })
}

impl Offered {
    /// Formatting may take longer than one attempt of the caller waits.
    async fn add_once(&self, number: u64, force: bool, replaces: Option<Uuid>) -> Result<Vec<Uuid>, Refusal> {
        let _alone = self.adding.acquire().await;
        if let Some((_, added)) = self.additions.borrow().iter().find(|(known, _)| *known == number) {
            return Ok(added.clone());
        }
        let added = self.hardware.add_drives(force, replaces).await?;
        let mut additions = self.additions.borrow_mut();
        additions.push_front((number, added.clone()));
        additions.truncate(ADDITIONS_KEPT);
        Ok(added)
    }
}
