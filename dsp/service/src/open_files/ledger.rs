//! Limits on the memory that open files take on one target: for each handle, for each user, and in total.
//!
//! # Invariants
//!
//! * Every use and every note in memory owns a [`Charge`]. The sums fall when the charge is dropped, so they cannot drift.
//! * An account exists only while it holds something.
//! * Charging never fails, because stored data and decided transactions cannot be refused. Callers [check](Ledger::check) first.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::OpenFileLimits;
use daos_xstream::rpc::Status;
use uuid::Uuid;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Files,
    NoteBytes,
}

/// Amounts by [`Resource`].
type Held = [u64; 2];

#[derive(Default)]
struct Account {
    /// Unknown after a restart, until the handle is used again.
    uid: Option<u32>,
    held: Held,
}

#[derive(Default)]
struct Sums {
    handles: BTreeMap<Uuid, Account>,
    users: BTreeMap<u32, Held>,
    total: Held,
}

/// What each client holds on one target.
#[derive(Default)]
pub(super) struct Ledger {
    limits: OpenFileLimits,
    sums: RefCell<Sums>,
}

/// An amount that a handle holds until this is dropped.
pub(super) struct Charge {
    ledger: Rc<Ledger>,
    pub handle: Uuid,
    resource: Resource,
    pub amount: u64,
}

impl Ledger {
    pub fn new(limits: OpenFileLimits) -> Rc<Self> {
        Rc::new(Self { limits, sums: RefCell::default() })
    }

    /// Refuses `amount` more for a handle if that exceeds a limit. `uid` is needed only if the handle may hold nothing yet.
    pub fn check(
        &self,
        (handle, uid): (Uuid, Option<u32>),
        resource: Resource,
        amount: u64,
    ) -> Result<(), Refusal> {
        let (sums, at) = (self.sums.borrow(), resource as usize);
        let account = sums.handles.get(&handle);
        let user = uid.or(account.and_then(|account| account.uid)).and_then(|uid| sums.users.get(&uid));
        let (caps, what) = match resource {
            Resource::Files => (self.limits.files, "open files"),
            Resource::NoteBytes => {
                (self.limits.note_bytes, "bytes of notes about files that were removed or renamed while open")
            }
        };
        let levels = [
            (account.map_or(0, |account| account.held[at]), caps.client, "one process or mount"),
            (user.map_or(0, |held| held[at]), caps.user, "one user"),
            (sums.total[at], caps.total, "all users together"),
        ];
        match levels.into_iter().find(|(held, max, _)| amount > 0 && held + amount > *max) {
            None => Ok(()),
            Some((_, max, who)) => Err(Refusal::new(
                Status::LIMIT_REACHED,
                format!("{who} may have at most {max} {what} on one target: close some files"),
            )),
        }
    }

    /// Counts `amount` against a handle and its user.
    pub fn charge(self: &Rc<Self>, handle: Uuid, resource: Resource, amount: u64) -> Charge {
        if amount > 0 {
            self.change(handle, resource, |held| held + amount);
        }
        Charge { ledger: self.clone(), handle, resource, amount }
    }

    /// Counts what a handle holds against `uid` from now on, unless its user is known already.
    pub fn identify(&self, handle: Uuid, uid: u32) {
        let sums = &mut *self.sums.borrow_mut();
        let Some(account) = sums.handles.get_mut(&handle).filter(|account| account.uid.is_none()) else {
            return;
        };
        account.uid = Some(uid);
        for (sum, held) in sums.users.entry(uid).or_default().iter_mut().zip(account.held) {
            *sum += held;
        }
    }

    fn change(&self, handle: Uuid, resource: Resource, change: impl Fn(u64) -> u64) {
        let (sums, at) = (&mut *self.sums.borrow_mut(), resource as usize);
        sums.total[at] = change(sums.total[at]);
        let account = sums.handles.entry(handle).or_default();
        account.held[at] = change(account.held[at]);
        if let Some(uid) = account.uid {
            let held = sums.users.get_mut(&uid).expect("the user of an account has a sum");
            held[at] = change(held[at]);
            if *held == Held::default() {
                sums.users.remove(&uid);
            }
        }
        if account.held == Held::default() {
            sums.handles.remove(&handle);
        }
        assert!(
            !sums.handles.is_empty() || sums.users.is_empty() && sums.total == Held::default(),
            "the sums of open files have drifted from their accounts"
        );
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.amount > 0 {
            let less = |held: u64| held.checked_sub(self.amount).expect("a charge is a part of its sums");
            self.ledger.change(self.handle, self.resource, less);
        }
    }
}
