//! The clients and objects that load one xstream, and the blocks that stop a client.
//!
//! ```text
//! meters.rs   the work of each handle
//! samples.rs  the busiest objects and keys
//! reports.rs  what mounts and gateways say of their callers
//! ```

use daos_dsm::{
    rpc::{
        clients::{ClientName, blocked},
        control::{decode, encode, page},
        top::Report,
    },
    sketch::PLACES,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Clock, Env,
    rpc::{Responder, Status},
};

use crate::{Handle, object::ObjectService};

mod meters;
mod reports;
mod samples;

pub(crate) use meters::{Meter, Meters};

impl Meter {
    /// Refuses the handle of a blocked client. The leader is about to close it.
    pub fn check_unblocked(&self) -> Result<(), Refusal> {
        self.block
            .borrow()
            .as_ref()
            .map_or(Ok(()), |block| Err(Refusal::new(Status::BAD_HANDLE, blocked(block))))
    }
}

impl<E: Env> ObjectService<E> {
    /// Counts a request that has just arrived, unless its client is blocked.
    #[inline]
    pub(crate) fn count(&self, handle: &Handle<E>, procedure: u8, body: &[u8]) -> Result<(), Box<Refusal>> {
        if self.target.shared.meters.is_alert.get() {
            self.look_closer(handle, procedure, body)?;
        }
        handle.meter.count_call();
        Ok(())
    }

    #[cold]
    fn look_closer(&self, handle: &Handle<E>, procedure: u8, body: &[u8]) -> Result<(), Box<Refusal>> {
        let meters = &self.target.shared.meters;
        handle.meter.check_unblocked()?;
        if meters.is_watched(self.env.clock().recent()) {
            meters.samples.see(self.env.rng(), handle.meter.place, procedure, body);
        } else if meters.blocks.borrow().is_empty() {
            meters.is_alert.set(false);
        }
        Ok(())
    }

    /// Keeps a client's report, and tells it the blocks that its callers match.
    #[cold]
    pub(crate) fn take_report(&self, handle: &Handle<E>, body: &[u8], responder: Responder<E>) {
        let Some(report) = decode(body).ok().filter(|report: &Report| report.callers.len() <= PLACES) else {
            return responder.fail(Status::INVALID, "this is no report, or it has over 64 callers");
        };
        let (meters, client) = (&self.target.shared.meters, handle.meter.client.borrow());
        let (blocks, host) = (meters.blocks.borrow(), client.as_ref().and_then(ClientName::host));
        let matched = blocks
            .iter()
            .map(|block| &**block)
            .filter(|block| report.callers.iter().any(|(caller, _)| block.selects_caller(caller, host)));
        let reply = encode(&page(matched, responder.body_bytes_max()).0);
        if let Some(uid) = handle.meter.uid {
            meters.reports.keep(handle.uuid, (uid, host), handle.meter.place, report, self.env.clock().now());
        }
        responder.reply(&[&reply]);
    }
}
