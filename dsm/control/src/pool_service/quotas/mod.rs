//! Quotas: the one that a container has as a property, and the hard ones of users, groups and containers, which only administrators
//! change.
//!
//! ```text
//! budgets.rs   an administrator's changes of budgets of metadata; their reports
//! hollowing.rs how large dead files give way at a limit
//! ledger.rs    the hard limits, and what each user and group holds
//! loans.rs     how the room below a hard limit is lent to targets
//! own.rs       how a container's own quota is shared among its targets
//! requests.rs  changes of hard limits and owners; reports
//! sizes.rs     the list of a pool's containers with their sizes
//! ```
//!
//! `docs/dev/decisions/quotas.md` has the reasons.

use std::rc::Rc;

use daos_xstream::Env;

use super::{
    admission::Admission, budgets::Budgets, command::Commands, credits::Recalls, cuts::Cuts,
    leadership::Leadership, pools::Pools,
};

mod budgets;
mod hollowing;
mod ledger;
mod loans;
mod own;
mod requests;
mod sizes;

pub use ledger::{Debt, Ledger, QuotaRecord};
pub use loans::Locks;
pub use own::Sharing;

/// Sets quotas, reports them, and shares their room among targets.
pub struct Quotas<E: Env> {
    env: E,
    leadership: Rc<Leadership<E>>,
    pools: Rc<Pools<E>>,
    admission: Rc<Admission<E>>,
    recalls: Rc<Recalls<E>>,
    cuts: Rc<Cuts<E>>,
    budgets: Rc<Budgets<E>>,
    commands: Rc<Commands<E>>,
}

impl<E: Env> Quotas<E> {
    pub fn new(
        env: &E,
        leadership: &Rc<Leadership<E>>,
        pools: &Rc<Pools<E>>,
        admission: &Rc<Admission<E>>,
        (recalls, cuts): (&Rc<Recalls<E>>, &Rc<Cuts<E>>),
        budgets: &Rc<Budgets<E>>,
        commands: &Rc<Commands<E>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: env.clone(),
            leadership: leadership.clone(),
            pools: pools.clone(),
            admission: admission.clone(),
            recalls: recalls.clone(),
            cuts: cuts.clone(),
            budgets: budgets.clone(),
            commands: commands.clone(),
        })
    }
}
