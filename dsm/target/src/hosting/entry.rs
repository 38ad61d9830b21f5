//! How the control plane starts a [`Host`] and gives it orders.
//!
//! It gets [`start`] as a function pointer, and the host's orders as a trait object. So the generic code of the data path is compiled
//! in the crate that names `start`. The crate of the control plane compiles none of it.

use std::rc::Rc;

use daos_dsm::rpc::{
    engine::OrderNumber,
    hosting::VpoolName,
    target::{Answer, Order},
};
use daos_dsm_base::{engines::Engines, refusal::Refusal, replication::mirroring::Work};
use daos_vos::MediaKind;
use daos_xstream::{Env, rpc::Endpoint};

use super::{Host, routing::Router};
use crate::{Ask, OpenFileLimits, ScrubConfig, start_background};

/// What the host of an xstream starts with.
pub struct HostSetup<E: Env> {
    /// The rank of its engine.
    pub rank: u32,
    /// How its vpools keep their heaps.
    pub media: MediaKind,
    /// Memory that its vpools share.
    pub memory_bytes: u64,
    /// Limits on the files that mounts hold open.
    pub open_files: OpenFileLimits,
    /// `None`: nothing is scrubbed.
    pub scrub: Option<ScrubConfig>,
    /// Sends a question to the control plane.
    pub ask: Ask,
    /// The other engines; `None` on a lone engine.
    pub engines: Option<Rc<Engines<E>>>,
}

/// The type of [`start`].
pub type StartHost<E> = fn(&Endpoint<E>, HostSetup<E>) -> Result<(), Refusal>;

/// Starts the host of an xstream, its module of object I/O and its background work. [`Host::of`] finds it afterwards.
pub fn start<E: Env>(endpoint: &Endpoint<E>, setup: HostSetup<E>) -> Result<(), Refusal> {
    let HostSetup { rank, media, memory_bytes, open_files, scrub, ask, engines } = setup;
    let env = endpoint.env();
    let host = Host::start(env, rank, media, memory_bytes, open_files, scrub, ask)?;
    if let Some(engines) = engines {
        host.set_links(engines);
    }
    endpoint.register(Rc::new(Router::new(&host)));
    start_background(env, host.target(), scrub, std::future::pending);
    Ok(())
}

/// The orders that a host carries out. [`Host::orders`] gives it.
pub trait Orders {
    /// An order of the services of a lone engine, or of the engine itself.
    fn order(self: Rc<Self>, order: Order) -> Work<Result<Answer, Refusal>>;

    /// An order of a leader. Refused if a later leader has given one.
    fn leader_order(self: Rc<Self>, number: OrderNumber, order: Order) -> Work<Result<Answer, Refusal>>;

    /// An order of another vpool, for the primary of `vpool`. Without one it is for a pool that has no table.
    fn peer_order(self: Rc<Self>, vpool: Option<VpoolName>, order: Order) -> Work<Result<Answer, Refusal>>;

    /// Closes all vpools, so that the next start has nothing to replay.
    fn stop(self: Rc<Self>) -> Work<Result<(), Refusal>>;
}

impl<E: Env> Orders for Host<E> {
    fn order(self: Rc<Self>, order: Order) -> Work<Result<Answer, Refusal>> {
        Box::pin(async move { self.obey(order).await })
    }

    fn leader_order(self: Rc<Self>, number: OrderNumber, order: Order) -> Work<Result<Answer, Refusal>> {
        Box::pin(async move { self.obey_leader(number, order).await })
    }

    fn peer_order(self: Rc<Self>, vpool: Option<VpoolName>, order: Order) -> Work<Result<Answer, Refusal>> {
        Box::pin(async move {
            match vpool {
                Some(vpool) => self.obey_hosted_peer(vpool, order).await,
                None => self.target().obey_peer(order).await,
            }
        })
    }

    fn stop(self: Rc<Self>) -> Work<Result<(), Refusal>> {
        Box::pin(async move { self.close().await })
    }
}
