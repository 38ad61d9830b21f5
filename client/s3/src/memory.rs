//! Budgets for the memory that clients can make the process hold, beyond a small amount for each connection.
//!
//! A slow client holds its charge for minutes. So of each budget that a request cannot do without, a user gets no more than stays free.
//! One user can take a half, and a second one a quarter. N users leave 1/2^N of it.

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
pub static CHUNKS: Shares = Shares::new(96 << 20);
/// XML documents, which `s3s` holds as a whole.
pub static DOCUMENTS: Shares = Shares::new(96 << 20);
/// POST forms, which `s3s` holds as a whole too.
pub static FORMS: Shares = Shares::new(256 << 20);

/// Free bytes.
pub struct Budget(AtomicUsize);

/// Bytes of a budget, until this is dropped.
pub struct Charge {
    budget: &'static Budget,
    bytes: usize,
    share: Option<(&'static Shares, u32)>,
}

/// A budget that always leaves room for a further user.
pub struct Shares {
    budget: Budget,
    /// Bytes by user ID.
    held: Mutex<BTreeMap<u32, usize>>,
}

impl Shares {
    const fn new(bytes: usize) -> Self {
        Self { budget: Budget(AtomicUsize::new(bytes)), held: Mutex::new(BTreeMap::new()) }
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn charge(&'static self, uid: u32, bytes: usize) -> Option<Charge> {
        if bytes == 0 {
            return self.budget.charge(0);
        }
        let mut held = self.held();
        let (of_user, mut charge) = (held.entry(uid).or_default(), self.budget.charge(bytes)?);
        *of_user = Some(*of_user + bytes).filter(|sum| *sum <= self.budget.0.load(Relaxed))?;
        charge.share = Some((self, uid));
        Some(charge)
    }
}

impl Budget {
    pub fn charge(&'static self, bytes: usize) -> Option<Charge> {
        self.0.try_update(Relaxed, Relaxed, |free| free.checked_sub(bytes)).ok().map(|_| Charge {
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
