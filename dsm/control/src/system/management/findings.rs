//! The findings of all parts of the services.

use daos_dsm::rpc::notices::Finding;
use daos_dsm_base::refusal::Refusal;
use daos_xstream::Env;

use super::survey::FindingKind;
use crate::system::System;

impl<E: Env> System<E> {
    /// All that `dmg system check` has to say beyond the states of engines and vpools.
    pub(super) async fn findings(&self) -> Result<Vec<Finding>, Refusal> {
        Ok(self.findings_by_kind().await?.into_iter().map(|(_, finding)| finding).collect())
    }

    /// The same, each with its kind.
    pub(super) async fn findings_by_kind(&self) -> Result<Vec<(FindingKind, Finding)>, Refusal> {
        use FindingKind as Kind;
        // The kind of a source's faults, that of its warnings, and what it has found.
        let sources = [
            (Kind::WentBack, Kind::WritesInDoubt, self.steering.recovery.findings()),
            (Kind::Disk, Kind::Disk, self.nodes.disk_findings().await),
            (Kind::UnopenedPool, Kind::UnopenedPool, self.unopened_findings()),
            (Kind::UnknownPool, Kind::UnknownPool, self.provisioner.orphans.findings().await?),
            (Kind::DrainWaits, Kind::DrainWaits, self.maintenance.stuck_drains()?),
            (Kind::Access, Kind::Access, self.service.pools.access_findings()),
            (Kind::WeakEncoding, Kind::WeakEncoding, self.weak_data.findings()),
            (Kind::Metadata, Kind::MetadataMoves, self.metadata_findings().await),
            (Kind::Clock, Kind::ClockJumped, self.clocks.findings().await),
        ];
        let with_kinds = |(fault, warning, found): (Kind, Kind, Vec<Finding>)| {
            found.into_iter().map(move |finding| (if finding.is_fault { fault } else { warning }, finding))
        };
        Ok(sources.into_iter().flat_map(with_kinds).chain(self.speeds.findings()).collect())
    }
}
