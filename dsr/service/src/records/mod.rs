//! What a replica stores beside the files of its vpool, so that a resync need not compare everything. `docs/dev/format.md` has the bytes.
//!
//! | File | Record |
//! |---|---|
//! | [`stamp`] | the term and session whose changes a replica has |
//! | [`doubts`] | a set of dirty regions: where two replicas may differ |
//! | [`part`] | one range of a file, or a folder with all it holds |
//! | [`absences`] | what each absent replica has missed |
//! | [`sealed`] | the envelope of all these: a hash and a length |

pub mod absences;
pub mod doubts;
pub mod part;
pub mod sealed;
pub mod stamp;
