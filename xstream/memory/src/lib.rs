//! Memory for bulk data, and the rings that hand it from thread to thread.
//!
//! * [`Blocks`] are aligned memory with one owner.
//! * A [`Window`] is an exclusive range of such memory, or of a program's. It splits and joins without a copy.
//! * A [`Loan`] tells when nothing refers to a program's memory any more.
//! * A [`ring`] carries values from one thread to another.
//!
//! `ci/steps/50-asan.sh` runs the tests of this crate under AddressSanitizer and ThreadSanitizer.

mod blocks;
mod loan;
pub mod ring;
#[cfg(test)]
mod tests;
mod window;

pub use blocks::{BLOCK_BYTES, Blocks};
pub use loan::{LentBytes, Loan};
pub use window::Window;
