//! Users who come over the network with keys, and whose keys are revoked.
//!
//! # Invariants
//!
//! * A revocation is told when every engine that serves knows it. One that was cut off hears of it before it serves again.
//! * The times of revocations grow, so an engine names the newest that it knows, and hears of those that came later.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use daos_xstream::{Clock, Env, rpc::Status};

use super::System;
use crate::{
    access::Revocation,
    rdb::group::Session,
    refusal::Refusal,
    rpc::{
        control::page,
        engine::REVOCATIONS_AT_ONCE,
        users::{UserAdd, UserEntry, UserList, UserRevoke, Users},
    },
};

/// Times of day of different engines differ by less. A key may have been given by one that is ahead.
const CLOCKS_DIFFER_US: u64 = 60_000_000;
/// How often it is looked whether all engines know of a revocation.
const LOOK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

impl<E: Env> System<E> {
    fn keys_of(&self) -> Result<&Session<E>, Refusal> {
        self.session.as_ref().ok_or_else(|| {
            let text = "this engine is alone, and keeps no list of keys; with mgmt_svc_replicas in its server file it does";
            Refusal::new(Status::INVALID, text)
        })
    }

    /// Notes that a user is given a key.
    pub async fn user_add(&self, request: &UserAdd, number: u64) -> Result<(), Refusal> {
        let Some(session) = &self.session else { return Ok(()) };
        let known = self.register.users()?.remove(&request.uid).unwrap_or_default();
        let given = self.env.clock().wall().0 / 1_000_000_000;
        let user = UserEntry { uid: request.uid, given, expires: request.expires, ..known };
        self.change_system_once(number, || self.register.note_user(&user))?;
        session.settled().await
    }

    /// The users who were given keys.
    pub fn users(&self, request: &UserList, bytes_max: usize) -> Result<Users, Refusal> {
        self.keys_of()?;
        let users = self.register.users()?;
        let after = request.after.map_or(Unbounded, Excluded);
        let (users, more) = page(users.range((after, Unbounded)).map(|(_, user)| *user), bytes_max);
        Ok(Users { users, more })
    }

    /// Has no engine let a user in any more with the keys that he has. Returns when that is so.
    pub async fn user_revoke(&self, request: &UserRevoke, number: u64) -> Result<(), Refusal> {
        let session = self.keys_of()?;
        let until_us = match self.system_outcome(number)? {
            // Keys that the user has got since then stay good.
            Some(until_us) => until_us,
            None => self.note_revocation(request)?,
        };
        self.log_system_request(number, until_us)?;
        session.settled().await?;
        self.learn_revocations(&BTreeMap::from([(until_us, request.uid)]));
        let clock = self.env.clock();
        let ranks = self.register.engines()?;
        // An engine that does not answer serves nobody when its lease has ended.
        let knows = |rank: &u32| match self.engines.borrow().get(rank) {
            _ if *rank == self.config.rank => true,
            Some(member) => member.revoked_us >= until_us,
            None => self.reach.is_out(*rank),
        };
        while !session.is_over() && !ranks.keys().all(knows) {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        session.settled().await
    }

    /// Revokes the keys of a user. Returns the time of the revocation. The session settles it.
    fn note_revocation(&self, request: &UserRevoke) -> Result<u64, Refusal> {
        let mut users = self.register.users()?;
        let wall_us = self.env.clock().wall().0 / 1000;
        // Also later than those that a former leader has told to some, and that were never agreed on.
        let told = self.engines.borrow().values().map(|member| member.revoked_us).max().unwrap_or(0);
        let known = self.chronicle.borrow().revocations.last_key_value().map_or(0, |(until_us, _)| *until_us);
        let newest = told.max(known);
        let until_us = (wall_us + CLOCKS_DIFFER_US).max(newest + 1);
        let known = users.remove(&request.uid).unwrap_or_default();
        let (revoked, revoked_until_us) = (wall_us / 1_000_000, until_us);
        self.register.note_user(&UserEntry { uid: request.uid, revoked, revoked_until_us, ..known })?;
        {
            let revocations = &mut self.chronicle.borrow_mut().revocations;
            revocations.retain(|_, uid| *uid != request.uid);
            revocations.insert(until_us, request.uid);
        }
        Ok(until_us)
    }

    /// Who leads lets nobody in either.
    pub fn learn_revocations(&self, revocations: &BTreeMap<u64, u32>) {
        if let Some(system) = &self.config.system {
            let all = revocations.iter().map(|(until_us, uid)| Revocation { uid: *uid, until_us: *until_us });
            system.revocations.learn(&all.collect::<Vec<_>>());
        }
    }

    /// The first revocations that an engine does not know.
    pub fn revocations_after(&self, known_us: u64) -> Vec<Revocation> {
        let chronicle = self.chronicle.borrow();
        let new = chronicle.revocations.range((Excluded(known_us), Unbounded)).take(REVOCATIONS_AT_ONCE);
        new.map(|(until_us, uid)| Revocation { uid: *uid, until_us: *until_us }).collect()
    }
}
