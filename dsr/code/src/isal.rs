//! The arithmetic of GF(2^8), by Intel's ISA-L.
//!
//! # Invariant
//!
//! * Every length is checked here, so that no caller can make the library leave a buffer.

#![allow(unsafe_code, reason = "the binding to a library in C")]

use std::ffi::c_int;

#[link(name = "isal")]
unsafe extern "C" {
    pub safe fn gf_mul(one: u8, other: u8) -> u8;
    pub safe fn gf_inv(element: u8) -> u8;
    fn gf_invert_matrix(matrix: *mut u8, inverse: *mut u8, order: c_int) -> c_int;
    fn ec_init_tables(inputs: c_int, outputs: c_int, matrix: *const u8, tables: *mut u8);
    fn ec_encode_data(
        bytes: c_int,
        inputs: c_int,
        outputs: c_int,
        tables: *const u8,
        from: *const *const u8,
        to: *const *mut u8,
    );
}

/// Bytes of tables for each element of a matrix.
const TABLE_BYTES: usize = 32;

fn int(count: usize) -> c_int {
    count.try_into().expect("matrices and cells are small")
}

/// The inverse of a square matrix, row after row, if it has one.
pub fn invert(mut matrix: Vec<u8>, order: usize) -> Option<Vec<u8>> {
    assert_eq!(matrix.len(), order * order);
    let mut inverse = vec![0; matrix.len()];
    // SAFETY: both have `order` × `order` bytes.
    let is_regular = unsafe { gf_invert_matrix(matrix.as_mut_ptr(), inverse.as_mut_ptr(), int(order)) } == 0;
    is_regular.then_some(inverse)
}

/// A matrix in the form in which the library multiplies by it.
pub struct Tables {
    inputs: usize,
    bytes: Vec<u8>,
}

impl Tables {
    /// Those of a matrix with a row of `inputs` elements for each output.
    pub fn new(matrix: &[u8], inputs: usize) -> Self {
        assert!(!matrix.is_empty() && matrix.len().is_multiple_of(inputs));
        let mut bytes = vec![0; matrix.len() * TABLE_BYTES];
        // SAFETY: it reads each element of the matrix, and writes `TABLE_BYTES` for it.
        unsafe {
            ec_init_tables(int(inputs), int(matrix.len() / inputs), matrix.as_ptr(), bytes.as_mut_ptr())
        };
        Self { inputs, bytes }
    }

    /// Computes the outputs.
    pub fn multiply(&self, inputs: &[&[u8]], outputs: &mut [&mut [u8]]) {
        assert!(
            inputs.len() == self.inputs && inputs.len() * outputs.len() * TABLE_BYTES == self.bytes.len()
        );
        let bytes = inputs[0].len();
        assert!(
            inputs.iter().all(|input| input.len() == bytes)
                && outputs.iter().all(|output| output.len() == bytes)
        );
        let from: Vec<_> = inputs.iter().map(|input| input.as_ptr()).collect();
        let to: Vec<_> = outputs.iter_mut().map(|output| output.as_mut_ptr()).collect();
        // SAFETY: there are as many buffers as the tables were made for. Each has `bytes` bytes, and outputs are borrowed exclusively.
        unsafe {
            ec_encode_data(
                int(bytes),
                int(from.len()),
                int(to.len()),
                self.bytes.as_ptr(),
                from.as_ptr(),
                to.as_ptr(),
            )
        };
    }
}
