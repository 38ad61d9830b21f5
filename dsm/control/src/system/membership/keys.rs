//! Users and nodes that come over the network with keys, and whose keys are revoked.
//!
//! # Invariants
//!
//! * A revocation is told when every engine that serves knows it. One that was cut off hears of it before it serves again.
//! * The times of revocations grow, so an engine names the newest that it knows, and hears of those that came later.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    rc::Rc,
};

use daos_dsm::{
    access::{NODE_SUBJECTS, Revocation},
    rpc::{
        control::page,
        engine::REVOCATIONS_AT_ONCE,
        node_keys::{NODE_NAME_BYTES_MAX, NodeAdd, NodeEntry, NodeRevoke, is_node_name},
        users::{UserAdd, UserEntry, UserList, UserRevoke, Users},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::group::Session;
use daos_xstream::{Clock, Env, rpc::Status};

use super::roster::Roster;
use crate::{clock_canaries::LOW_REVOCATION, pool_service::PoolService, system::register::Register};

/// Times of day of different engines differ by less. A key may have been given by one that is ahead.
const CLOCKS_DIFFER_US: u64 = 60_000_000;
/// How often it is looked whether all engines know of a revocation.
const LOOK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

/// Nodes that can be given keys. Several can share one.
const NODES_MAX: usize = 16_384;

/// The keys of users and nodes.
pub struct Keys<E: Env> {
    service: Rc<PoolService<E>>,
    register: Rc<Register<E>>,
    roster: Rc<Roster<E>>,
    /// Users and subjects of nodes whose keys are revoked, by the time until when.
    revocations: RefCell<BTreeMap<u64, u32>>,
}

impl<E: Env> Keys<E> {
    pub fn new(service: &Rc<PoolService<E>>, register: &Rc<Register<E>>, roster: &Rc<Roster<E>>) -> Rc<Self> {
        Rc::new(Self {
            service: service.clone(),
            register: register.clone(),
            roster: roster.clone(),
            revocations: RefCell::default(),
        })
    }

    /// Loads the revocations, for a new leader.
    pub fn load_revocations(&self) -> Result<(), Refusal> {
        let nodes = self.register.nodes()?.into_values().map(|node| node.keys);
        let users =
            self.register.users()?.into_values().chain(nodes).filter(|user| user.revoked_until_us > 0);
        let revocations = users.map(|user| (user.revoked_until_us, user.uid)).collect();
        self.learn_revocations(&revocations);
        self.revocations.replace(revocations);
        Ok(())
    }

    fn keys_of(&self) -> Result<&Session<E>, Refusal> {
        self.service.leadership.session.as_ref().ok_or_else(|| {
            let text = "this engine is alone, and keeps no list of keys; with mgmt_svc_replicas in its server file it does";
            Refusal::new(Status::INVALID, text)
        })
    }

    /// Notes that a user is given a key.
    pub async fn user_add(&self, request: &UserAdd, number: u64) -> Result<(), Refusal> {
        let Some(session) = &self.service.leadership.session else { return Ok(()) };
        let known = self.register.users()?.remove(&request.uid).unwrap_or_default();
        let user = self.given(UserEntry { uid: request.uid, expires: request.expires, ..known });
        self.service.admission.change_system_once(number, || self.register.note_user(&user))?;
        session.settled().await
    }

    /// The same entry with a key that is given now.
    fn given(&self, known: UserEntry) -> UserEntry {
        let now = self.service.env.clock().wall().0 / 1_000_000_000;
        // Lists tell by the order of both times whether a user has a key.
        let given = if now <= known.revoked { known.revoked + 1 } else { now };
        UserEntry { given, ..known }
    }

    /// Notes that a node is given a key. Returns its subject.
    pub async fn node_add(&self, request: NodeAdd, number: u64) -> Result<u32, Refusal> {
        let NodeAdd { name, limits, expires, .. } = request;
        let invalid = |text: &str| Err(Refusal::new(Status::INVALID, text));
        if !is_node_name(&name) {
            return invalid(&format!(
                "a node's name has 1 to {NODE_NAME_BYTES_MAX} letters, digits and any of -_."
            ));
        }
        let Some(session) = &self.service.leadership.session else {
            return match expires {
                0 => invalid("this engine is alone, and cannot revoke a key; let it expire with --days"),
                _ => Ok(NODE_SUBJECTS.start),
            };
        };
        let nodes = self.register.nodes()?;
        let known = match nodes.values().find(|node| node.name == name) {
            Some(node) => node.keys,
            None if nodes.len() >= NODES_MAX => {
                return invalid(&format!("{NODES_MAX} nodes have had keys; let further ones share a name"));
            }
            None => UserEntry { uid: NODE_SUBJECTS.start + 1 + nodes.len() as u32, ..UserEntry::default() },
        };
        let node = NodeEntry { name, limits, keys: self.given(UserEntry { expires, ..known }) };
        self.service.admission.change_system_once(number, || self.register.note_node(&node))?;
        session.settled().await.map(|()| known.uid)
    }

    /// The nodes that were given keys, behind the subject `after`, and whether there are more.
    pub fn nodes(&self, after: Option<u64>, bytes_max: usize) -> Result<(Vec<NodeEntry>, bool), Refusal> {
        self.keys_of()?;
        let nodes = self.register.nodes()?.into_values();
        Ok(page(nodes.filter(|node| Some(node.keys.uid.into()) > after), bytes_max))
    }

    /// Has no engine admit what a node's keys vouch for. Returns when that is so.
    pub async fn node_revoke(&self, request: &NodeRevoke, number: u64) -> Result<(), Refusal> {
        self.keys_of()?;
        let Some(node) = self.register.nodes()?.into_values().find(|node| node.name == request.name) else {
            return Err(Refusal::new(
                Status::NOT_FOUND,
                "no node of that name was given a key; dmg node list shows them",
            ));
        };
        self.revoke(node.keys, number, |keys| self.register.note_node(&NodeEntry { keys, ..node.clone() }))
            .await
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
        if NODE_SUBJECTS.contains(&request.uid) {
            return Err(Refusal::new(Status::INVALID, "that ID stands for a node; use dmg node revoke"));
        }
        let known = self.register.users()?.remove(&request.uid).unwrap_or_default();
        let note = |user| {
            self.service.s3.remove_keys(request.uid, None)?;
            self.register.note_user(&user)
        };
        self.revoke(UserEntry { uid: request.uid, ..known }, number, note).await
    }

    /// Revokes the keys of `holder`, whose new entry `note` stores.
    async fn revoke(
        &self,
        holder: UserEntry,
        number: u64,
        note: impl FnOnce(UserEntry) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let session = self.keys_of()?;
        let until_us = match self.service.admission.system_outcome(number)? {
            // Keys that the user has got since then stay good.
            Some(until_us) => until_us,
            None => self.note_revocation(holder, note)?,
        };
        self.service.admission.log_system_request(number, until_us)?;
        session.settled().await?;
        self.learn_revocations(&BTreeMap::from([(until_us, holder.uid)]));
        let clock = self.service.env.clock();
        let ranks = self.register.engines()?;
        // An engine that does not answer serves nobody when its lease has ended.
        let knows = |rank: &u32| match self.roster.engines.borrow().get(rank) {
            _ if *rank == self.service.leadership.config.rank => true,
            Some(member) => member.revoked_us >= until_us,
            None => self.service.reach.is_out(*rank),
        };
        while !session.is_over() && !ranks.keys().all(knows) {
            clock.sleep_until(clock.now() + LOOK_INTERVAL).await;
        }
        session.settled().await
    }

    /// Returns the time of the revocation. The session settles it.
    fn note_revocation(
        &self,
        known: UserEntry,
        note: impl FnOnce(UserEntry) -> Result<(), Refusal>,
    ) -> Result<u64, Refusal> {
        let wall_us = self.service.env.clock().wall().0 / 1000;
        // Also later than those that a former leader has told to some, and that were never agreed on.
        let told = self.roster.engines.borrow().values().map(|member| member.revoked_us).max().unwrap_or(0);
        let newest =
            told.max(self.revocations.borrow().last_key_value().map_or(0, |(until_us, _)| *until_us));
        // The serial number of a key is a time, perhaps of before a jump.
        let before_jumps_ms = self
            .service
            .time
            .clock_log
            .borrow()
            .jumps()
            .map(|(entry, by_ms)| entry.time_ms().saturating_add_signed(-by_ms))
            .max();
        let latest_ms =
            self.service.time.epoch_ms().max(known.given * 1000).max(before_jumps_ms.unwrap_or(0));
        let reach_us = match self.service.env.has_defect(LOW_REVOCATION) {
            true => wall_us,
            false => wall_us.max(latest_ms * 1000) + CLOCKS_DIFFER_US,
        };
        let until_us = reach_us.max(newest + 1);
        let (revoked, revoked_until_us) = (known.given.max(wall_us / 1_000_000), until_us);
        note(UserEntry { revoked, revoked_until_us, ..known })?;
        {
            let revocations = &mut self.revocations.borrow_mut();
            debug_assert!(
                revocations.keys().all(|earlier| *earlier < until_us),
                "the times of revocations grow"
            );
            revocations.retain(|_, uid| *uid != known.uid);
            revocations.insert(until_us, known.uid);
        }
        Ok(until_us)
    }

    /// Who leads lets nobody in either.
    pub fn learn_revocations(&self, revocations: &BTreeMap<u64, u32>) {
        if let Some(system) = &self.service.leadership.config.system {
            let all = revocations.iter().map(|(until_us, uid)| Revocation { uid: *uid, until_us: *until_us });
            system.revocations.learn(&all.collect::<Vec<_>>());
        }
    }

    /// The first revocations that an engine does not know.
    pub fn revocations_after(&self, known_us: u64) -> Vec<Revocation> {
        let revocations = self.revocations.borrow();
        let new = revocations.range((Excluded(known_us), Unbounded)).take(REVOCATIONS_AT_ONCE);
        new.map(|(until_us, uid)| Revocation { uid: *uid, until_us: *until_us }).collect()
    }
}
