//! Any bytes as a message: taken apart without a panic, and what is accepted is what its header says.
//! The same for batches, and for the notes and names of encrypted bulk transfers.
#![no_main]

// Included, because its crate would bring the ciphers into this build.
#[allow(dead_code)]
#[path = "../../xstream/secure/src/bulk/layout.rs"]
mod layout;

use daos_xstream::{
    RemoteBuffer,
    rpc::{BATCH_MESSAGES_MAX, Batch, HEADER_BYTES, Header},
};
use layout::{CHUNK_BYTES, Name, STRIDE_BYTES, Span, TAG_BYTES};
use libfuzzer_sys::fuzz_target;
use zerocopy::FromBytes;

fuzz_target!(|message: &[u8]| {
    notes(message);
    pull(message);
    batch(message);
    if let Some((count, messages)) = message.split_first() {
        batch(&[&[0x7c, 0xba, *count, 0, 0, 0, 0, 0], messages].concat());
    }
    if let Ok((header, body)) = Header::parse(message) {
        assert_eq!(body.len() + HEADER_BYTES, message.len());
        let _ = (header.opcode(), header.status(), header.handle());
    }
    // The same with checksums that hold, so that what lies behind them is reached.
    let mut sealed = message.to_vec();
    if let Some(body) = message.get(HEADER_BYTES..) {
        sealed[..2].copy_from_slice(&0xda05u16.to_le_bytes());
        sealed[52..56].copy_from_slice(&(body.len() as u32).to_le_bytes());
        sealed[56..60].copy_from_slice(&crc32c(body).to_le_bytes());
        let checksum = crc32c(&sealed[..60]).to_le_bytes();
        sealed[60..64].copy_from_slice(&checksum);
        match Header::parse(&sealed) {
            Ok((header, parsed)) => assert_eq!((header.handle().as_bytes().as_slice(), parsed), (&sealed[32..48], body)),
            Err(rejected) => {
                let _ = rejected.reason.status();
            }
        }
    }
});

/// The messages of a batch are as long as their headers say, and cover all of it.
fn batch(bytes: &[u8]) {
    let Some(batch) = Batch::parse(bytes) else { return };
    assert!(Header::parse(bytes).is_err() && (1..=BATCH_MESSAGES_MAX).contains(&batch.len()));
    assert_eq!(batch.clone().count(), usize::from(bytes[2]));
    let mut start = 8;
    for message in batch {
        assert_eq!(message, &bytes[start..start + message.len()]);
        assert_eq!(message[52..56], ((message.len() - HEADER_BYTES) as u32).to_le_bytes());
        start += message.len().next_multiple_of(8);
    }
    assert_eq!(start, bytes.len());
}

/// Notes have one encoding, and name only bytes of their exposure.
fn notes(plain: &[u8]) {
    let Some((notes, message)) = layout::split_notes(plain) else { return };
    let mut again = Vec::new();
    layout::put_notes(notes, message.is_some(), &mut again);
    again.extend_from_slice(message.unwrap_or_default());
    assert_eq!(again, plain);
    for range in notes.iter().filter_map(|note| note.range(1 << 20)) {
        assert!(range.start <= range.end && range.end <= 1 << 20);
    }
}

/// Whatever a request names, a pull moves the wanted bytes, and less than two chunks more.
fn pull(request: &[u8]) {
    let Ok(([key, offset, length, skip, bytes, known], _)) = <[u64; 6]>::read_from_prefix(request) else {
        return;
    };
    let (name, below) = Name::detach(RemoteBuffer { key, offset, length }, length);
    assert_eq!(name.attach(below.offset), Some(offset));
    assert_eq!(Name::new(name.owner(), name.serial_near(known)), name);
    let bytes = (bytes % (1 << 30)) as usize + 1;
    let Some(span) = Span::new(length, skip, bytes) else { return };
    let moved = (span.sealed.end - span.sealed.start) as usize;
    let plain = moved - moved.div_ceil(STRIDE_BYTES) * TAG_BYTES;
    assert_eq!(span.first * CHUNK_BYTES as u64 + span.wanted.start as u64, skip);
    assert_eq!(span.wanted.len(), bytes);
    assert!(span.wanted.end <= plain && plain < bytes + 2 * CHUNK_BYTES);
    assert!(layout::sealed_length(length).is_none_or(|all| span.sealed.end <= all));
}

/// CRC32C, bit by bit: nothing shared with what is tested.
fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0u32, |mut crc, byte| {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = crc >> 1 ^ (crc & 1) * 0x82f6_3b78;
        }
        crc
    })
}
