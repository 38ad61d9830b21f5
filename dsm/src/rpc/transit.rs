//! Checksums of bulk transfers. The checksum of a message covers its body, and not the memory that the body names.

use daos_xstream::{Bug, Env, rpc::Status};

/// The CRC32C of all bytes of a transfer, little-endian.
pub type Checksum = [u8; 4];

/// The status for a transfer that has arrived damaged. Nothing has changed, and callers repeat the request.
pub const DAMAGED: Status = Status::TRY_AGAIN;
/// The text that goes with it.
pub const DAMAGED_TEXT: &str = "bulk data was damaged in transit; if this persists, check the network";

/// The checksum that travels with `bytes`.
pub fn checksum(bytes: &[u8]) -> Checksum {
    daos_crc::crc32c(bytes).to_le_bytes()
}

/// Whether `bytes` have arrived as they were sent. Damage is logged.
pub fn is_intact<E: Env>(env: &E, bytes: &[u8], sent: Checksum) -> bool {
    let is_intact = checksum(bytes) == sent || env.planted(Bug::UncheckedTransfer);
    if !is_intact {
        tracing::warn!(bytes = bytes.len(), "{DAMAGED_TEXT}");
    }
    is_intact
}
