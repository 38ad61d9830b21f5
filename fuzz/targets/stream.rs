//! Any bytes as a stream of `daos container send`, as they are and with forged checksums. The reader never panics. Frames that it
//! accepts are the same after another write and read.
#![no_main]

use daos_dsr::stream::{Frame, MAGIC, StreamReader, StreamWriter, VERSION};
use libfuzzer_sys::fuzz_target;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Gives each whole frame the right checksum.
fn forge(stream: &mut [u8]) -> Option<()> {
    let (mut rest, mut checksum) = (stream.get_mut(MAGIC.len() + 4..)?, u64::from(VERSION));
    loop {
        let length = u32::from_le_bytes(*rest.get(4..)?.first_chunk()?) as usize;
        let (frame, behind) = rest.split_at_mut_checked(8 + length)?;
        let (place, next) = behind.split_first_chunk_mut()?;
        checksum = xxh3_64_with_seed(frame, checksum);
        (*place, rest) = (checksum.to_le_bytes(), next);
    }
}

fn check(stream: &[u8]) {
    let Ok(frames) = StreamReader::new(stream).collect::<Result<Vec<Frame>, _>>() else { return };
    let mut written = Vec::new();
    let mut writer = StreamWriter::new(&mut written);
    frames.iter().for_each(|frame| writer.write(frame).unwrap());
    assert_eq!(StreamReader::new(&written[..]).collect::<Result<Vec<_>, _>>().unwrap(), frames);
}

fuzz_target!(|stream: &[u8]| {
    check(stream);
    let mut forged = stream.to_vec();
    forge(&mut forged);
    check(&forged);
});
