//! Management procedures about clients: their list, and their blocks.

use std::time::Duration;

use daos_dsm::rpc::{
    clients::{Block, ClientEvict, ClientUnblock, FEATURE_LEVEL},
    control::page,
    management,
    members::EventsRequest,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Clock, Env, rpc::Status};

use crate::{
    pool_service::{Ask, answer, blocks::LOOK_INTERVAL},
    system::System,
};

/// How long a request waits for the closes of a block.
const WAIT_MAX: Duration = Duration::from_secs(3);

impl<E: Env> System<E> {
    /// The reply, or `None` for a procedure of another group.
    pub(super) async fn manage_clients(&self, ask: &Ask<E>) -> Result<Option<Vec<u8>>, Refusal> {
        let reply = match ask.procedure {
            management::CLIENTS => answer(&self.service.clients.list(ask)?),
            management::CLIENT_EVICT => answer(&self.evict_clients(ask).await?),
            management::CLIENT_UNBLOCK => answer(&self.unblock_clients(ask).await?),
            management::CLIENT_BLOCKS => {
                let request: EventsRequest = ask.body()?;
                self.administrator(ask, request.identity)?;
                let rest = self.service.blocks.list().into_iter().skip(request.after.unwrap_or(0) as usize);
                answer(&page(rest, ask.responder.body_bytes_max()))
            }
            _ => return Ok(None),
        };
        reply.map(Some)
    }

    /// Returns when targets are being told to refuse the clients, with the number of connections that are still to be closed.
    async fn evict_clients(&self, ask: &Ask<E>) -> Result<u64, Refusal> {
        let ClientEvict { identity, selector, seconds, is_immediate } = ask.body()?;
        let (uid, service) = (self.administrator(ask, identity)?.uid, &self.service);
        if !service.leadership.has_feature_level(FEATURE_LEVEL)? {
            let text = "not all engines are upgraded yet, so they cannot keep a client out; until then there is dmg pool evict";
            return Err(Refusal::new(Status::NOT_PERMITTED, text));
        }
        service.admission.change_system_once(ask.request(), || {
            let until_ms = service.env.clock().wall().0 / 1_000_000 + u64::from(seconds) * 1000;
            service.blocks.add(Block { selector: selector.clone(), until_ms, is_immediate })?;
            let text = format!("user {uid} has evicted {selector}, and blocked it for {seconds} s");
            self.roster.chronicle.notify(service.leadership.config.rank, "ClientsBlocked", &text);
            Ok(())
        })?;
        service.blocks.settled().await?;
        service.handles.close_blocked();
        self.wait_until(|| {
            service.blocks.connections(&selector) == 0 && !service.blocks.is_recalling(&selector)
        })
        .await;
        match service.blocks.is_recalling(&selector) {
            true => Err(Refusal::new(
                Status::TRY_AGAIN,
                "the block is stored, and a mount is still storing its files",
            )),
            false => Ok(service.blocks.connections(&selector)),
        }
    }

    async fn unblock_clients(&self, ask: &Ask<E>) -> Result<(), Refusal> {
        let ClientUnblock { identity, selector } = ask.body()?;
        let (uid, service) = (self.administrator(ask, identity)?.uid, &self.service);
        let before = service.blocks.list().into_iter().find(|block| block.selector == selector);
        if before.is_some_and(|block| block.until_ms > 0) {
            let text = format!("user {uid} has ended the block of {selector}");
            self.roster.chronicle.notify(service.leadership.config.rank, "ClientsUnblocked", &text);
        }
        let mut has_ended = service.blocks.end(&selector)?;
        if !has_ended {
            // The block ends by itself now. A later one of the same clients must stay.
            let is_over = |block: &Block| block.selector == selector && block.until_ms == 0;
            has_ended = self.wait_until(|| !service.blocks.list().iter().any(is_over)).await;
        }
        service.blocks.settled().await?;
        match has_ended {
            true => Ok(()),
            false => {
                Err(Refusal::new(Status::TRY_AGAIN, "the block ends when the last of its handles is closed"))
            }
        }
    }

    /// False: it has not come true within [`WAIT_MAX`].
    async fn wait_until(&self, is_true: impl Fn() -> bool) -> bool {
        let clock = self.service.env.clock();
        let end = clock.now() + WAIT_MAX;
        while !is_true() {
            if clock.now() >= end {
                return false;
            }
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        true
    }
}
