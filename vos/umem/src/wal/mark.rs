//! How far the files of a heap have come, read without opening it.

use daos_xstream::{Env, Media, OpenOptions};

use crate::{
    store::StoreError,
    wal::{
        BLOCK, SuperBlock,
        frame::{FrameHeader, HEADER_BYTES, LogIdentity, claims_in},
        image::newest_batch,
        log_file::LogFile,
        newest::Claimed,
        recovery::{check_log_size, heap_path, log_path, read_super_block},
        replay::LogReader,
    },
};

/// How far behind a whole frame the next one is looked for.
const GAP_BYTES_MAX: u64 = 4 << 20;
/// More unreadable blocks behind the last whole frame may hide the end of the log.
pub(super) const UNREADABLE_MAX: u32 = 2;

/// How far the files of a heap have come. Frames are written one at a time, and so are the steps of checkpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogMark {
    /// How often the heap was opened.
    pub generation: u64,
    /// The number of the next frame.
    pub frame: u64,
    /// Where that frame goes in the log's file.
    pub log_offset: u64,
    /// The number of the next frame before the last opening; 0 if the log does not show it.
    pub earlier_frame: u64,
    /// Batches and super-blocks that were written.
    pub checkpoint_steps: u64,
    /// Frames before the end of the log are damaged or missing.
    pub has_gaps: bool,
}

/// The mark of the heap in `directory`. Damaged frames do not hide later ones.
pub(crate) async fn read<E: Env>(env: &E, directory: &str) -> Result<LogMark, StoreError> {
    let (heap_path, log_path) = (heap_path(directory), log_path(directory));
    let heap = env.media().open(&heap_path, OpenOptions::default()).await?;
    let (head, _) = read_super_block(&heap, &heap_path, true).await?;
    let log = LogFile::new(env.media().open(&log_path, OpenOptions::default()).await?);
    check_log_size(&log, &log_path, head.log_bytes)?;
    let mut mark = LogMark {
        generation: head.generation,
        frame: head.replay_sequence,
        checkpoint_steps: head.sequence + newest_batch(&heap, &head).await?,
        ..LogMark::default()
    };
    let mut reader = LogReader::new(log.clone(), head.replay_position);
    let (mut position, mut end, mut unreadable) = (head.replay_position, head.replay_position, Vec::new());
    let mut newest = None;
    while position < (head.replay_position + head.log_bytes).min(end + GAP_BYTES_MAX) {
        match whole_frame(&mut reader, &head, position).await {
            Ok(Some(header)) => {
                mark.has_gaps |= position > end;
                (mark.frame, end) = (header.sequence + 1, position + header.frame_bytes());
                if header.generation < head.generation {
                    mark.earlier_frame = mark.frame;
                }
                (position, newest) = (end, Some(header));
                unreadable.clear();
            }
            other => {
                unreadable.extend(other.err());
                position += BLOCK;
            }
        }
    }
    if let Some(error) = unreadable.into_iter().nth(UNREADABLE_MAX as usize) {
        return Err(error);
    }
    if let Some(header) = newest
        && matches!(has_blocks(env, directory, &mut reader, (&head, &header)).await, Ok(false))
    {
        (mark.frame, end) = (header.sequence, header.position);
    }
    Ok(LogMark { log_offset: log.place(end), has_gaps: mark.has_gaps || end < head.valid_position, ..mark })
}

/// The header of the frame at `position`, if a replay that came there would take it.
pub(super) async fn whole_frame(
    reader: &mut LogReader<impl daos_xstream::MediaFile>,
    head: &SuperBlock,
    position: u64,
) -> Result<Option<FrameHeader>, StoreError> {
    let identity = LogIdentity { uuid: head.uuid, key: head.log_key };
    let belongs = |header: &FrameHeader| {
        header.position == position
            && (position < head.valid_position || header.generation >= head.generation)
            && position + header.frame_bytes() <= head.replay_position + head.log_bytes
    };
    let block = reader.get_beside_damage(position, BLOCK).await?;
    let Some(header) = FrameHeader::parse(&identity, block).filter(belongs) else { return Ok(None) };
    let frame = reader.get_beside_damage(position, header.frame_bytes()).await?;
    Ok(header.matches(&identity, &frame[HEADER_BYTES..][..header.payload_bytes as usize]).then_some(header))
}

/// Whether the newest frame, which is whole, has the blocks of its claims here.
pub(super) async fn has_blocks<E: Env>(
    env: &E,
    directory: &str,
    reader: &mut LogReader<impl daos_xstream::MediaFile>,
    (head, header): (&SuperBlock, &FrameHeader),
) -> Result<bool, StoreError> {
    if header.position < head.valid_position || header.transactions == 0 {
        return Ok(true);
    }
    let frame = reader.get_beside_damage(header.position, header.frame_bytes()).await?;
    let claims = claims_in(header.transactions, &frame[HEADER_BYTES..][..header.payload_bytes as usize])
        .unwrap_or_default();
    let identity = LogIdentity { uuid: head.uuid, key: head.log_key };
    Ok(Box::pin(Claimed::read(env, (directory, identity), &claims, false)).await?.is_some())
}
