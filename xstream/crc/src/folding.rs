//! CRC32C by carry-less multiplication of 512 bits, which is twice as fast as the instruction for CRC32C.
//!
//! A block of 16 bytes is *folded* over a distance: it is multiplied by a power of x, and added to the block that lies so far behind it.
//! That keeps the remainder. In the end 64 bytes are left, which go through the instruction.

use std::{arch::x86_64::*, array, mem::transmute};

use super::in_one_stream;

const POLYNOMIAL: u32 = 0x82f6_3b78;

/// x to this power, modulo the polynomial. The lowest bit is the highest coefficient, as in the checksum.
const fn power_of_x(mut exponent: u32) -> u64 {
    let mut power = 1 << 31;
    while exponent > 0 {
        (power, exponent) = ((power >> 1) ^ ((power & 1) * POLYNOMIAL), exponent - 1);
    }
    power as u64
}

/// What the two halves of each block are multiplied by, for a distance of so many bytes.
const fn factors(bytes: u32) -> __m512i {
    // SAFETY: all bits are valid in both.
    unsafe { transmute([[power_of_x(8 * bytes + 31), power_of_x(8 * bytes - 33)]; 4]) }
}

#[inline]
#[target_feature(enable = "avx512f,vpclmulqdq")]
fn fold(blocks: __m512i, factors: __m512i, onto: __m512i) -> __m512i {
    const XOR_OF_THREE: i32 = 0x96;
    let (first, second) =
        (_mm512_clmulepi64_epi128::<0>(blocks, factors), _mm512_clmulepi64_epi128::<0x11>(blocks, factors));
    _mm512_ternarylogic_epi64::<XOR_OF_THREE>(first, second, onto)
}

#[inline]
fn load(bytes: &[u8; 256]) -> [__m512i; 4] {
    // SAFETY: all bits are valid in both.
    array::from_fn(|lane| unsafe { transmute::<[u8; 64], __m512i>(bytes.as_chunks().0[lane]) })
}

#[target_feature(enable = "avx512f,vpclmulqdq")]
pub(super) fn crc32c_append(checksum: u32, bytes: &[u8]) -> u32 {
    let ([first, rounds @ ..], rest) = bytes.as_chunks() else { return in_one_stream(checksum, bytes) };
    let mut sums = load(first);
    sums[0] = _mm512_xor_si512(sums[0], _mm512_zextsi128_si512(_mm_cvtsi32_si128((!checksum).cast_signed())));
    for round in rounds {
        for (sum, next) in sums.iter_mut().zip(load(round)) {
            *sum = fold(*sum, const { factors(256) }, next);
        }
    }
    let mut sum = sums[0];
    for next in &sums[1..] {
        sum = fold(sum, const { factors(64) }, *next);
    }
    // SAFETY: all bits are valid in both.
    let left = unsafe { transmute::<__m512i, [u8; 64]>(sum) };
    // They hold the start value already.
    in_one_stream(in_one_stream(u32::MAX, &left), rest)
}
