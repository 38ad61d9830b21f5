//! CRC32C that is also quick for a few bytes. The `crc32c` crate takes over 100 instructions to prepare each call.

#[cfg(target_arch = "x86_64")]
mod folding;

/// The checksum of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The checksum of the bytes that have `checksum`, followed by these.
#[inline]
pub fn crc32c_append(checksum: u32, bytes: &[u8]) -> u32 {
    // From this length on the library works on three streams at once.
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < 768 && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the feature that the function is compiled for.
        return unsafe { in_one_stream(checksum, bytes) };
    }
    of_many_bytes(checksum, bytes)
}

fn of_many_bytes(checksum: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("vpclmulqdq") && std::arch::is_x86_feature_detected!("avx512f") {
        // SAFETY: the processor has the features that the function is compiled for. AVX-512 includes SSE 4.2.
        return unsafe { folding::crc32c_append(checksum, bytes) };
    }
    crc32c::crc32c_append(checksum, bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn in_one_stream(checksum: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};
    let (quads, rest) = bytes.as_chunks::<32>();
    let (words, mut rest) = rest.as_chunks();
    let add = |sum, words: &[[u8; 8]]| {
        words.iter().fold(sum, |sum, word| _mm_crc32_u64(sum, u64::from_le_bytes(*word)))
    };
    let mut sum =
        add(quads.iter().fold(u64::from(!checksum), |sum, quad| add(sum, quad.as_chunks().0)), words) as u32;
    if let Some((half, bytes)) = rest.split_first_chunk() {
        (sum, rest) = (_mm_crc32_u32(sum, u32::from_le_bytes(*half)), bytes);
    }
    !rest.iter().fold(sum, |sum, byte| _mm_crc32_u8(sum, *byte))
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_agrees_with_the_library_on_long_data() {
        let bytes = Vec::from_iter((0..70_000usize).map(|at| (at * at / 7) as u8));
        for (start, end) in
            (0..65).flat_map(|start| (768 + start..70_000).step_by(997).map(move |end| (start, end)))
        {
            assert_eq!(
                super::crc32c_append(crc32c::crc32c(&bytes[..start]), &bytes[start..end]),
                crc32c::crc32c(&bytes[..end])
            );
        }
    }

    #[test]
    fn it_agrees_with_the_library_at_any_length_and_alignment() {
        let bytes = Vec::from_iter((0..800usize).map(|at| (at * at / 7) as u8));
        for (start, end) in (0..8).flat_map(|start| (start..800).map(move |end| (start, end))) {
            assert_eq!(
                super::crc32c_append(super::crc32c(&bytes[..start]), &bytes[start..end]),
                crc32c::crc32c(&bytes[..end])
            );
        }
    }
}
