//! Planted bugs in what vpools and the leader tell each other of handles and history.

use daos_xstream::Defect;

/// The leader notes a vpool that asks for a handle only when it answers.
pub const LATE_ASKER: Defect = Defect::Named("late-asker");
/// A vpool keeps a handle whose revocation has overtaken the answer.
pub const OVERTAKEN_ANSWER: Defect = Defect::Named("overtaken-answer");
/// A vpool takes an answer that is older than all revocations which it remembers.
pub const FORGOTTEN_REVOCATION: Defect = Defect::Named("forgotten-revocation");
/// A handle without a list of askers passes for one that no vpool has.
pub const LOST_ASKERS: Defect = Defect::Named("lost-askers");
/// A question that names no vpool leaves its handle narrow.
pub const UNNAMED_ASKER: Defect = Defect::Named("unnamed-asker");
/// A close does not wait for the orders that install its handle everywhere.
pub const LATE_SPREAD: Defect = Defect::Named("late-spread");
/// A participant takes a container for destroyed, although one of the same UUID was made since.
pub const STALE_DESTRUCTION: Defect = Defect::Named("stale-destruction");
/// A vpool takes a close for complete as soon as the next one begins.
pub const FORGOTTEN_CLOSE: Defect = Defect::Named("forgotten-close");
/// A pool handle is evicted although one of its container handles is in use.
pub const UNASKED_CHILDREN: Defect = Defect::Named("unasked-children");
/// A container handle is evicted although its client may be cut off together with an engine.
pub const EVICTED_ISLAND: Defect = Defect::Named("evicted-island");
/// A vpool follows the advice of a batch, although a snapshot was taken since.
pub const STALE_ADVICE: Defect = Defect::Named("stale-advice");
/// Each vpool sends its own batches.
pub const UNGATHERED_QUESTIONS: Defect = Defect::Named("ungathered-questions");
/// A handle stays open although its user was taken off an access list.
pub const KEPT_ACCESS: Defect = Defect::Named("kept-access");
/// An eviction on request is not counted, so its clients resume their handles.
pub const UNCOUNTED_EVICTION: Defect = Defect::Named("uncounted-eviction");
/// Targets serve a blocked client until its handles are closed.
pub const UNTOLD_BLOCK: Defect = Defect::Named("untold-block");
/// A new leader knows no block of the one before.
pub const FORGOTTEN_BLOCK: Defect = Defect::Named("forgotten-block");
