//! Ends a log before its first damaged frame, so that the heap opens without the later changes.

use daos_xstream::{Env, IoBuffer, open_alone};

use crate::{
    store::StoreError,
    wal::{
        BLOCK,
        frame::{FrameHeader, LogIdentity},
        log_file::LogFile,
        mark::{has_blocks, whole_frame},
        recovery::{check_log_size, log_path, read_promise},
        replay::LogReader,
    },
};

/// What a cut takes away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCut {
    /// Where the log ends afterwards.
    pub position: u64,
    /// The damaged frame and those behind it. 0: no later frame shows any damage.
    pub frames: u64,
    /// Blocks behind that position which cannot be read.
    pub unreadable_blocks: u64,
}

/// See [`Store::cut_log`](crate::Store::cut_log).
pub(crate) async fn cut<E: Env>(env: &E, directory: &str, writes: bool) -> Result<LogCut, StoreError> {
    let ((head, promised), path) = (read_promise(env, directory).await?, log_path(directory));
    let log = LogFile::new(open_alone(env, &path).await?);
    check_log_size(&log, &path, head.log_bytes)?;
    let (mut end, mut sequence) = (head.replay_position, head.replay_sequence);
    let mut reader = LogReader::new(log.clone(), end);
    let mut newest = None;
    while let Ok(Some(header)) = whole_frame(&mut reader, &head, end).await {
        (end, sequence) = (end + header.frame_bytes(), header.sequence + 1);
        newest = Some(header);
    }
    if end < promised {
        let what = "a frame is damaged, and the heap may hold later changes; the log cannot be cut there";
        return Err(StoreError::Damaged { file: path, offset: log.place(end), what: what.to_owned() });
    }
    let (mut cut, identity) =
        (LogCut { position: end, ..LogCut::default() }, LogIdentity { uuid: head.uuid, key: head.log_key });
    let mut blocks = Vec::new();
    for position in (end..head.replay_position + head.log_bytes).step_by(BLOCK as usize) {
        match reader
            .get_beside_damage(position, BLOCK)
            .await
            .map(|block| FrameHeader::parse(&identity, block))
        {
            Ok(Some(header)) if header.position == position && position > end => {
                cut.frames = cut.frames.max((header.sequence + 1).saturating_sub(sequence));
            }
            Ok(_) => continue,
            Err(_) => cut.unreadable_blocks += 1,
        }
        blocks.push(position);
    }
    // Blocks that cannot be read keep the heap from opening. And the frames that go may have overwritten those of the one before.
    if let Some(header) = newest.filter(|header| header.position >= promised)
        && match has_blocks(env, directory, &mut reader, (&head, &header)).await {
            Err(StoreError::Media(daos_xstream::MediaError::Failed(_))) => true,
            has_them => cut.frames > 0 && !has_them?,
        }
    {
        (cut.position, cut.frames) = (header.position, cut.frames + 1);
        blocks.splice(0..0, [header.position, end]);
    }
    // The nearest goes last: a cut that breaks off leaves a log that still does not open.
    for position in blocks.into_iter().rev().filter(|_| writes) {
        log.write(position, IoBuffer::zeroed(BLOCK as usize)).await.1?;
    }
    Ok(cut)
}
