//! Small values on media, each behind its hash and its length.

use daos_dsm::rpc::control;
use daos_xstream::{BLOCK_BYTES, Durability, IoBuffer, Media, MediaError, MediaFile, OpenOptions};
use serde::{Serialize, de::DeserializeOwned};

const HEAD_BYTES: usize = 32 + 8;

/// A value in whole blocks.
pub fn seal(value: &impl Serialize) -> IoBuffer {
    let text = control::encode(value);
    let mut buffer = IoBuffer::zeroed((HEAD_BYTES + text.len()).next_multiple_of(BLOCK_BYTES));
    let (hash, rest) = buffer.as_mut_slice().split_at_mut(32);
    hash.copy_from_slice(blake3::hash(&text).as_bytes());
    rest[..8].copy_from_slice(&(text.len() as u64).to_le_bytes());
    rest[8..][..text.len()].copy_from_slice(&text);
    buffer
}

/// The value in these bytes, if it is whole.
pub fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (hash, rest) = bytes.split_first_chunk::<32>()?;
    let (length, text) = rest.split_first_chunk()?;
    let text = text.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
    (blake3::hash(text) == *hash).then(|| control::decode(text).ok())?
}

/// The value in a file, if it is whole.
pub async fn read<T: DeserializeOwned>(media: &impl Media, path: &str) -> Result<Option<T>, MediaError> {
    Ok(unseal(read_bytes(media, path).await?.as_slice()))
}

/// What follows the blocks of the first value in these bytes.
pub fn behind_first(bytes: &[u8]) -> Option<&[u8]> {
    let length = usize::try_from(u64::from_le_bytes(*bytes.get(32..)?.first_chunk()?)).ok()?;
    bytes.get(length.checked_add(HEAD_BYTES)?.checked_next_multiple_of(BLOCK_BYTES)?..)
}

pub async fn read_bytes(media: &impl Media, path: &str) -> Result<IoBuffer, MediaError> {
    let file = media.open(path, OpenOptions::default()).await?;
    let (buffer, read) = file.read(0, IoBuffer::for_overwrite(file.size() as usize)).await;
    read.map(|()| buffer)
}

/// Makes a file with a value. It is durable on return.
pub async fn create(media: &impl Media, path: &str, value: &impl Serialize) -> Result<(), MediaError> {
    create_with(media, path, seal(value)).await
}

/// Puts a file in the place of another, in one step. It is durable on return.
pub async fn replace(media: &impl Media, path: &str, sealed: IoBuffer) -> Result<(), MediaError> {
    let new = format!("{path}.new");
    media.remove(&new).await?;
    create_with(media, &new, sealed).await?;
    media.rename(&new, path).await
}

/// The same for a value that only saves work. If it cannot be stored, the old one goes.
pub async fn replace_or_remove(
    media: &impl Media,
    path: &str,
    value: &impl Serialize,
) -> Result<(), MediaError> {
    let Err(error) = replace(media, path, seal(value)).await else { return Ok(()) };
    tracing::warn!(%error, "a resync may have to compare all of a replica");
    remove(media, path).await
}

/// Removes a file, and what a crash has left of its successor.
pub async fn remove(media: &impl Media, path: &str) -> Result<(), MediaError> {
    media.remove(path).await?;
    media.remove(&format!("{path}.new")).await
}

async fn create_with(media: &impl Media, path: &str, buffer: IoBuffer) -> Result<(), MediaError> {
    let options = OpenOptions { create_new: true, size: buffer.len() as u64, ..OpenOptions::default() };
    media.open(path, options).await?.write(0, buffer, Durability::Durable).await.1
}
