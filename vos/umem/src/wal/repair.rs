//! Where a replay finds no whole frame, it asks the replicas for one.
//!
//! # Invariant
//!
//! * A replica that lacks writes may have another frame at the same position, which was never acknowledged. Its frame is taken only
//!   if this log shows that it had the same one.

use daos_xstream::{Defect, Env};

use crate::{
    splice,
    wal::{
        BLOCK,
        frame::{FrameHeader, HEADER_BYTES},
        replay::Replay,
    },
};

/// A log ends at a damaged frame, although a replica has it.
pub const UNASKED_FRAME: Defect = Defect::Named("unasked-frame");
/// A frame is taken from any replica that has one at its position.
pub const FOREIGN_FRAME: Defect = Defect::Named("foreign-frame");

impl<E: Env> Replay<'_, E> {
    /// Writes here what replicas have at the replay's position. False: they have nothing better.
    pub(super) async fn repair(&self, env: &E) -> bool {
        let (log, position) = (&self.reader.log, self.position);
        if position + BLOCK > self.limit || env.has_defect(UNASKED_FRAME) {
            return false;
        }
        let is_trusted = log.are_replicas_in_sync() || env.has_defect(FOREIGN_FRAME);
        let own = log.salvage(position, BLOCK).await;
        let others = log.versions(position, &own).await;
        let mut headers: Vec<_> =
            others.iter().chain([&own]).filter_map(|block| self.next_header(block)).collect();
        headers.dedup();
        for header in &headers {
            let is_ours =
                is_trusted || header.has_left(&own) || headers.len() == 1 && self.fits_between(header).await;
            if is_ours && let Some(frame) = self.assemble(header).await {
                return log.repair(position, &frame).await;
            }
        }
        // The log ends here, at a block that cannot be read.
        match others.first().filter(|_| is_trusted && headers.is_empty() && self.unreadable.is_some()) {
            Some(block) => log.repair(position, block).await,
            None => false,
        }
    }

    /// Whether the frame after this one is here, and of its generation, and a replica shares the last or the next frame with
    /// changes. Empty frames prove nothing: two replicas that have opened apart write the same ones.
    async fn fits_between(&self, header: &FrameHeader) -> bool {
        let (log, end) = (&self.reader.log, header.position + header.frame_bytes());
        let parse = |block: &[u8]| FrameHeader::parse(&self.identity, block);
        let next = parse(&log.salvage(end, BLOCK).await);
        let is_next = |next: &FrameHeader| (next.position, next.sequence) == (end, header.sequence + 1);
        let is_alike = |other: &FrameHeader| other.generation == header.generation;
        let Some(next) = next.filter(is_next).filter(is_alike) else { return false };
        let beyond = end + next.frame_bytes();
        let later = parse(&log.salvage(beyond, BLOCK).await).filter(|later| later.position == beyond);
        for neighbour in [self.last, Some(next), later]
            .into_iter()
            .flatten()
            .filter(|other| is_alike(other) && other.payload_bytes > 0)
        {
            let others = log.versions(neighbour.position, &[0; BLOCK as usize]).await;
            if others.iter().any(|block| parse(block) == Some(neighbour)) {
                return true;
            }
        }
        false
    }

    /// The whole frame with this header, of blocks from here and from one replica.
    async fn assemble(&self, header: &FrameHeader) -> Option<Vec<u8>> {
        let mut frame = self.reader.log.salvage(header.position, header.frame_bytes()).await;
        let is_whole = |frame: &[u8]| {
            FrameHeader::parse(&self.identity, frame) == Some(*header)
                && header.matches(&self.identity, &frame[HEADER_BYTES..][..header.payload_bytes as usize])
        };
        let others = self.reader.log.versions(header.position, &frame).await;
        others.iter().any(|other| splice(&mut frame, other, 0..other.len(), is_whole)).then_some(frame)
    }
}
