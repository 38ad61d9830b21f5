//! What the parity tier asks of the leader. The control plane offers it on each xstream of an engine in a system.

use std::{collections::BTreeSet, rc::Rc};

use daos_dsm::rpc::cells::{Holders, HoldersAsked, Weaknesses};
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::{refusal::Refusal, replication::mirroring::Work};

/// The leader, on this engine or another. For the first xstream of an engine that serves.
pub trait Leader {
    /// One page of the engines that hold cells.
    fn holders(&self, asked: HoldersAsked) -> Work<Result<Holders, Refusal>>;

    /// The pools whose repair is paused. `None`: the leader is too old to know.
    fn paused_pools(&self) -> Work<Result<Option<BTreeSet<Uuid>>, Refusal>>;

    /// Reports encoded data that lacks cells. A leader that is too old is not told.
    fn report_weaknesses(&self, report: Weaknesses) -> Work<Result<(), Refusal>>;
}

struct Offered(Rc<dyn Leader>);

/// Leaves the way to the leader in the locals of this xstream.
pub fn offer<E: Env>(env: &E, leader: Rc<dyn Leader>) {
    env.locals().insert(Rc::new(Offered(leader)));
}

/// The way to the leader. [`Status::TRY_AGAIN`] until the control plane has started.
pub fn leader<E: Env>(env: &E) -> Result<Rc<dyn Leader>, Refusal> {
    Ok(env.locals().get::<Offered>().ok_or(Status::TRY_AGAIN)?.0.clone())
}
