//! Budgets for the memory that clients can make the process hold, beyond a small amount for each connection.
//!
//! A slow client holds its charge for minutes. So one user gets only a share of each budget that a request cannot do without.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// What a transfer moves at once without a charge.
pub const SMALL_PIECE: usize = 64 << 10;

/// Large pieces of objects. Without them a transfer is slower, and still works.
pub static PIECES: Budget = Budget(AtomicUsize::new(96 << 20));
/// Signed chunks beyond a small piece.
pub static CHUNKS: Shares = Shares::new(64 << 20, 48 << 20);
/// XML documents, which `s3s` holds as a whole.
pub static DOCUMENTS: Shares = Shares::new(64 << 20, 48 << 20);
/// POST forms, which `s3s` holds as a whole too.
pub static FORMS: Shares = Shares::new(192 << 20, 128 << 20);

/// Free bytes.
pub struct Budget(AtomicUsize);

/// Bytes of a budget, until this is dropped.
pub struct Charge {
    budget: &'static Budget,
    bytes: usize,
    share: Option<(&'static Shares, u32)>,
}

/// A budget with a limit for each user.
pub struct Shares {
    budget: Budget,
    user_bytes_max: usize,
    /// Bytes by user ID.
    held: Mutex<BTreeMap<u32, usize>>,
}

impl Shares {
    const fn new(bytes: usize, user_bytes_max: usize) -> Self {
        Self { budget: Budget(AtomicUsize::new(bytes)), user_bytes_max, held: Mutex::new(BTreeMap::new()) }
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn charge(&'static self, uid: u32, bytes: usize) -> Option<Charge> {
        let mut charge = self.budget.charge(bytes)?;
        if bytes > 0 {
            let mut held = self.held();
            let of_user = held.entry(uid).or_default();
            *of_user = of_user.checked_add(bytes).filter(|sum| *sum <= self.user_bytes_max)?;
            charge.share = Some((self, uid));
        }
        Some(charge)
    }
}

impl Budget {
    pub fn charge(&'static self, bytes: usize) -> Option<Charge> {
        self.0.fetch_update(Relaxed, Relaxed, |free| free.checked_sub(bytes)).ok().map(|_| Charge {
            budget: self,
            bytes,
            share: None,
        })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.0.fetch_add(self.bytes, Relaxed);
        if let Some((shares, uid)) = self.share {
            shares.held().entry(uid).and_modify(|held| *held -= self.bytes);
        }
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
