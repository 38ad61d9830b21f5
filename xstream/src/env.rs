//! The seam between services and the world they run in.

use crate::{Bug, Clock, CoreId, Defect, Fabric, Locals, Mailbox, Media, Rng, Spawn};

/// The world in which a service runs: real, or simulated.
///
/// A value of it is a cheap handle (clones share the xstream's state) and stays on its thread.
pub trait Env: Clone + 'static {
    /// Source of time.
    type Clock: Clock;
    /// Source of randomness.
    type Rng: Rng;
    /// The cooperative scheduler of this xstream.
    type Spawn: Spawn;
    /// Work for the other xstreams of this process.
    type Mailbox: Mailbox<Self>;
    /// Messages and bulk transfers to other processes.
    type Fabric: Fabric;
    /// Files and block devices.
    type Media: Media;

    /// Source of time.
    fn clock(&self) -> &Self::Clock;
    /// Source of randomness.
    fn rng(&self) -> &Self::Rng;
    /// The scheduler of this xstream.
    fn scheduler(&self) -> &Self::Spawn;
    /// The way to the other xstreams.
    fn mailbox(&self) -> &Self::Mailbox;
    /// The way to other processes.
    fn fabric(&self) -> &Self::Fabric;
    /// Files and block devices.
    fn media(&self) -> &Self::Media;
    /// The state that modules keep per xstream.
    fn locals(&self) -> &Locals;
    /// Which xstream of the process this is; 0 is the service xstream.
    fn core(&self) -> CoreId;

    /// Whether this bug was planted. Only the simulated world plants any; everywhere else this is known to be false when
    /// the code is compiled, and nothing is left of it.
    fn planted(&self, bug: Bug) -> bool {
        self.has_defect(Defect::Listed(bug))
    }

    /// The same for any bug, wherever it is declared.
    fn has_defect(&self, _defect: Defect) -> bool {
        false
    }
}
