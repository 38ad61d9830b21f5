//! The label of a drive and the records of a file table, behind right checksums: refused or understood, never a panic.
//! What is understood is written as something that is understood the same.
#![no_main]

use daos_drives::{Label, check_records};
use daos_xstream::BLOCK_BYTES;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let mut block = [b"DAOSDRIV\0\0\0\0", bytes].concat();
    block.resize(BLOCK_BYTES, 0);
    let checksum = crc32c::crc32c(&block[12..]);
    block[8..12].copy_from_slice(&checksum.to_le_bytes());
    if let Ok(label) = Label::parse(&block.repeat(2)) {
        assert!(label.bytes_offered() < label.bytes());
        assert_eq!(Label::parse(label.to_bytes().as_slice()), Ok(label));
    }
    if let Ok(snapshot) = check_records(bytes) {
        // The first replay may join runs that were assigned backwards.
        let joined = check_records(&snapshot).expect("a snapshot is sound");
        assert_eq!(check_records(&joined), Ok(joined));
    }
});
