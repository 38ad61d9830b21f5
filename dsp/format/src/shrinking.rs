//! Changes that make an entry smaller. They write what is left of a record, and a quota must not refuse that.
//!
//! A quota lets every transaction pass that removes something. So in a timed container the old record is removed first.

use daos_dsr::client::Record;

use crate::layout::akey;

/// The records that can be long.
static LONG: [&[u8]; 2] = [akey::DATA, akey::XATTRS];

/// An akey among `records` that gets shorter, if the entry does as a whole. `before` are its first block and its extended attributes.
/// `None` also if nothing is left of them to be written.
pub fn shrunk(before: [&[u8]; 2], records: &[Record<'_>]) -> Option<&'static [&'static [u8]]> {
    let (mut old_bytes, mut new_bytes, mut shorter) = (0, 0, None);
    for (akey, old) in LONG.iter().zip(before) {
        if let Some((_, new)) = records.iter().find(|(written, _)| written == akey) {
            (old_bytes, new_bytes) = (old_bytes + old.len(), new_bytes + new.len());
            shorter = shorter.or((new.len() < old.len()).then_some(std::slice::from_ref(akey)));
        }
    }
    shorter.filter(|_| (1..old_bytes).contains(&new_bytes))
}
