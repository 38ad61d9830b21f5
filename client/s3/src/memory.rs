//! Budgets for the memory that clients can make the process hold, beyond a small amount for each connection.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// What a transfer moves at once without a charge.
pub const SMALL_PIECE: usize = 64 << 10;

/// Large pieces of objects. Without them a transfer is slower, and still works.
pub static PIECES: Budget = Budget(AtomicUsize::new(96 << 20));
/// Signed chunks beyond a small piece.
pub static CHUNKS: Budget = Budget(AtomicUsize::new(48 << 20));
/// XML documents, which `s3s` holds as a whole.
pub static DOCUMENTS: Budget = Budget(AtomicUsize::new(48 << 20));
/// POST forms. They are apart because `s3s` also reads those of clients without a key.
pub static FORMS: Budget = Budget(AtomicUsize::new(128 << 20));

/// Free bytes.
pub struct Budget(AtomicUsize);

/// Bytes of a budget, until this is dropped.
pub struct Charge(&'static Budget, usize);

impl Budget {
    pub fn charge(&'static self, bytes: usize) -> Option<Charge> {
        self.0
            .fetch_update(Relaxed, Relaxed, |free| free.checked_sub(bytes))
            .ok()
            .map(|_| Charge(self, bytes))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.0.fetch_add(self.1, Relaxed);
    }
}

/// Bytes that keep their charge as long as anything refers to them.
pub fn charged(bytes: impl AsRef<[u8]> + Send + 'static, charge: Option<Charge>) -> bytes::Bytes {
    struct Owner<T> {
        bytes: T,
        _charge: Option<Charge>,
    }
    impl<T: AsRef<[u8]>> AsRef<[u8]> for Owner<T> {
        fn as_ref(&self) -> &[u8] {
            self.bytes.as_ref()
        }
    }
    bytes::Bytes::from_owner(Owner { bytes, _charge: charge })
}
