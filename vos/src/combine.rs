//! The CRC32C of chunks in a row, from theirs.

use std::sync::LazyLock;

use daos_types::Checksum;
use daos_xstream::BLOCK_BYTES;

/// What each byte of a checksum contributes when a block follows. `crc32c_combine` works that out anew in each call, which takes microseconds.
static SHIFTS: LazyLock<[[u32; 256]; 4]> = LazyLock::new(|| {
    std::array::from_fn(|place| {
        let bits: [u32; 8] =
            std::array::from_fn(|bit| crc32c::crc32c_combine(1 << (8 * place + bit), 0, BLOCK_BYTES));
        std::array::from_fn(|byte| {
            (0..8).filter(|bit| byte >> bit & 1 == 1).fold(0, |sum, bit| sum ^ bits[bit])
        })
    })
});

/// `None` unless all chunks behind the first are whole blocks.
pub(crate) fn checksums(chunks: &[(u32, Checksum)]) -> Option<Checksum> {
    let shift = |sum: u32, _| {
        SHIFTS.iter().zip(sum.to_le_bytes()).fold(0, |sum, (table, byte)| sum ^ table[usize::from(byte)])
    };
    let ((_, first), rest) = chunks.split_first()?;
    rest.iter().try_fold(*first, |sum, &(length, next)| {
        let length = length as usize;
        length
            .is_multiple_of(BLOCK_BYTES)
            .then(|| Checksum((0..length / BLOCK_BYTES).fold(sum.0, shift) ^ next.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_checksum_of_all_bytes() {
        let parts = [100, 4096, 32768, 4096, 5]
            .map(|length: usize| Vec::from_iter((0..length).map(|at| (at * at / 7 + length) as u8)));
        let chunks = parts.each_ref().map(|part| (part.len() as u32, Checksum(daos_crc::crc32c(part))));
        for count in 1..5 {
            assert_eq!(
                checksums(&chunks[..count]),
                Some(Checksum(daos_crc::crc32c(&parts[..count].concat())))
            );
        }
        assert_eq!(checksums(&chunks), None);
    }
}
