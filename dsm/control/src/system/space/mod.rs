//! The space that engines offer, and what pools and the cells of encoded data take of it.
//!
//! | Part | Job | Uses |
//! |---|---|---|
//! | [`Accounts`] | the bytes that pools reserve on each engine | the roster |
//! | [`Offers`] | follows drives that grow and leave | the roster, the nodes, the accounts |
//! | [`Cells`] | which engines hold cells, and whether one can be spared | the roster |
//! | [`WeakData`] | encoded data that survives fewer failures than its pool promises | the roster |

mod accounts;
mod cells;
mod offers;
mod weak_data;

pub use accounts::Accounts;
pub use cells::{Cells, Dependents, HASTY_VERDICT, ask_for_holders};
pub use offers::{LATE_OFFER, Offers};
pub use weak_data::{WeakData, report_weaknesses};
