//! The kinds of findings that `dmg` makes itself. Each names the rules of `engine/package/alerts.yml` that cover it.
//!
//! `tests/test_alerts.py` fails if a kind names no rule, or if a line gets its level in another file.

/// How much a finding matters.
#[derive(Clone, Copy)]
pub enum Level {
    /// Its cause stays until an operator acts.
    Wrong,
    /// Its cause ends by itself, or may be intended.
    Careful,
}

use Level::{Careful, Wrong};

impl Level {
    /// The level of a finding of the services, or of an engine. They have their own kinds.
    pub fn of(finding: &daos::Finding) -> Self {
        if finding.is_fault { Wrong } else { Careful }
    }

    /// The line of a finding.
    pub fn line(self, text: impl std::fmt::Display) -> String {
        match self {
            Wrong => format!("wrong   {text}"),
            Careful => format!("careful {text}"),
        }
    }
}

/// `DaosNobodyLeads`
pub const NO_SERVICES: Level = Wrong;
/// `DaosUnchecked`
pub const UNCHECKED: Level = Wrong;
/// `DaosUnchecked`
pub const PARTLY_CHECKED: Level = Careful;
/// `DaosEngineOut`: the engine of such a machine does not start.
pub const UNFIT_MACHINE: Level = Wrong;
/// `DaosEngineMissing`, `DaosEngineOut`
pub const ENGINE_OUT: Level = Wrong;
/// `DaosEnginesDiffer`, `DaosVersionsDiffer`
pub const ENGINES_DIFFER: Level = Careful;
/// `DaosClockOff`
pub const CLOCK_OFF: Level = Careful;
/// `DaosClockFarOff`
pub const CLOCK_FAR_OFF: Level = Wrong;
/// `DaosDamagedData`
pub const DAMAGE: Level = Wrong;
/// `DaosDamagedMetadata`
pub const PAST_DAMAGE: Level = Careful;
/// `DaosDriveOut`, `DaosDiskFails`
pub const DRIVE_OUT: Level = Wrong;
/// `DaosDriveErrors`
pub const DRIVE_ERRORS: Level = Careful;
/// `DaosDriveUnused`
pub const DRIVE_UNUSED: Level = Careful;
/// `DaosDriveEmulated`
pub const DRIVE_EMULATED: Level = Careful;
/// `DaosDriveChanges`
pub const DRIVE_CHANGES: Level = Careful;
/// `DaosDriveRemovalBlocked`
pub const DRIVE_BLOCKED: Level = Wrong;
/// `DaosVpoolNearlyFull`, `DaosTargetNearlyFull`
pub const NEARLY_FULL: Level = Wrong;
/// `DaosDataLost`, `DaosDataUnavailable`
pub const DATA_OUT: Level = Wrong;
/// `DaosPoolLacksReplicas`
pub const LACKS_REPLICAS: Level = Careful;
/// `DaosSharedFaultDomain`
pub const SHARED_DOMAIN: Level = Careful;
/// `DaosNoRoomForRepair`
pub const NO_REPAIR_ROOM: Level = Careful;
/// `DaosRebuildStopped`
pub const REBUILD_STOPPED: Level = Careful;
/// `DaosRepairWaits`
pub const REPAIR_WAITS: Level = Wrong;
/// `DaosEncodedDataUnreadable`
pub const CELLS_UNREADABLE: Level = Wrong;
/// `DaosEncodedDataDegraded`
pub const CELLS_DEGRADED: Level = Careful;
/// `DaosDataStaysCopied`
pub const STAYS_COPIED: Level = Careful;
