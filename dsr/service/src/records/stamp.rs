//! What a storage says of itself: whose changes it has.
//!
//! # Invariants
//!
//! * Whoever serves with a storage stamps it with his life before he changes anything. So two storages with the stamp of one life are equal, but for
//!   what is in doubt.
//! * While a storage is made equal it has no stamp.

use daos_dsm::rpc::hosting::VpoolName;
use daos_xstream::{IoBuffer, Media, MediaError};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    absences,
    doubts::{Compact, Doubts},
    sealed,
};
use crate::secondary::undo;

/// The variant of a UUID that holds the number of a term. No random UUID has it.
const NUMBERED: u64 = 0b111 << 61;

/// The stamp of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The start of an engine whose changes these are.
    pub life: Uuid,
    /// How they have come here; `None`: the engine has served with this storage.
    pub copied: Option<Copied>,
}

/// A storage had everything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// By this session of copying.
    pub session: u64,
    /// Where it may differ from the one that served.
    pub doubts: Doubts,
}

/// Tells the replicas of all terms apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampId {
    pub life: Uuid,
    /// `None` for the primary.
    pub session: Option<u64>,
}

fn path(vpool: VpoolName) -> String {
    format!("{}.stamp", vpool.folder())
}

impl Stamp {
    /// A name for a term, from its number and a random UUID. Numbers alone can repeat after the metadata has gone back.
    pub fn life_of(term: u64, random: Uuid) -> Uuid {
        Uuid::from_u64_pair(term, random.as_u64_pair().1 | NUMBERED)
    }

    pub(crate) fn id(&self) -> StampId {
        StampId { life: self.life, session: self.copied.as_ref().map(|copied| copied.session) }
    }

    /// The number of its term; 0 if the name is all random, as at feature level 1.
    pub fn term(&self) -> u64 {
        let (term, rest) = self.life.as_u64_pair();
        if rest & NUMBERED == NUMBERED { term } else { 0 }
    }

    /// Where a storage may differ from the one that served in the same life.
    pub fn doubts(&self) -> Doubts {
        self.copied.as_ref().map(|copied| copied.doubts.clone()).unwrap_or_default()
    }

    /// The stamp of a storage, if it has one that can be read.
    pub async fn of(media: &impl Media, vpool: VpoolName) -> Option<Self> {
        Self::read(media, &path(vpool)).await
    }

    pub(crate) async fn read(media: &impl Media, place: &str) -> Option<Self> {
        let bytes = sealed::read_bytes(media, place).await.ok()?;
        let mut stamp: Self = sealed::unseal(bytes.as_slice())?;
        if let Some((copied, Compact(doubts))) =
            stamp.copied.as_mut().zip(sealed::behind_first(bytes.as_slice()).and_then(sealed::unseal))
        {
            copied.doubts = doubts;
        }
        Some(stamp)
    }

    /// Stamps a storage. It is durable on return.
    pub async fn write(&self, media: &impl Media, vpool: VpoolName) -> Result<(), MediaError> {
        let (mut bytes, doubts) = (sealed::seal(self), self.doubts());
        if !doubts.fit_as_pieces() {
            bytes =
                IoBuffer::joined([bytes.as_slice(), sealed::seal(&Compact(doubts)).as_slice()].into_iter());
        }
        sealed::replace(media, &path(vpool), bytes).await
    }

    /// Stamps a storage that is about to serve in this life, and returns the stamp that it had. After an error it must not be changed.
    pub async fn replace(
        media: &impl Media,
        vpool: VpoolName,
        life: Uuid,
    ) -> Result<Option<Self>, MediaError> {
        // A crash may have left one beside the stamp.
        undo::remove(media, vpool).await?;
        let before = Self::of(media, vpool).await;
        if let Err(error) = (Self { life, copied: None }).write(media, vpool).await {
            // There may be no room. Without a stamp everything is compared.
            tracing::warn!(%error, "the storage gets no stamp");
            Self::remove(media, vpool).await?;
        }
        Ok(before)
    }

    /// Takes the stamp off a storage. That is durable on return.
    pub async fn remove(media: &impl Media, vpool: VpoolName) -> Result<(), MediaError> {
        media.remove(&path(vpool)).await?;
        sealed::remove(media, &absences::path(vpool)).await
    }
}
