//! Puts bytes with one checksum together from two versions, which may both be damaged.

use std::ops::Range;

use daos_xstream::BLOCK_BYTES;

/// Versions that differ in more blocks are only tried whole.
const DIFFERENCES_MAX: usize = 4;

/// Makes these `bytes` of `own` right with blocks of `other`. If no mixture is right, they stay as they were.
pub fn splice(own: &mut [u8], other: &[u8], bytes: Range<usize>, is_right: impl Fn(&[u8]) -> bool) -> bool {
    if is_right(&own[bytes.clone()]) {
        return true;
    }
    if is_right(&other[bytes.clone()]) {
        own[bytes.clone()].copy_from_slice(&other[bytes]);
        return true;
    }
    let starts = (bytes.start / BLOCK_BYTES * BLOCK_BYTES..bytes.end).step_by(BLOCK_BYTES);
    let blocks = starts.map(|start| start.max(bytes.start)..bytes.end.min(start + BLOCK_BYTES));
    let different =
        blocks.filter(|block| own[block.clone()] != other[block.clone()]).take(DIFFERENCES_MAX + 1);
    let different: Vec<_> = different.map(|block| (own[block.clone()].to_vec(), block)).collect();
    // The last mixture takes nothing of the other.
    different.len() <= DIFFERENCES_MAX
        && (0..1u32 << different.len()).rev().any(|taken| {
            for (index, (before, block)) in different.iter().enumerate() {
                own[block.clone()].copy_from_slice(if taken >> index & 1 == 1 {
                    &other[block.clone()]
                } else {
                    before
                });
            }
            is_right(&own[bytes.clone()])
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_in_different_blocks_is_mended_and_in_the_same_one_changes_nothing() {
        for (place, is_mended) in [(9000, true), (201, false)] {
            let (mut own, mut other) = (vec![0; 3 * BLOCK_BYTES], vec![0; 3 * BLOCK_BYTES]);
            (own[200], other[place], other[5]) = (1, 1, 1);
            assert_eq!(splice(&mut own, &other, 100..10_000, daos_xstream::is_zero), is_mended);
            assert_eq!((own[200], own[place], own[5]), (u8::from(!is_mended), 0, 0));
        }
    }
}
