//! Open files: their bytes, and the space that they take.

use std::ops::Range;

use daos::{
    FsError, IoBuffer,
    fs::{Inode, Seek, SetAttributes, errno},
};

use crate::{
    nodes::{Directory, OpenFile},
    tree::{EBADF, ESTALE, Refused, Tree},
};

/// No space left on device.
const ENOSPC: Refused = Refused(28);
/// No such device or address: there is nothing of that kind from there on.
const ENXIO: Refused = Refused(6);
/// Operation not supported.
const EOPNOTSUPP: Refused = Refused(95);

/// Bits of the mode of `fallocate`.
const KEEP_SIZE: i32 = 1;
const PUNCH_HOLE: i32 = 2;
const ZERO_RANGE: i32 = 16;

/// What a program wants to do with a file that it opens.
#[derive(Clone, Copy)]
pub struct Wanted {
    /// The bits of its owner's permissions that this needs.
    permissions: u32,
    cuts: bool,
}

impl Wanted {
    /// By the flags of `open`.
    pub fn by(flags: i32) -> Self {
        const O_TRUNC: i32 = 0o1000;
        let (cuts, access) = (flags & O_TRUNC != 0, flags & 3);
        let reads = if access == 1 { 0 } else { 0o400 };
        let writes = if access == 0 && !cuts { 0 } else { 0o200 };
        Self { permissions: reads | writes, cuts }
    }
}

impl Tree {
    /// Opens a file: that which has the name now, if somebody has just put another one there.
    pub async fn open(&self, number: u64) -> Result<u64, Refused> {
        let file = match self.opened(number) {
            Some(file) => file,
            None => {
                let place = self.place(number)?.ok_or(Refused(errno::EISDIR))?;
                let file = match place.directory.open(&place.name).await {
                    Err(FsError::NotFound(_)) => return Err(ESTALE),
                    opened => opened?,
                };
                if file.object() != self.identity(number)?.object {
                    let found = file.stat().await.map_err(Refused::from);
                    if let Err(refused) = found.and_then(|inode| self.check_access(number, &inode)) {
                        let _ = file.close().await;
                        return Err(refused);
                    }
                }
                file
            }
        };
        Ok(self.begin_use(number, file))
    }

    /// Opens what somebody else has made just when the kernel wanted to; `None` if that has gone again. The kernel believes it to be
    /// new, and does not ask what the caller may do with it. So only his own files are opened here; for others the kernel looks again.
    pub async fn open_instead(
        &self,
        directory: &Directory,
        name: &[u8],
        caller: u32,
        wanted: Wanted,
    ) -> Result<Option<(OpenFile, Inode)>, Refused> {
        let file = match directory.open(name).await {
            Err(FsError::NotFound(_)) => return Ok(None),
            Err(FsError::IsADirectory(_) | FsError::Loop(_)) => return Err(ESTALE),
            opened => opened?,
        };
        match self.prepare(&file, caller, wanted).await {
            Ok(inode) => Ok(Some((file, inode))),
            Err(refused) => {
                let _ = file.close().await;
                Err(refused)
            }
        }
    }

    async fn prepare(&self, file: &OpenFile, caller: u32, wanted: Wanted) -> Result<Inode, Refused> {
        let inode = file.stat().await?;
        if inode.uid != caller || inode.permissions & wanted.permissions != wanted.permissions {
            return Err(ESTALE);
        }
        if !wanted.cuts {
            return Ok(inode);
        }
        file.set_attributes(SetAttributes { size: Some(0), ..SetAttributes::default() }).await?;
        Ok(file.stat().await?)
    }

    /// A file that was opened once is closed. What was locked through that is free.
    pub async fn release(&self, number: u64, handle: u64) -> Result<(), Refused> {
        let unlocked = self.unlock_all(number, handle).await;
        let last = {
            let mut nodes = self.nodes.borrow_mut();
            let open = nodes.get_mut(number).map(|node| &mut node.open);
            match open {
                Some(Some((_, count))) if *count > 1 => {
                    *count -= 1;
                    None
                }
                Some(open) => open.take().map(|(file, _)| file),
                None => None,
            }
        };
        self.nodes.borrow_mut().let_go(number);
        match last {
            Some(file) => Ok(file.close().await.map_err(Refused::from).and(unlocked)?),
            None => unlocked,
        }
    }

    pub async fn read(&self, number: u64, offset: u64, bytes: usize) -> Result<(IoBuffer, usize), Refused> {
        let file = self.opened(number).ok_or(EBADF)?;
        let (room, read) = file.read(offset, IoBuffer::for_overwrite(bytes)).await;
        Ok((room, read?))
    }

    /// Writes at an offset, or at the end. Returns how many bytes were written.
    pub async fn write(&self, number: u64, offset: Option<u64>, data: IoBuffer) -> Result<usize, Refused> {
        let file = self.opened(number).ok_or(EBADF)?;
        let all = data.len();
        if let Some(offset) = offset {
            return Ok(file.write_some(offset, data).await.1?);
        }
        let (mut data, mut written) = (data, 0);
        loop {
            let (rest, range) = file.append(data).await;
            let appended = match range {
                Ok(range) => (range.end - range.start) as usize,
                // What is in the file already must not be written again.
                Err(_) if written > 0 => return Ok(written),
                Err(error) => return Err(error.into()),
            };
            written += appended;
            if written >= all {
                return Ok(all);
            }
            data = IoBuffer::copy_of(&rest.as_slice()[appended..]);
        }
    }

    /// Somebody who may not give his rights to others has written: the file does not run with its owner's rights any more.
    pub async fn take_rights(&self, number: u64) -> Result<(), Refused> {
        const SETUID: u32 = 0o4000;
        const SETGID: u32 = 0o2000;
        const GROUP_RUNS: u32 = 0o0010;
        let permissions = self.nodes.borrow().get(number).map_or(0, |node| node.access.permissions);
        let taken = SETUID | if permissions & GROUP_RUNS != 0 { SETGID } else { 0 };
        if permissions & taken == 0 {
            return Ok(());
        }
        let set = SetAttributes { permissions: Some(permissions & !taken), ..SetAttributes::default() };
        self.set_attributes(number, set).await.map(drop)
    }

    pub async fn sync(&self, number: u64) -> Result<(), Refused> {
        match self.opened(number) {
            Some(file) => match file.sync().await {
                // Each `close` syncs, and a tree that can only be read has nothing to store.
                Err(FsError::ReadOnly) => Ok(()),
                synced => Ok(synced?),
            },
            None => Ok(()),
        }
    }

    /// Removes a range of a file, or sees to it that there is room for one. Nothing is set aside: who writes later may still find
    /// that others were faster.
    pub async fn allocate(&self, number: u64, range: Range<u64>, mode: i32) -> Result<(), Refused> {
        let file = self.opened(number).ok_or(EBADF)?;
        let size_min = if mode & KEEP_SIZE == 0 { range.end } else { 0 };
        match mode & !KEEP_SIZE {
            PUNCH_HOLE if size_min == 0 => {}
            ZERO_RANGE => {}
            0 if self.space().await?.bytes_free < range.end - range.start => return Err(ENOSPC),
            0 if size_min == 0 => return Ok(()),
            0 => return Ok(file.punch(0..0, size_min).await?),
            _ => return Err(EOPNOTSUPP),
        }
        Ok(file.punch(range, size_min).await?)
    }

    /// Where the next data, or the next gap, begins.
    pub async fn seek(&self, number: u64, from: u64, wanted: Seek) -> Result<u64, Refused> {
        self.opened(number).ok_or(EBADF)?.seek(from, wanted).await?.ok_or(ENXIO)
    }
}
