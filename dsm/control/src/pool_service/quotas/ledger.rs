//! The limits of a pool's users, groups and containers, and what each of them holds.

use std::collections::{BTreeMap, BTreeSet};

use daos_dsm::{
    access::Identity,
    rpc::{
        allowances::QuotaKind,
        quotas::{QuotaAmount, QuotaLimit, QuotaSubject},
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_xstream::{Env, rpc::Status};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    pool_service::{Limits, state::Tables},
    records::{self, Kind},
};

/// The limits that an administrator has set for one subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRecord {
    pub bytes: QuotaLimit,
    pub containers: QuotaLimit,
    pub handles: QuotaLimit,
}

/// Where the overdraft of a subject begins. It is stored, so that no restart grants another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Debt {
    /// The quota that this was noted under.
    pub quota: u64,
    /// The least use since that quota was set, but no less than the quota.
    pub base: u64,
}

/// Handles or containers, by the user or group that has them.
#[derive(Default)]
pub struct Holdings {
    by_holder: BTreeMap<u32, BTreeSet<Uuid>>,
    holders: BTreeMap<Uuid, u32>,
}

impl Holdings {
    /// Notes who has something now.
    pub fn add(&mut self, item: Uuid, holder: u32) {
        self.remove(item);
        self.holders.insert(item, holder);
        self.by_holder.entry(holder).or_default().insert(item);
    }

    pub fn remove(&mut self, item: Uuid) {
        let Some(holder) = self.holders.remove(&item) else { return };
        let items = self.by_holder.get_mut(&holder).expect("each holder has its items");
        items.remove(&item);
        if items.is_empty() {
            self.by_holder.remove(&holder);
        }
    }

    pub fn holder(&self, item: Uuid) -> Option<u32> {
        self.holders.get(&item).copied()
    }

    pub fn count(&self, holder: u32) -> u64 {
        self.by_holder.get(&holder).map_or(0, |items| items.len() as u64)
    }

    fn of(&self, holder: u32) -> Vec<Uuid> {
        self.by_holder.get(&holder).into_iter().flatten().copied().collect()
    }
}

/// The hard quotas of a pool.
#[derive(Default)]
pub struct Ledger {
    pub records: BTreeMap<QuotaSubject, QuotaRecord>,
    pub debts: BTreeMap<QuotaSubject, Debt>,
    /// A limit or an owner is about to change, and allowances are being recalled. Volatile.
    pub is_changing: bool,
    /// Pool handles and container handles, by user.
    pub connections: Holdings,
    pub opens: Holdings,
    /// Containers, by owner and by group.
    of_users: Holdings,
    of_groups: Holdings,
}

fn key(kind: Kind, subject: QuotaSubject) -> Vec<u8> {
    records::key(kind, &[&records::encode(&subject)])
}

impl Ledger {
    /// Reads the stored limits and debts.
    pub async fn load<E: Env>(&mut self, rdb: &Rdb<E>) -> Result<(), Refusal> {
        rdb.for_each(Table::Main, &records::key(Kind::Quota, &[]), |_, value| {
            self.records.extend([records::decode::<(QuotaSubject, QuotaRecord)>(value)?]);
            Ok::<(), Refusal>(())
        })
        .await?;
        rdb.for_each(Table::Main, &records::key(Kind::Debt, &[]), |_, value| {
            self.debts.extend([records::decode::<(QuotaSubject, Debt)>(value)?]);
            Ok::<(), Refusal>(())
        })
        .await
    }

    /// Puts the limits of a subject into a batch. Its overdraft begins again.
    pub fn put_record(&self, subject: QuotaSubject, record: QuotaRecord, batch: &mut Batch) {
        if record != QuotaRecord::default() {
            batch.put(Table::Main, key(Kind::Quota, subject), records::encode(&(subject, record)));
        } else if self.records.contains_key(&subject) {
            batch.remove(Table::Main, key(Kind::Quota, subject));
        }
        for debtor in self.debtors_under(subject) {
            batch.remove(Table::Main, key(Kind::Debt, debtor));
        }
    }

    /// The subject and those that follow it as their default, as far as they have a debt.
    fn debtors_under(&self, subject: QuotaSubject) -> Vec<QuotaSubject> {
        if !matches!(subject, QuotaSubject::DefaultUser | QuotaSubject::DefaultGroup) {
            return Vec::from_iter(self.debts.contains_key(&subject).then_some(subject));
        }
        let follows = |debtor: &QuotaSubject| {
            Self::default_of(*debtor) == Some(subject) && self.record(*debtor).bytes == QuotaLimit::Inherited
        };
        self.debts.keys().copied().filter(follows).collect()
    }

    /// The same in memory.
    pub fn set_record(&mut self, subject: QuotaSubject, record: QuotaRecord) {
        for debtor in self.debtors_under(subject) {
            self.debts.remove(&debtor);
        }
        self.records.remove(&subject);
        self.records.extend((record != QuotaRecord::default()).then_some((subject, record)));
    }

    /// Puts the debt of a subject into a batch.
    pub fn put_debt(subject: QuotaSubject, debt: Debt, batch: &mut Batch) {
        batch.put(Table::Main, key(Kind::Debt, subject), records::encode(&(subject, debt)));
    }

    /// Notes who owns a container.
    pub fn own(&mut self, container: Uuid, owner: Identity) {
        self.of_users.add(container, owner.uid);
        self.of_groups.add(container, owner.gid);
    }

    /// Forgets a container that is destroyed.
    pub fn disown(&mut self, container: Uuid) {
        self.of_users.remove(container);
        self.of_groups.remove(container);
        self.set_record(QuotaSubject::Container(container), QuotaRecord::default());
    }

    /// How many connections, container handles and containers count for users.
    pub fn counts(&self) -> [usize; 3] {
        [&self.connections, &self.opens, &self.of_users].map(|holdings| holdings.holders.len())
    }

    /// The users and groups that own a container.
    pub fn owners(&self) -> impl Iterator<Item = QuotaSubject> {
        let users = self.of_users.by_holder.keys().copied().map(QuotaSubject::User);
        users.chain(self.of_groups.by_holder.keys().copied().map(QuotaSubject::Group))
    }

    /// The default that a subject follows. Root follows none, since its mounts serve all users.
    pub fn default_of(subject: QuotaSubject) -> Option<QuotaSubject> {
        match subject {
            QuotaSubject::User(1..) => Some(QuotaSubject::DefaultUser),
            QuotaSubject::Group(1..) => Some(QuotaSubject::DefaultGroup),
            _ => None,
        }
    }

    /// What was set for a subject itself.
    pub fn record(&self, subject: QuotaSubject) -> QuotaRecord {
        self.records.get(&subject).copied().unwrap_or_default()
    }

    /// One limit of a subject, of which nothing is used. `built_in` applies to users where nothing is set.
    fn limit(
        &self,
        subject: QuotaSubject,
        field: fn(QuotaRecord) -> QuotaLimit,
        built_in: Option<u64>,
    ) -> QuotaAmount {
        let own = field(self.record(subject));
        let limit = match (own, Self::default_of(subject)) {
            (QuotaLimit::AtMost(limit), _) => Some(limit),
            (QuotaLimit::Unlimited, _) => None,
            (QuotaLimit::Inherited, Some(default)) => self.limit(default, field, built_in).limit,
            (QuotaLimit::Inherited, None) => built_in.filter(|_| subject == QuotaSubject::DefaultUser),
        };
        QuotaAmount { used: 0, limit, is_inherited: own == QuotaLimit::Inherited }
    }

    /// The limit of a subject's space. Only targets know the use.
    pub fn bytes(&self, subject: QuotaSubject) -> QuotaAmount {
        self.limit(subject, |record| record.bytes, None)
    }

    pub fn containers(&self, subject: QuotaSubject, limits: &Limits) -> QuotaAmount {
        let used = match subject {
            QuotaSubject::User(uid) => self.of_users.count(uid),
            QuotaSubject::Group(gid) => self.of_groups.count(gid),
            QuotaSubject::Container(_) => 1,
            _ => 0,
        };
        QuotaAmount { used, ..self.limit(subject, |record| record.containers, Some(limits.user_containers)) }
    }

    pub fn handles(&self, subject: QuotaSubject, limits: &Limits) -> QuotaAmount {
        let used = match subject {
            QuotaSubject::User(uid) => self.connections.count(uid).max(self.opens.count(uid)),
            _ => 0,
        };
        QuotaAmount { used, ..self.limit(subject, |record| record.handles, Some(limits.user_handles)) }
    }

    /// Whether an administrator limits the space or the containers of a subject.
    pub fn binds(&self, subject: QuotaSubject) -> bool {
        self.bytes(subject).limit.or(self.limit(subject, |record| record.containers, None).limit).is_some()
    }

    /// Refuses a user one more container.
    pub fn check_container(&self, uid: u32, limits: &Limits) -> Result<(), Refusal> {
        let amount = self.containers(QuotaSubject::User(uid), limits);
        one_more(uid, amount, ("containers in the pool", "destroy some", "containers"))
    }

    /// Refuses a user one more connection.
    pub fn check_connection(&self, uid: u32, limits: &Limits) -> Result<(), Refusal> {
        let amount = QuotaAmount {
            used: self.connections.count(uid),
            ..self.handles(QuotaSubject::User(uid), limits)
        };
        one_more(uid, amount, ("connections to the pool", "end some programs or mounts", "handles"))
    }

    /// Refuses a user one more container handle.
    pub fn check_open(&self, uid: u32, limits: &Limits) -> Result<(), Refusal> {
        let amount =
            QuotaAmount { used: self.opens.count(uid), ..self.handles(QuotaSubject::User(uid), limits) };
        one_more(uid, amount, ("container handles in the pool", "close some", "handles"))
    }
}

fn one_more(uid: u32, amount: QuotaAmount, (what, remedy, flag): (&str, &str, &str)) -> Result<(), Refusal> {
    let Some(limit) = amount.limit.filter(|limit| amount.used >= *limit) else { return Ok(()) };
    let text = format!(
        "user {uid} has {} {what}, and may have {limit}; {remedy}, or ask an administrator for more: \
         dmg pool set-quota POOL --user {uid} --{flag} COUNT",
        amount.used
    );
    Err(Refusal::new(Status::LIMIT_REACHED, text))
}

impl Tables {
    /// The containers that count for a subject. For a default, all that may.
    pub fn members(&self, subject: QuotaSubject) -> Vec<Uuid> {
        match subject {
            QuotaSubject::User(uid) => self.ledger.of_users.of(uid),
            QuotaSubject::Group(gid) => self.ledger.of_groups.of(gid),
            QuotaSubject::Container(uuid) => {
                Vec::from_iter(self.containers.contains_key(&uuid).then_some(uuid))
            }
            _ => self.containers.keys().copied().collect(),
        }
    }

    /// The subjects that limit the space of a container, each with its quota.
    pub(super) fn quotas_of(&self, container: Uuid) -> impl Iterator<Item = (QuotaSubject, u64)> {
        let owner = self.containers.get(&container).map(|state| state.record.ownership.owner);
        let subjects = owner.into_iter().flat_map(move |Identity { uid, gid }| {
            [QuotaSubject::User(uid), QuotaSubject::Group(gid), QuotaSubject::Container(container)]
        });
        subjects.filter_map(|subject| Some((subject, self.ledger.bytes(subject).limit?)))
    }

    /// The strictest quota that a container is under, or may be in a moment.
    pub fn quota_kind(&self, container: Uuid) -> QuotaKind {
        if self.ledger.is_changing || self.quotas_of(container).next().is_some() {
            return QuotaKind::Hard;
        }
        match self.containers.get(&container).map_or(0, |state| state.settings.quota) {
            0 => QuotaKind::None,
            _ => QuotaKind::Own,
        }
    }
}
