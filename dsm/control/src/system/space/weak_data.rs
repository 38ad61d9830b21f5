//! Encoded data that survives fewer failures than its pool promises. Only primaries know the codes, so the engines report them.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use daos_dsm::rpc::{
    cells::{Weakness, Weaknesses},
    engine::procedure,
    notices::Finding,
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{Env, rpc::Status};

use crate::{
    pool_service::PoolService,
    system::{membership::Roster, several::Links},
};

/// Tells the leader, unless that is too old to ask. For the first xstream of an engine that serves.
pub async fn report_weaknesses<E: Env>(env: &E, report: Weaknesses) -> Result<(), Refusal> {
    let links = env.locals().get::<Links<E>>().ok_or(Status::TRY_AGAIN)?;
    if let Some(system) = links.system() {
        return system.weak_data.note(report);
    }
    links.engines().ask_leader_hastily(procedure::WEAKNESSES, &report).await
}

/// The last report of each engine. A new leader hears them again.
pub struct WeakData<E: Env> {
    service: Rc<PoolService<E>>,
    roster: Rc<Roster<E>>,
    reports: RefCell<BTreeMap<u32, Weaknesses>>,
}

impl<E: Env> WeakData<E> {
    pub fn new(service: &Rc<PoolService<E>>, roster: &Rc<Roster<E>>) -> Self {
        Self { service: service.clone(), roster: roster.clone(), reports: RefCell::default() }
    }

    pub fn note(&self, report: Weaknesses) -> Result<(), Refusal> {
        if !self.is_current(&report) {
            return Err(Refusal::new(Status::TRY_AGAIN, "the engine has not joined"));
        }
        self.reports.borrow_mut().insert(report.rank, report);
        Ok(())
    }

    fn is_current(&self, report: &Weaknesses) -> bool {
        self.roster.life_of(report.rank) == Some(report.life)
    }

    /// What the running engines have found.
    pub fn all(&self) -> BTreeSet<Weakness> {
        let reports = self.reports.borrow();
        reports
            .values()
            .filter(|report| self.is_current(report))
            .flat_map(|report| &report.found)
            .copied()
            .collect()
    }

    /// One for each pool and code.
    pub fn findings(&self) -> Vec<Finding> {
        let text = |Weakness { pool, code: (data, parity), rd_fac, .. }| {
            let name = self.service.pools.served().get(&pool)?.name();
            let why = match parity < rd_fac {
                true => format!(
                    "which has too little parity for rd_fac {rd_fac}; copy it into a container whose class has more, or SX"
                ),
                false => format!(
                    "with too many of its remaining cells in one fault domain; see dmg pool rebuild status {name}"
                ),
            };
            Some(format!("pool {name} has data of class EC_{data}P{parity}, {why}"))
        };
        let texts: BTreeSet<String> = self.all().into_iter().filter_map(text).collect();
        texts.iter().map(|text| Finding::warning(text)).collect()
    }
}
