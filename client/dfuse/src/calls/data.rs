//! The bytes of open files: reading, writing, syncing, and holes.

use std::ops::Range;

use daos::{FsError, fs::Seek};
use rustix::fs::{FallocateFlags, OFlags};

use crate::{
    calls::{Call, appends, files, flags, mapped_writes, privileges, quotas},
    errors::{EINVAL, EIO, ENOSPC, ENXIO, EOPNOTSUPP, EPERM, ESTALE},
    fuse::abi::{
        FSYNC_FDATASYNC, FallocateIn, FsyncIn, LseekIn, SizeOut, TRANSFER_LOCKOWNER, TransferIn, WRITE_CACHE,
        WRITE_KILL_SUIDGID,
    },
    state::{
        answers::{Data, Outcome, Reply},
        files::OpenFile,
        mappings::Route,
        tree::Tree,
    },
};

fn bytes_of(asked: &TransferIn) -> Range<u64> {
    asked.offset..asked.offset.saturating_add(asked.size.into())
}

pub async fn read(tree: &Tree, call: &Call) -> Outcome {
    let asked: TransferIn = call.arguments().take()?;
    let file = files::to_read(tree, call, asked.handle).await?;
    let transfer = if asked.transfer_flags & TRANSFER_LOCKOWNER == 0 {
        file.entry.pages.note_filled();
        let transfer = tree.transfers.begin(file.entry.number, Route::Cache, bytes_of(&asked)).await;
        transfer.renew_pages();
        Some(transfer)
    } else {
        None
    };
    let parts = file.fs().read_parts(&file.node, asked.offset, asked.size as usize).await?;
    file.check_version(file.node.version())?;
    let (size, length) = (&file.entry.pages.size, parts.iter().map(|part| part.len() as u64).sum::<u64>());
    // The kernel takes a short read into its cache for the end of the file.
    if transfer.is_some() && length < asked.size.into() && asked.offset + length < size.newest() {
        size.note_told(asked.offset + length, tree.now());
    }
    if transfer.is_some() && file.entry.pages.may_be_mapped() {
        tree.originals.note_filled(tree, file.entry.number, bytes_of(&asked), &parts.concat());
    }
    Ok(Reply { data: Some(Data { parts, _transfer: transfer }), ..Reply::default() })
}

pub async fn write(tree: &Tree, call: &Call) -> Outcome {
    let mut arguments = call.arguments();
    let asked: TransferIn = arguments.take()?;
    let (data, file) = (arguments.bytes(asked.size)?, OpenFile::get(tree, asked.handle)?);
    let (entry, flags) = (&file.entry, OFlags::from_bits_retain(asked.open_flags));
    // A page of a mapping has its place already, and nobody would hear of a refusal.
    let is_mapped = asked.transfer_flags & WRITE_CACHE != 0;
    let has_append_flag = flags.contains(OFlags::APPEND) && !is_mapped;
    if !is_mapped && (flags::is_immutable(entry) || flags::is_append_only(entry) && !has_append_flag) {
        return Err(EPERM);
    }
    if has_append_flag {
        quotas::check_append(tree, entry, asked.size.into()).await?;
    } else if !is_mapped {
        quotas::check_growth(tree, entry, bytes_of(&asked).end).await?;
    }
    privileges::remove(tree, call, entry, asked.transfer_flags & WRITE_KILL_SUIDGID != 0).await?;
    let direct = match !is_mapped && asked.transfer_flags & TRANSFER_LOCKOWNER != 0 {
        true => Some(tree.transfers.begin(entry.number, Route::Direct, bytes_of(&asked)).await),
        false => None,
    };
    let appends = !is_mapped && appends::is_append(tree, call, &file, &asked).await?;
    if appends && call.is_resent() {
        return Err(EIO);
    }
    let extends = entry.pages.size.may_be(asked.offset) || bytes_of(&asked).end > entry.pages.size.newest();
    match (appends, has_append_flag) {
        (true, false) => Box::pin(quotas::check_append(tree, entry, asked.size.into())).await?,
        (false, true) if flags::is_append_only(entry) => return Err(EPERM),
        (false, true) => Box::pin(quotas::check_growth(tree, entry, bytes_of(&asked).end)).await?,
        _ => {}
    }
    let written = match appends {
        false if is_mapped => Box::pin(mapped_writes::write_back(tree, &file, asked.offset, data)).await,
        true => file.fs().append(&file.node, data).await,
        false => file.fs().write_bytes(&file.node, asked.offset, call.share(data)).await,
    };
    entry.pages.distrust();
    let size = written? as u32;
    if !is_mapped && direct.is_none() && entry.pages.may_be_mapped() {
        tree.originals.note_written(tree, entry.number, asked.offset, &data[..size as usize]);
    }
    if let Some(direct) = direct.filter(|_| size > 0 && entry.pages.may_be_mapped_stale(tree)) {
        Box::pin(direct.drop_pages(tree, size.into())).await;
    }
    // `O_SYNC` includes the bit of `O_DSYNC`.
    if flags.intersects(OFlags::SYNC | OFlags::DIRECT) || flags::is_synchronous(entry) {
        Box::pin(file.fs().sync(&file.node, !flags.contains(OFlags::SYNC))).await?;
    }
    if !is_mapped {
        let end = asked.offset + u64::from(size);
        entry.pages.size.note_reached(end);
        if extends {
            entry.pages.size.note_extended(end);
        }
    }
    Ok(Reply::of(&SizeOut { size, unused: 0 }))
}

/// A tree that can only be read has nothing to store.
fn stored(synced: Result<(), FsError>) -> Outcome {
    match synced {
        Ok(()) | Err(FsError::ReadOnly) => Ok(Reply::default()),
        Err(error) => Err(error.into()),
    }
}

pub async fn sync(tree: &Tree, call: &Call) -> Outcome {
    let asked: FsyncIn = call.arguments().take()?;
    let file = files::to_read(tree, call, asked.handle).await?;
    stored(file.fs().sync(&file.node, asked.flags & FSYNC_FDATASYNC != 0).await)
}

/// `fsync` of a folder stores all that the mount has gathered.
pub async fn sync_all(tree: &Tree, call: &Call) -> Outcome {
    // What a lost session had gathered is gone.
    if tree.nodes.get(call.node()).is_err_and(|refused| refused == ESTALE) {
        return Err(EIO);
    }
    let synced = tree.session().top.fs.sync_all().await;
    if tree.has_lost_changes.take() { Err(EIO) } else { stored(synced) }
}

/// Removes a range of a file, or sees to it that there is room for one. Nothing is set aside: a later write may still find the pool
/// full.
pub async fn allocate(tree: &Tree, call: &Call) -> Outcome {
    let asked: FallocateIn = call.arguments().take()?;
    let (file, mode) = (OpenFile::get(tree, asked.handle)?, FallocateFlags::from_bits_retain(asked.mode));
    let (action, end) = (mode - FallocateFlags::KEEP_SIZE, asked.offset.saturating_add(asked.length));
    let size_min = if mode.contains(FallocateFlags::KEEP_SIZE) { 0 } else { end };
    if flags::is_immutable(&file.entry) || flags::is_append_only(&file.entry) && !action.is_empty() {
        return Err(EPERM);
    }
    if action != FallocateFlags::PUNCH_HOLE {
        quotas::check_growth(tree, &file.entry, end).await?;
    }
    // The kernel does not say whether the caller may keep set-ID bits.
    privileges::remove(tree, call, &file.entry, call.header().uid != 0).await?;
    let range = match action {
        FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE => asked.offset..end,
        _ if !action.is_empty() => return Err(EOPNOTSUPP),
        _ if !tree.session().meter.fits(asked.length).await? => return Err(ENOSPC),
        _ if size_min == 0 => return Ok(Reply::default()),
        _ => 0..0,
    };
    let punched = file.fs().punch(&file.node, range.clone(), size_min).await;
    file.entry.pages.distrust();
    punched?;
    if file.entry.pages.may_be_mapped() {
        tree.originals.note_zeroed(file.entry.number, range);
    }
    file.entry.pages.size.note_reached(size_min);
    Ok(Reply::default())
}

/// Where the next data, or the next hole, begins.
pub async fn seek(tree: &Tree, call: &Call) -> Outcome {
    const SEEK_DATA: u32 = 3;
    const SEEK_HOLE: u32 = 4;
    let asked: LseekIn = call.arguments().take()?;
    let wanted = match asked.whence {
        SEEK_DATA => Seek::Data,
        SEEK_HOLE => Seek::Gap,
        _ => return Err(EINVAL),
    };
    let (file, from) =
        (files::to_read(tree, call, asked.handle).await?, u64::try_from(asked.offset).map_err(|_| ENXIO)?);
    Ok(Reply::of(&file.fs().seek(&file.node, from, wanted).await?.ok_or(ENXIO)?))
}
