//! Ends a loop that reads records, is refused because they have changed, and reads the same again.
//!
//! Beside other writers each attempt rests on other values. With a damaged or forged record they are all alike, and none ever succeeds.

use daos_dsr::client::DsrError;
use daos_xstream::rpc::Status;

use crate::{FsError, error::shown, timed::transaction::Transaction};

/// Equal attempts in a row that no race explains.
const EQUAL_MAX: u32 = 256;

/// The failed attempts of one call.
#[derive(Default)]
pub(crate) struct Attempts {
    /// A checksum of what the last one rested on.
    basis: u32,
    equal: u32,
}

impl Attempts {
    /// Notes an attempt on the entry `name` that has failed although it rested on `basis`.
    pub(crate) fn note(&mut self, name: &[u8], basis: &[u8]) -> Result<(), FsError> {
        let basis = crc32c::crc32c(basis);
        self.equal = if std::mem::replace(&mut self.basis, basis) == basis { self.equal + 1 } else { 1 };
        match self.equal < EQUAL_MAX {
            true => Ok(()),
            false => Err(FsError::Corrupt(format!(
                "{}: the records of the entry and its folder contradict each other; restore them from a snapshot",
                shown(name)
            ))),
        }
    }

    /// Notes an outdated transaction. One that has only met a lease or a new pool map does not count.
    pub(crate) fn note_refusal(
        &mut self,
        name: &[u8],
        transaction: &Transaction<'_>,
        error: &DsrError,
    ) -> Result<(), FsError> {
        match error {
            DsrError::Target { status, .. } if Status(*status) != Status::TRY_AGAIN => {
                self.note(name, &transaction.expected_values())
            }
            _ => Ok(()),
        }
    }
}
