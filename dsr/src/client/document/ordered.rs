//! Keys of a document, shard by shard: for listings that several processes share, and for the least and greatest key.

use daos_dsm::rpc::object::anchor_after;
use daos_types::{Epoch, KeyOrder};
use daos_xstream::boxed;

use super::Document;
use crate::client::{Anchor, DsrError, Enumeration, Listing, Page, TargetObjects, all};

/// Keys that one step of a search asks for.
const PAGE_KEYS: u32 = 256;

/// Keys that lie on one shard, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeysOf<'a> {
    /// The distribution keys of a shard.
    Shard(u32),
    /// The attribute keys of a distribution key.
    Dkey(&'a [u8]),
}

/// An end of the order of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The least.
    Least,
    /// The greatest.
    Greatest,
}

impl KeysOf<'_> {
    /// The anchor from which their listing goes on behind a key, whether that is there or not.
    pub fn anchor_after(key: &[u8]) -> Anchor {
        Anchor::from_bytes(&anchor_after(key))
    }
}

impl<T: TargetObjects> Document<T> {
    /// How many shards it has, and which of them holds a dkey.
    #[boxed]
    pub async fn shards_and_place_of(&self, dkey: &[u8]) -> Result<(u32, u32), DsrError> {
        self.0.learn_layout().await?;
        Ok((self.0.striping().shards(), self.0.striping().shard_of_key(dkey)))
    }

    /// Lists keys of one shard, at most `keys_max` at once. Only the last page is empty.
    #[boxed]
    pub async fn list_shard(
        &self,
        epoch: Epoch,
        of: KeysOf<'_>,
        anchor: &Anchor,
        keys_max: u32,
    ) -> Result<Page<Vec<u8>>, DsrError> {
        let list = async || {
            let (at, listing) = match of {
                KeysOf::Shard(shard) if shard >= self.0.striping().shards() => {
                    return Err(DsrError::BadAnchor);
                }
                KeysOf::Shard(shard) => (self.0.shard(shard)?, Listing::Dkeys),
                KeysOf::Dkey(dkey) => (self.shard(dkey)?, Listing::Akeys(dkey)),
            };
            let mut anchor = anchor.to_bytes().to_vec();
            loop {
                let enumeration = Enumeration { listing, anchor: &anchor, keys_max };
                let page = self.0.targets().enumerate(at, epoch, enumeration).await?;
                match page.next {
                    Some(next) if page.keys.is_empty() => anchor = next,
                    next => {
                        return Ok(Page { items: page.keys, next: next.as_deref().map(Anchor::from_bytes) });
                    }
                }
            }
        };
        self.0.repeat(list).await
    }

    /// The integer dkey, or with `dkey` its akey, that is nearest to one end. With `beyond` only those count that are further from it.
    #[boxed]
    pub async fn outermost(
        &self,
        epoch: Epoch,
        dkey: Option<&[u8]>,
        end: End,
        beyond: Option<u64>,
    ) -> Result<Option<u64>, DsrError> {
        let order = if dkey.is_some() { self.id().akey_order() } else { self.id().dkey_order() };
        if order != KeyOrder::Integer {
            return Err(DsrError::Invalid(format!("these keys of object {} are no integers", self.id())));
        }
        let lists: Vec<_> = match dkey {
            Some(dkey) => vec![KeysOf::Dkey(dkey)],
            None => (0..self.shards_and_place_of(b"").await?.0).map(KeysOf::Shard).collect(),
        };
        let search = async |of| match (end, beyond) {
            (End::Least, _) => Ok(self.numbers_after(epoch, of, beyond, 1).await?.0.first().copied()),
            (End::Greatest, Some(0)) => Ok(None),
            (End::Greatest, _) => self.greatest(epoch, of, beyond.map_or(u64::MAX, |key| key - 1)).await,
        };
        let found = all(lists.into_iter().map(search).collect()).await;
        let found = found.into_iter().collect::<Result<Vec<_>, DsrError>>()?.into_iter().flatten();
        Ok(if end == End::Least { found.min() } else { found.max() })
    }

    /// Targets list keys upwards only. So this bisects, unless the first page has them all.
    async fn greatest(&self, epoch: Epoch, of: KeysOf<'_>, mut most: u64) -> Result<Option<u64>, DsrError> {
        let (mut found, mut after) = (None, None);
        loop {
            let (keys, has_more) = self.numbers_after(epoch, of, after, PAGE_KEYS).await?;
            let low = match (keys.iter().copied().rfind(|key| *key <= most), found.zip(after)) {
                (Some(key), _) if !has_more || keys.last() != Some(&key) => return Ok(Some(key)),
                (Some(key), _) => key,
                (None, Some((low, middle))) => {
                    most = middle;
                    low
                }
                (None, None) => return Ok(None),
            };
            if low == most {
                return Ok(Some(low));
            }
            (found, after) = (Some(low), Some(low + (most - low) / 2));
        }
    }

    /// The next keys, and whether there may be more.
    async fn numbers_after(
        &self,
        epoch: Epoch,
        of: KeysOf<'_>,
        after: Option<u64>,
        keys_max: u32,
    ) -> Result<(Vec<u64>, bool), DsrError> {
        let anchor = after.map(|key| KeysOf::anchor_after(&key.to_le_bytes())).unwrap_or_default();
        let page = self.list_shard(epoch, of, &anchor, keys_max).await?;
        let numbers = page.items.into_iter().map(|key| key.try_into().map(u64::from_le_bytes));
        let numbers = numbers.collect::<Result<_, _>>().map_err(|_| DsrError::corrupt("a key", self.id()))?;
        Ok((numbers, page.next.is_some()))
    }
}
