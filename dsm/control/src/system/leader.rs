//! The [`Leader`] that the control plane offers to the parity tier.

use std::collections::BTreeSet;

use daos_dsm::rpc::cells::{Holders, HoldersAsked, Weaknesses};
use daos_dsm_base::{leader::Leader, refusal::Refusal, replication::mirroring::Work};
use daos_xstream::Env;
use uuid::Uuid;

use super::{
    membership::ask_for_paused_pools,
    space::{ask_for_holders, report_weaknesses},
};

pub(super) struct LeaderOf<E>(pub E);

impl<E: Env> Leader for LeaderOf<E> {
    fn holders(&self, asked: HoldersAsked) -> Work<Result<Holders, Refusal>> {
        let env = self.0.clone();
        Box::pin(async move { ask_for_holders(&env, &asked).await })
    }

    fn paused_pools(&self) -> Work<Result<Option<BTreeSet<Uuid>>, Refusal>> {
        let env = self.0.clone();
        Box::pin(async move { ask_for_paused_pools(&env).await })
    }

    fn report_weaknesses(&self, report: Weaknesses) -> Work<Result<(), Refusal>> {
        let env = self.0.clone();
        Box::pin(async move { report_weaknesses(&env, report).await })
    }
}
