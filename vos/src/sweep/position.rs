//! The position of a walk over all records, as bytes that outlive a restart. `docs/dev/format.md` has the layout.

use daos_types::{EpochRange, ObjectId};

use super::{At, Cursor, Sweep};

fn put_level<K>(bytes: &mut Vec<u8>, at: &Option<At<K>>, key_bytes: impl Fn(&K) -> Vec<u8>) {
    let (tag, key) = match at {
        None => return bytes.push(0),
        Some(At::Within(key)) => (1, key_bytes(key)),
        Some(At::After(key)) => (2, key_bytes(key)),
    };
    bytes.push(tag);
    bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&key);
}

/// The outer `None`: the bytes are no level.
fn take_level<K>(bytes: &mut &[u8], key_of: impl Fn(&[u8]) -> Option<K>) -> Option<Option<At<K>>> {
    let at = match bytes.split_off_first()? {
        0 => return Some(None),
        1 => At::Within,
        2 => At::After,
        _ => return None,
    };
    let length = u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?);
    Some(Some(at(key_of(bytes.split_off(..length as usize)?)?)))
}

impl Sweep {
    /// Appends where it stands.
    pub fn put_position(&self, bytes: &mut Vec<u8>) {
        let Cursor { object, dkey, akey, record } = &self.cursor;
        put_level(bytes, object, |object| object.to_bytes().to_vec());
        put_level(bytes, dkey, Vec::clone);
        put_level(bytes, akey, Vec::clone);
        if let Some((pass, key)) = record {
            bytes.push(*pass);
            bytes.extend_from_slice(&key.to_le_bytes());
        }
    }

    /// The walk over all epochs that stands where [`put_position`](Self::put_position) has said. `None` if the bytes are no position.
    pub fn at_position(mut bytes: &[u8]) -> Option<Self> {
        let object = take_level(&mut bytes, ObjectId::from_bytes)?;
        let dkey = take_level(&mut bytes, |key| Some(key.to_vec()))?;
        let akey = take_level(&mut bytes, |key| Some(key.to_vec()))?;
        let record = match bytes.split_first() {
            None => None,
            Some((pass, key)) => Some((*pass, u128::from_le_bytes(key.try_into().ok()?))),
        };
        Some(Self { cursor: Cursor { object, dkey, akey, record }, ..Self::new(EpochRange::ALL) })
    }
}
