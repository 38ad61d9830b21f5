//! The requests of a [`Reporter`](crate::client::Reporter).

use std::time::Duration;

use daos_xstream::{
    Clock, Env,
    rpc::{Call, Opcode},
};

use super::{ObjectIo, procedure};
use crate::rpc::{
    clients::Selector,
    control::{decode, encode},
    module,
    top::Report,
};

const ATTEMPT: Duration = Duration::from_secs(2);

impl<E: Env> ObjectIo<E> {
    /// A target that has the handle: the busiest of those with a connection, or else of all.
    pub(in crate::client) fn target_in_use(&self) -> Option<u32> {
        self.shared.ways.busiest()
    }

    /// One attempt. Returns the blocks that some of the callers match.
    pub(in crate::client) async fn report(&self, ordinal: u32, report: &Report) -> Option<Vec<Selector>> {
        let (hold, rank, target) = self.target(ordinal, self.env().clock().now() + ATTEMPT).await.ok()?;
        let (opcode, handle) = (Opcode::new(module::OBJECT, procedure::REPORT), self.container.handle());
        let call = Call { opcode, rank, target, handle, timeout: ATTEMPT, ..Call::default() };
        let reply = self.container.caller().endpoint().call(hold.peer(), &call, &[&encode(report)]).await;
        if reply.is_err() {
            self.shared.ways.demote(ordinal as usize);
        }
        decode(reply.ok()?.body()).ok()
    }
}
