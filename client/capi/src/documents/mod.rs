//! Objects with distribution and attribute keys: the descriptors of what a call is about.

mod changes;
mod fetch;

use daos::{DsrError, Epoch, Wanted};
use daos_dsr::client::KeysOf;

use crate::{
    fault::Fault,
    memory::{self, Out, Piece},
    objects::{Document, check_flags, condition},
};

/// `daos_recx_t`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Run {
    pub first: u64,
    pub count: u64,
}

/// `daos_iod_t`.
#[repr(C)]
struct Descriptor {
    akey: Piece,
    kind: u32,
    size: u64,
    flags: u64,
    count: u32,
    runs: *const Run,
}

/// `daos_iod_type_t`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Only whether the key is there.
    Any = 0,
    Single = 1,
    Array = 2,
}

/// A descriptor, checked and copied.
struct Item {
    akey: Vec<u8>,
    kind: Kind,
    /// Of the value or a record; 0 if the caller does not know it, or removes.
    size: u64,
    /// The conditions on this key.
    flags: u64,
    /// None of them is empty.
    runs: Vec<Run>,
    size_out: Out<u64>,
}

impl Item {
    /// `flags` are those of the call, and `known` the conditions that it has for attribute keys.
    ///
    /// # Safety
    ///
    /// It is there with all that it points to, and stays until the call is done.
    unsafe fn of(descriptor: *mut Descriptor, flags: u64, known: u64) -> Result<Self, Fault> {
        // SAFETY: the caller says so. Programs leave fields unset that their call does not need, so each is read by itself.
        unsafe {
            let flags = if flags & condition::PER_AKEY == 0 { flags & known } else { (*descriptor).flags };
            check_flags(flags, known)?;
            let (kind, mut runs) = match (*descriptor).kind {
                0 => (Kind::Any, Vec::new()),
                1 => (Kind::Single, Vec::new()),
                2 => (Kind::Array, memory::array((*descriptor).runs, (*descriptor).count as usize)?),
                _ => return Err(Fault::INVAL),
            };
            runs.retain(|run| run.count > 0);
            let (akey, size) = (memory::key(&raw const (*descriptor).akey)?, (*descriptor).size);
            Ok(Self { akey, kind, size, flags, runs, size_out: Out::wanted(&raw mut (*descriptor).size) })
        }
    }

    /// # Safety
    ///
    /// They are null, or so many are there as for [`of`](Self::of).
    unsafe fn all(
        descriptors: *mut Descriptor,
        count: u32,
        flags: u64,
        known: u64,
    ) -> Result<Vec<Self>, Fault> {
        if descriptors.is_null() || count == 0 {
            return Err(Fault::INVAL);
        }
        // SAFETY: the caller says so.
        (0..count as usize).map(|index| unsafe { Self::of(descriptors.add(index), flags, known) }).collect()
    }

    /// Its bytes, if a value or record has so many. A sum that overflows is more than any memory.
    fn bytes(&self, size: u64) -> u64 {
        match self.kind {
            Kind::Array => {
                self.runs.iter().map(|run| run.count).fold(0, u64::saturating_add).saturating_mul(size)
            }
            Kind::Single | Kind::Any => size,
        }
    }
}

pub async fn has_dkey(document: &Document, epoch: Epoch, dkey: &[u8]) -> Result<bool, DsrError> {
    Ok(!document.list_shard(epoch, KeysOf::Dkey(dkey), &Default::default(), 1).await?.items.is_empty())
}

/// Whether each attribute key holds a value or an array.
pub async fn have_akeys(
    document: &Document,
    epoch: Epoch,
    dkey: &[u8],
    akeys: &[&[u8]],
) -> Result<Vec<bool>, DsrError> {
    let wanted: Vec<_> =
        akeys.iter().flat_map(|akey| [Wanted::Value(akey), Wanted::RecordSize(akey)]).collect();
    let found = document.read(epoch, dkey, &wanted).await?;
    Ok(found.chunks(2).map(|both| both.iter().any(|found| !found.data.is_empty())).collect())
}
