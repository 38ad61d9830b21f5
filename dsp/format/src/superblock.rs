//! The superblock: what a file system says of itself.

use daos_dsr::class::{S1, Schema, UNSET};
use daos_types::{ObjectClass, ObjectType, Threshold};
use zerocopy::{
    FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned,
    little_endian::{U16, U32, U64},
};

use crate::{FsError, limits::FIRST_BLOCK_BYTES_MAX, stored::Form};

/// akey: the record below.
pub const PARAMETERS: &[u8] = b"parameters";
/// akey: first object number that was given to nobody, 8 bytes.
pub const NEXT_NUMBER: &[u8] = b"next";
/// akey: if it has a value, new files get the dynamic form of the file class. File systems stored by releases up to 0.3.0 lack it.
pub const DYNAMIC: &[u8] = b"dynamic";

const MAGIC: [u8; 8] = *b"DAOS-DSP";
const VERSION: u16 = 1;
/// Feature: the attributes of an entry are in one record.
const PACKED_ATTRIBUTES: u64 = 1;
/// Feature: there may be hard links, files with a home, folders with parts, and indexes of subfolders.
const HOMES_AND_LINKS: u64 = 2;
/// Features that a reader must know to read the file system.
const FEATURES_KNOWN: u64 = PACKED_ATTRIBUTES | HOMES_AND_LINKS;

#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Stored {
    magic: [u8; 8],
    version: U16,
    directory_class: U16,
    file_class: U16,
    threshold: U16,
    features: U64,
    chunk_bytes: U32,
    first_block_bytes: U32,
    created: U64,
    crc: U32,
}

const _: () = assert!(size_of::<Stored>() == 44);

/// What a new file system shall be like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormatOptions {
    /// Bytes that programs should read and write at once.
    pub chunk_bytes: u32,
    /// Bytes of a file that are stored with its entry.
    pub first_block_bytes: u32,
    /// Class of directories.
    pub directory_class: ObjectClass,
    /// Class of files' arrays. If it is [`UNSET`], a new file system takes [what suits its pool](daos_dsr::class::usual_for_files).
    /// In a timed container its files then get the dynamic form (`Fs::file_class`) of that class.
    pub file_class: ObjectClass,
    /// The size from which files get parity instead of copies, if their class has some.
    pub threshold: Threshold,
    /// Store the attributes of an entry in one record, which costs less than one for each. Only a timed container does.
    pub packed_attributes: bool,
}

impl Default for FormatOptions {
    /// Directories on one target each (listing one asks one target), files on as many as their size needs.
    fn default() -> Self {
        Self {
            chunk_bytes: 1 << 20,
            first_block_bytes: 4096,
            directory_class: S1,
            file_class: UNSET,
            threshold: Threshold::UNSET,
            packed_attributes: true,
        }
    }
}

/// Parameters of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// What it is like.
    pub options: FormatOptions,
    /// When it was made, nanoseconds since 1970.
    pub created: u64,
}

impl FormatOptions {
    /// How the attributes of entries are stored.
    #[doc(hidden)]
    #[inline]
    pub fn form(&self) -> Form {
        if self.packed_attributes { Form::Packed } else { Form::Apart }
    }

    /// Refuses what cannot be.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), FsError> {
        for (class, object_type) in
            [(self.directory_class, ObjectType::Document), (self.file_class, ObjectType::Array)]
        {
            Schema::for_type(class, object_type).map_err(|error| FsError::Invalid(error.to_string()))?;
        }
        if !self.chunk_bytes.is_power_of_two() || self.chunk_bytes < 4096 {
            let chunk_bytes = self.chunk_bytes;
            return Err(FsError::Invalid(format!(
                "chunks of {chunk_bytes} bytes: a power of two from 4096 on"
            )));
        }
        if self.first_block_bytes > FIRST_BLOCK_BYTES_MAX {
            let bytes = self.first_block_bytes;
            return Err(FsError::Invalid(format!(
                "first blocks of {bytes} bytes: at most {FIRST_BLOCK_BYTES_MAX}"
            )));
        }
        Ok(())
    }
}

impl Superblock {
    /// Whether a valid record has the feature [`HOMES_AND_LINKS`].
    #[doc(hidden)]
    pub fn has_homes(bytes: &[u8]) -> bool {
        Stored::read_from_bytes(bytes).is_ok_and(|stored| stored.features.get() & HOMES_AND_LINKS != 0)
    }

    #[doc(hidden)]
    pub fn encode(&self, has_homes: bool) -> Vec<u8> {
        let feature = |is_used: bool, feature: u64| if is_used { feature } else { 0 };
        let mut stored = Stored {
            magic: MAGIC,
            version: VERSION.into(),
            directory_class: self.options.directory_class.0.into(),
            file_class: self.options.file_class.0.into(),
            threshold: u16::from(self.options.threshold.to_bits()).into(),
            features: (feature(self.options.packed_attributes, PACKED_ATTRIBUTES)
                | feature(has_homes, HOMES_AND_LINKS))
            .into(),
            chunk_bytes: self.options.chunk_bytes.into(),
            first_block_bytes: self.options.first_block_bytes.into(),
            created: self.created.into(),
            crc: 0.into(),
        };
        stored.crc = crc32c::crc32c(stored.as_bytes()).into();
        stored.as_bytes().to_vec()
    }

    #[doc(hidden)]
    pub fn decode(bytes: &[u8]) -> Result<Self, FsError> {
        let no = |why: &str| FsError::NotMountable(why.to_owned());
        let (stored, _) = Stored::read_from_prefix(bytes).map_err(|_| no("the superblock is too short"))?;
        if stored.magic != MAGIC {
            return Err(no("the superblock is not one of a file system"));
        }
        if stored.version.get() != VERSION {
            let version = stored.version.get();
            return Err(no(&format!("its format is version {version}, and this program knows {VERSION}")));
        }
        let mut unsigned = stored;
        unsigned.crc = 0.into();
        if bytes.len() != size_of::<Stored>() || crc32c::crc32c(unsigned.as_bytes()) != stored.crc.get() {
            return Err(no("the superblock is damaged"));
        }
        let unknown = stored.features.get() & !FEATURES_KNOWN;
        if unknown != 0 {
            return Err(no(&format!("it uses features {unknown:#x} that this program does not know")));
        }
        let options = FormatOptions {
            chunk_bytes: stored.chunk_bytes.get(),
            first_block_bytes: stored.first_block_bytes.get(),
            directory_class: ObjectClass(stored.directory_class.get()),
            file_class: ObjectClass(stored.file_class.get()),
            threshold: Threshold::from_bits(stored.threshold.get() as u8),
            packed_attributes: stored.features.get() & PACKED_ATTRIBUTES != 0,
        };
        options.check().map_err(|error| no(&error.to_string()))?;
        Ok(Self { options, created: stored.created.get() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_and_every_flipped_bit_is_seen() {
        let options =
            FormatOptions { file_class: S1, threshold: Threshold::from_bits(24), ..FormatOptions::default() };
        let superblock = Superblock { options, created: 12345 };
        let bytes = superblock.encode(true);
        assert!(Superblock::has_homes(&bytes) && !Superblock::has_homes(&superblock.encode(false)));
        assert_eq!(Superblock::decode(&bytes), Ok(superblock));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Superblock::decode(&flipped).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(Superblock::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
    }
}
