//! An engine follows the leader's list of [blocks](crate::pool_service::blocks). Each grant names its version.

use std::cell::Cell;

use daos_dsm::rpc::{
    clients::{Selector, version_of},
    target::{Advice, Order, Question},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status, sync::Notify};

use crate::{pool_service::Reach, system::several::Links};

/// The version of the last grant, and that which the targets have.
#[derive(Default)]
pub struct BlockFollower {
    granted: Cell<Option<u64>>,
    told: Cell<Option<u64>>,
    differs: Notify,
}

impl BlockFollower {
    /// Takes the version of a grant. So a failure is followed by another attempt.
    pub fn hear(&self, version: Option<u64>) {
        self.granted.set(version);
        if version != self.told.get() {
            self.differs.notify_one();
        }
    }
}

impl<E: Env> Links<E> {
    /// Tells this engine's targets each new list, for ever.
    pub async fn follow_blocks(&self) {
        let own = Reach::new(&self.env, self.rank, None).own();
        loop {
            self.blocks.differs.notified().await;
            if self.blocks.granted.get() != self.blocks.told.get()
                && let Ok(selectors) = self.fetch_blocks().await
                && own.tell(Order::Blocks(selectors.clone())).await.is_ok()
            {
                self.blocks.told.set(version_of(&selectors));
            }
        }
    }

    async fn fetch_blocks(&self) -> Result<Vec<Selector>, Refusal> {
        let mut all = Vec::new();
        while let Advice::Blocks { version, selectors, more } =
            self.ask(Question::Blocks(all.len() as u32)).await?
        {
            all.extend(selectors);
            match more {
                true => {}
                false if version == version_of(&all) => return Ok(all),
                false => break,
            }
        }
        Err(Refusal::new(Status::TRY_AGAIN, "the blocks have changed between two pages"))
    }
}
