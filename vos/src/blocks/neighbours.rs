//! One read for many short pieces that lie close together, as those of an extent that was overwritten here and there.

use daos_xstream::{Env, IoBuffer, MediaFile, join_all};

use super::BlockRef;
use crate::{Error, Pool};

/// Reading a gap of up to so many bytes costs less than another read.
const GAP_BYTES_MAX: u64 = 32 << 10;
/// Pieces in one read, and reads that overlap. That bounds their memory.
const AT_ONCE: usize = 16;

impl<E: Env> Pool<E> {
    /// As [`load`](Self::load) for each of these, in their order.
    pub async fn load_all(&self, places: &[&BlockRef]) -> Result<Vec<IoBuffer>, Error> {
        let mut sorted: Vec<_> = places.iter().copied().enumerate().collect();
        sorted.sort_unstable_by_key(|(_, place)| place.position);
        let file_of =
            |place: &BlockRef| self.0.blocks.as_ref().map(|tier| tier.series.index_of(place.position));
        let groups = sorted.chunk_by(|(_, one), (_, next)| {
            !next.is_far()
                && !next.is_hollow()
                && next.position <= one.bytes_of_tier().end + GAP_BYTES_MAX
                && file_of(one) == file_of(next)
        });
        let load = async |group: &[(usize, &BlockRef)]| {
            let (span, mut loaded) = (self.read_span(group).await, Vec::new());
            for (index, place) in group {
                let sound = span.as_ref().and_then(|(start, bytes)| {
                    let (first, skip) = ((place.position - start) as usize, place.skip as usize);
                    let wanted = first + skip..first + skip + place.length as usize;
                    place.damaged_chunk(first, bytes.as_slice()).is_none().then(|| bytes.part(wanted))
                });
                loaded.push(match sound {
                    Some(bytes) => (*index, Ok(bytes)),
                    // This also mends.
                    None => (*index, self.load(place).await),
                });
            }
            loaded
        };
        let mut loaded = Vec::new();
        for some in Vec::from_iter(groups.flat_map(|group| group.chunks(AT_ONCE))).chunks(AT_ONCE) {
            loaded.extend(join_all(some.iter().copied().map(&load)).await.into_iter().flatten());
        }
        loaded.sort_unstable_by_key(|(index, _)| *index);
        loaded.into_iter().map(|(_, bytes)| bytes).collect()
    }

    /// The position and bytes of the blocks from the first of several places to the last.
    async fn read_span(&self, group: &[(usize, &BlockRef)]) -> Option<(u64, IoBuffer)> {
        let tier = self.0.blocks.as_ref().filter(|_| group.len() > 1)?;
        let (start, mut end) = (group[0].1.blocks().ok()?.0, 0);
        for (_, place) in group {
            end = place.blocks().map(|(start, length)| start + length).ok()?.max(end);
        }
        if self.0.store.is_deferred(&(start..end)) {
            return None;
        }
        let (file, offset) = tier.series.locate(start);
        let (bytes, read) = file.read(offset, IoBuffer::for_overwrite((end - start) as usize)).await;
        read.ok().map(|()| (start, bytes.into_shared()))
    }
}
