//! Records as bytes.

use daos_dsm_base::refusal::Refusal;
use daos_xstream::rpc::Status;
use serde::{Serialize, de::DeserializeOwned};

/// The bytes of a record.
pub fn encode<T: Serialize>(record: &T) -> Vec<u8> {
    postcard::to_vec(record).expect("records are made of plain data")
}

/// The record that these bytes are.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Refusal> {
    postcard::from_bytes(bytes).map_err(|_| corrupt())
}

/// The same, where the last two fields came later: in older records they are zero, or empty.
pub fn decode_grown<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Refusal> {
    decode(bytes).or_else(|_| decode(&[bytes, &[0, 0]].concat()))
}

/// The refusal of a record that does not decode.
pub fn corrupt() -> Refusal {
    Refusal::new(Status::CORRUPT, "a record of the pool's metadata cannot be understood")
}
