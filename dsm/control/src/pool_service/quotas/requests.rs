//! Requests about hard quotas: changes of limits and of owners, and reports.
//!
//! # Invariants
//!
//! * Allowances are recalled before a change is stored. So no target keeps an old one, wherever the leader fails.
//! * Credits are recalled before that. Their holders need loans to store what they have gathered.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use daos_dsm::{
    access::{Capabilities, Identity},
    rpc::{
        control::{Name, page},
        quotas::{
            QuotaAmount, QuotaLimit, QuotaList, QuotaPage, QuotaSet, QuotaSubject, QuotaUse, SubjectName,
        },
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::show_size;
use daos_xstream::{Clock, Env, rpc::Status, sync::Share};
use uuid::Uuid;

use super::{
    Quotas,
    ledger::{Debt, Ledger, QuotaRecord},
    loans::{Weighing, weigh},
};
use crate::pool_service::{
    Ask,
    command::Command,
    credits::Drained,
    state::{PoolState, no_container},
};

/// Subjects that are counted for one page of a report.
const SUBJECTS_AT_ONCE: usize = 64;
/// How long the count of a container serves the mounts of others.
const REPORT_KEPT: Duration = Duration::from_secs(1);

/// While this is kept, some containers have no allowance and get none.
pub struct Recalled<'a, E: Env> {
    pool: &'a PoolState<E>,
    _gate: Share,
    _drained: Option<Drained>,
}

impl<E: Env> Drop for Recalled<'_, E> {
    fn drop(&mut self) {
        self.pool.tables.borrow_mut().ledger.is_changing = false;
    }
}

/// Recalls the allowances of a subject's containers, and those of handles that are opened meanwhile.
/// Unless the subject's space stays as it is, its credits are `drained`.
async fn recall<E: Env>(
    pool: &PoolState<E>,
    subject: QuotaSubject,
    drained: Option<Drained>,
) -> Result<Recalled<'_, E>, Refusal> {
    let recalled = Recalled { pool, _gate: pool.locks.stop_loans().await, _drained: drained };
    let members = {
        let mut tables = pool.tables.borrow_mut();
        assert!(!tables.ledger.is_changing, "limits and owners change one at a time");
        tables.ledger.is_changing = true;
        let members = tables.members(subject);
        members.iter().for_each(|member| tables.containers[member].sharing.forget_room());
        members
    };
    weigh(pool, &members, Weighing::Recall).await?;
    Ok(recalled)
}

impl<E: Env> Quotas<E> {
    /// Changes limits, for a caller that was verified to be an administrator.
    pub async fn set(&self, ask: &Ask<E>, request: &QuotaSet) -> Result<QuotaUse, Refusal> {
        let (pool, change) = (self.pools.named(&request.pool)?, request.change);
        self.pools.unless_busy(pool.uuid)?;
        let container = |name: &Name| {
            pool.tables
                .borrow()
                .container_named(name)
                .map(QuotaSubject::Container)
                .ok_or_else(|| no_container(name))
        };
        let subject = match &request.subject {
            SubjectName::Container(name) => container(name)?,
            SubjectName::Subject(QuotaSubject::Container(uuid)) => container(&Name::Uuid(*uuid))?,
            SubjectName::Subject(subject) => *subject,
        };
        let is_user = matches!(subject, QuotaSubject::User(_) | QuotaSubject::DefaultUser);
        if !is_user && change.containers.or(change.handles).is_some() {
            return Err(Refusal::new(Status::INVALID, "only users have limits of containers and handles"));
        }
        if self.admission.system_outcome(ask.request())?.is_none() {
            let drained = match change.bytes {
                Some(_) => Some(self.recalls.drain(&pool, subject).await?),
                None => None,
            };
            if let Some(bytes) = change.bytes.filter(|_| !change.force) {
                self.unless_exceeded(&pool, subject, bytes).await?;
            }
            let _recalled = recall(&pool, subject, drained).await?;
            self.admission.admit(ask)?;
            self.admission.change_system_once(ask.request(), || {
                let before = pool.tables.borrow().ledger.record(subject);
                let record = QuotaRecord {
                    bytes: change.bytes.unwrap_or(before.bytes),
                    containers: change.containers.unwrap_or(before.containers),
                    handles: change.handles.unwrap_or(before.handles),
                };
                self.commands.apply_once(ask, &pool, ask.request(), &Command::Quota { subject, record })
            })?;
        }
        Ok(self.report(&pool, &[subject]).await?.remove(0))
    }

    /// Refuses a lower limit that somebody has passed already. It may be a typing error, and the next write would cost all history.
    async fn unless_exceeded(
        &self,
        pool: &PoolState<E>,
        subject: QuotaSubject,
        bytes: QuotaLimit,
    ) -> Result<(), Refusal> {
        let (limit, bound) = {
            let ledger = &pool.tables.borrow().ledger;
            let limit = match bytes {
                QuotaLimit::AtMost(limit) => Some(limit),
                QuotaLimit::Unlimited => None,
                QuotaLimit::Inherited => {
                    Ledger::default_of(subject).and_then(|default| ledger.bytes(default).limit)
                }
            };
            let is_lower = |limit: &u64| ledger.bytes(subject).limit.is_none_or(|before| *limit < before);
            let Some(limit) = limit.filter(is_lower) else { return Ok(()) };
            let follows = |owner: &QuotaSubject| {
                Ledger::default_of(*owner) == Some(subject) && ledger.bytes(*owner).is_inherited
            };
            (limit, ledger.owners().filter(follows).chain([subject]).collect::<Vec<_>>())
        };
        for found in self.report(pool, &bound).await? {
            // History counts, since it would be lost. Besides, its own count can be out of date.
            let used = found.bytes.used;
            if used > limit {
                let text = format!(
                    "{} holds {} with history, more than a quota of {}; --force sets it anyway, and the next write there drops all history",
                    found.subject,
                    show_size(used),
                    show_size(limit)
                );
                return Err(Refusal::new(Status::INVALID, text));
            }
        }
        Ok(())
    }

    /// Checks that a container may get another owner, and prepares its quotas. The caller changes the owner before it drops the result.
    /// `asking` is a container handle, or `None` for an administrator.
    pub async fn prepare_owner<'a>(
        &self,
        pool: &'a PoolState<E>,
        (container, asking): (Uuid, Option<Uuid>),
        (uid, gid): (Option<u32>, Option<u32>),
    ) -> Result<Option<Recalled<'a, E>>, Refusal> {
        // The subjects that lose the container, each with the one that gets it.
        let moves = || {
            let before = pool.tables.borrow_mut().container(container)?.record.ownership.owner;
            let after = Identity { uid: uid.unwrap_or(before.uid), gid: gid.unwrap_or(before.gid) };
            let users = [before.uid, after.uid].map(QuotaSubject::User);
            let groups = [before.gid, after.gid].map(QuotaSubject::Group);
            Ok::<Vec<_>, Refusal>([users, groups].into_iter().filter(|[from, to]| from != to).collect())
        };
        {
            let (moves, tables) = (moves()?, pool.tables.borrow());
            let user = asking
                .map(|handle| tables.container_ownership(handle, Capabilities::SET_OWNER))
                .transpose()?;
            let is_ordinary =
                user.is_some_and(|(_, user)| !self.leadership.is_administrator(user.identity.uid));
            let is_gift = moves.iter().any(|[from, _]| matches!(from, QuotaSubject::User(_)));
            // Otherwise gifts would get round the limit of containers that holds without a setting.
            if is_ordinary
                && is_gift
                && tables.containers.len() as u64 > self.leadership.config.limits.user_containers
            {
                let text = "the pool has so many containers that only an administrator can change an owner: dmg container set-owner";
                return Err(Refusal::new(Status::NOT_PERMITTED, text));
            }
            let Some(bound) = moves.as_flattened().iter().find(|subject| tables.ledger.binds(**subject))
            else {
                return match tables.ledger.is_changing {
                    true => Err(Refusal::new(Status::TRY_AGAIN, "a quota of the pool is being changed")),
                    false => Ok(None),
                };
            };
            if is_ordinary {
                let text = format!(
                    "{bound} has a quota in the pool, so only an administrator can change the owner: dmg container set-owner"
                );
                return Err(Refusal::new(Status::NOT_PERMITTED, text));
            }
        }
        let subject = QuotaSubject::Container(container);
        let recalled = recall(pool, subject, Some(self.recalls.drain(pool, subject).await?)).await?;
        let bytes = weigh(pool, &[container], Weighing::Report).await?[&container].bytes;
        if asking.is_some() {
            // An S3 gateway hands over each new bucket, so that must not be a way round a quota.
            let receivers: Vec<_> = moves()?.into_iter().map(|[_, to]| to).collect();
            for QuotaUse { subject, bytes: QuotaAmount { used, limit, .. }, history_bytes, .. } in
                self.report(pool, &receivers).await?
            {
                if let Some(limit) = limit.filter(|limit| used - history_bytes + bytes > *limit) {
                    let text = format!(
                        "the container does not fit into the quota of {} of {subject}; dmg container set-owner hands it over anyway",
                        show_size(limit)
                    );
                    return Err(Refusal::new(Status::NO_SPACE, text));
                }
            }
            return Ok(Some(recalled));
        }
        // The new owner may be far beyond the quota now, and must still be able to remove things.
        for [_, subject] in moves()? {
            let debt = pool.tables.borrow().ledger.debts.get(&subject).copied();
            if let Some(debt) = debt {
                self.note_debt(pool, subject, Debt { base: debt.base.saturating_add(bytes), ..debt })?;
            }
        }
        Ok(Some(recalled))
    }

    /// Lists all subjects, for a caller that was verified to be an administrator.
    pub async fn list(&self, ask: &Ask<E>, request: &QuotaList) -> Result<QuotaPage, Refusal> {
        let pool = self.pools.named(&request.pool)?;
        let subjects = {
            let ledger = &pool.tables.borrow().ledger;
            let defaults = [QuotaSubject::DefaultUser, QuotaSubject::DefaultGroup];
            ledger
                .owners()
                .chain(ledger.records.keys().copied())
                .chain(defaults)
                .chain(pool.budget_subjects())
                .collect()
        };
        self.report_page(ask, &pool, &subjects, request.after).await
    }

    /// Lists the user of a pool handle, and those of the user's groups and containers that have a quota.
    pub async fn own_quotas(&self, ask: &Ask<E>) -> Result<QuotaPage, Refusal> {
        let pool = self.pools.pool_of(ask.handle, &ask.responder)?;
        let subjects = {
            let tables = pool.tables.borrow();
            let user = tables.pool_handle(ask.handle, Capabilities::NONE)?.user();
            let own = QuotaSubject::User(user.identity.uid);
            let groups =
                user.groups.map_or(&[][..], |groups| groups.ids()).iter().chain([&user.identity.gid]);
            let groups = groups.map(|gid| QuotaSubject::Group(*gid));
            let limited = groups.filter(|group| tables.ledger.bytes(*group).limit.is_some());
            let of_containers = tables.members(own).into_iter().flat_map(|member| tables.quotas_of(member));
            of_containers.map(|(subject, _)| subject).chain(limited).chain([own]).collect()
        };
        self.report_page(ask, &pool, &subjects, ask.body()?).await
    }

    /// Lists the subjects that limit the container of a handle.
    pub async fn container_quotas(&self, ask: &Ask<E>) -> Result<Vec<QuotaUse>, Refusal> {
        let (pool, container) = self.pools.open_container(ask, Capabilities::GET_PROPERTIES)?;
        let subjects: Vec<_> =
            pool.tables.borrow().quotas_of(container).map(|(subject, _)| subject).collect();
        self.report_for(&pool, &subjects, Some(container)).await
    }

    async fn report_page(
        &self,
        ask: &Ask<E>,
        pool: &PoolState<E>,
        subjects: &BTreeSet<QuotaSubject>,
        after: Option<QuotaSubject>,
    ) -> Result<QuotaPage, Refusal> {
        let mut rest = subjects.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let some: Vec<_> = rest.by_ref().take(SUBJECTS_AT_ONCE).copied().collect();
        let (found, more) = page(self.report(pool, &some).await?, ask.responder.body_bytes_max());
        Ok((found, more || rest.next().is_some()))
    }

    /// Use and limits of each subject.
    async fn report(&self, pool: &PoolState<E>, subjects: &[QuotaSubject]) -> Result<Vec<QuotaUse>, Refusal> {
        self.report_for(pool, subjects, None).await
    }

    /// The same for the mounts of `container`, which ask all the time. The counts of other containers may be a little old then.
    async fn report_for(
        &self,
        pool: &PoolState<E>,
        subjects: &[QuotaSubject],
        container: Option<Uuid>,
    ) -> Result<Vec<QuotaUse>, Refusal> {
        let members = |subject: &QuotaSubject| match subject {
            QuotaSubject::DefaultUser | QuotaSubject::DefaultGroup => Vec::new(),
            _ => pool.tables.borrow().members(*subject),
        };
        let all: BTreeSet<Uuid> = subjects.iter().flat_map(members).collect();
        let now = self.env.clock().now();
        let recent = |uuid: &Uuid| {
            let (at, weight) = pool.tables.borrow().containers.get(uuid)?.sharing.reported.get()?;
            (container.is_some_and(|own| own != *uuid) && now.since(at) < REPORT_KEPT)
                .then_some((*uuid, weight))
        };
        let mut weights: BTreeMap<_, _> = all.iter().filter_map(recent).collect();
        if let Some(own) = container.filter(|own| all.contains(own)) {
            let sharing = pool.tables.borrow_mut().container(own)?.sharing.clone();
            let round = async { Ok(weigh(pool, &[own], Weighing::Report).await?[&own]) };
            let weight = sharing.weights.shared((&self.env, pool), Duration::ZERO, round).await?;
            sharing.reported.set(Some((now, weight)));
            weights.insert(own, weight);
        }
        let unknown: Vec<_> = all.into_iter().filter(|uuid| !weights.contains_key(uuid)).collect();
        for (uuid, weight) in weigh(pool, &unknown, Weighing::Report).await? {
            weights.insert(uuid, weight);
            if let Some(state) = pool.tables.borrow().containers.get(&uuid) {
                state.sharing.reported.set(Some((now, weight)));
            }
        }
        let line = |subject: &QuotaSubject| {
            let (tables, limits, members) =
                (pool.tables.borrow(), &self.leadership.config.limits, members(subject));
            let own = members.iter().filter_map(|member| weights.get(member));
            let label = match subject {
                QuotaSubject::Container(uuid) => {
                    tables.containers.get(uuid).and_then(|state| state.record.label.clone())
                }
                _ => None,
            };
            QuotaUse {
                subject: *subject,
                label,
                bytes: QuotaAmount {
                    used: own.clone().map(|weight| weight.bytes).sum(),
                    ..tables.ledger.bytes(*subject)
                },
                history_bytes: own.map(|weight| weight.history_bytes).sum(),
                containers: tables.ledger.containers(*subject, limits),
                handles: tables.ledger.handles(*subject, limits),
            }
        };
        let lines = subjects.iter().map(line).collect();
        pool.rdb.settled().await?;
        Ok(lines)
    }
}
