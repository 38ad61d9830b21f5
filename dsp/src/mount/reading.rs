//! Reads: of the array alone under a lease, or by the library.

use std::{ops::Range, rc::Rc};

use bytes::Bytes;
use daos_dsr::client::Container;
use daos_xstream::{Class, Env, IoBuffer, Spawn, boxed};

use super::{
    Inner, Mount, Node,
    lookup::Extent,
    read_ahead::{Plan, expire},
    storing::Reach,
};
use crate::{File, FsError, Seek, file::FILE_BYTES_MAX, format::inode::InodeInternals, lease::Mode};

impl<E: Env> Mount<E> {
    /// Reads up to `length` bytes of an open file, and fewer at its end.
    #[boxed]
    pub async fn read(&self, node: &Node<E>, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let mut parts = self.read_parts(node, offset, length).await?;
        Ok(if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() })
    }

    /// The same in the parts in which the bytes have arrived, which spares a copy.
    #[boxed]
    pub async fn read_parts(
        &self,
        node: &Node<E>,
        offset: u64,
        length: usize,
    ) -> Result<Vec<Bytes>, FsError> {
        let inner = &self.0;
        if let Some(parts) = read_leased(inner, node, offset..offset.saturating_add(length as u64)).await? {
            return Ok(parts);
        }
        Box::pin(async { Ok(vec![inner.handle_to_read(node).await?.read_bytes(offset, length).await?]) })
            .await
    }

    /// See [`File::seek`].
    #[boxed]
    pub async fn seek(&self, node: &Node<E>, from: u64, wanted: Seek) -> Result<Option<u64>, FsError> {
        let known = node.under(Mode::Read, self.0.now(), |cached| cached.now.inode.clone());
        match known.filter(|inode| inode.is_dense()) {
            Some(inode) if from >= inode.size => Ok(None),
            Some(inode) => Ok(Some(if wanted == Seek::Data { from } else { inode.size })),
            None => self.0.handle_to_read(node).await?.seek(from, wanted).await,
        }
    }
}

/// `None`: there is no lease for the whole of the read.
async fn read_leased<E: Env>(
    inner: &Rc<Inner<E>>,
    node: &Node<E>,
    wanted: Range<u64>,
) -> Result<Option<Vec<Bytes>>, FsError> {
    let (data, file) = (&node.0.data, node.open_handle()?);
    if inner.cache.known(node).is_none()
        && inner.now() >= data.tidy_at.get()
        && inner.contents(node).await?.1.is_none()
    {
        inner.cache.rest_from_leases(node);
    }
    let lacks_first = |cached: &mut super::node::Cached| {
        cached.is_partial && wanted.start < inner.shared.first_block().min(cached.now.inode.size)
    };
    if node.under(Mode::Read, inner.now(), lacks_first) == Some(true) {
        Box::pin(inner.load(node, Extent::Whole)).await?;
    }
    let look = |cached: &mut super::node::Cached| {
        (!lacks_first(cached))
            .then(|| (cached.lease.clone(), cached.now.inode.size, cached.now.first.clone()))
    };
    let Some((lease, size, first)) = node.under(Mode::Read, inner.now(), look).flatten() else {
        return Ok(None);
    };
    let (start, end) = (wanted.start.min(size), wanted.end.min(size));
    let middle = inner.shared.first_block().clamp(start, end);
    let place = |offset: u64| offset.min(first.len() as u64) as usize;
    let head = first.slice(place(start)..place(middle));
    if head.len() as u64 == end - start {
        return Ok(Some(vec![head]));
    }
    let mut parts = Vec::new();
    if middle < end {
        if data.has_unstored(&(middle..end)) {
            inner.store(node, Reach::Data).await;
        }
        parts = read_array(inner, node, &file, middle..end).await?;
        // Otherwise another client may have cut or removed the file meanwhile.
        if node.under(Mode::Read, inner.now(), |cached| Rc::ptr_eq(&cached.lease, &lease)) != Some(true) {
            return Ok(None);
        }
    }
    if start < middle {
        let mut head = head.to_vec();
        head.resize((middle - start) as usize, 0);
        parts.insert(0, head.into());
    }
    Ok(Some(parts))
}

/// The bytes of a range of the array, from what is read ahead if possible.
async fn read_array<E: Env>(
    inner: &Inner<E>,
    node: &Node<E>,
    file: &File<Container<E>>,
    range: Range<u64>,
) -> Result<Vec<Bytes>, FsError> {
    let data = &node.0.data;
    // Every write drops what was read ahead, so it is right if no write was unfinished when it was asked for.
    let is_stored = !data.state.has_writes_in_flight() && !data.has_unstored(&(0..FILE_BYTES_MAX));
    let plan = |cached: &mut super::node::Cached| {
        let (ahead, size) = (cached.ahead.get_or_insert_default(), cached.now.inode.size);
        let plan = ahead.borrow_mut().plan(&range, size, inner.cells_at_once() as u64, &inner.read_ahead);
        (plan, Rc::downgrade(ahead))
    };
    let (Plan { new, covering, needs_expiry }, ahead) =
        is_stored.then(|| node.with_cached(plan)).flatten().unwrap_or_default();
    if needs_expiry {
        let (env, memory) = (inner.env.clone(), inner.read_ahead.clone());
        let expiry = async move { expire(ahead, &memory, env.clock()).await };
        inner.env.scheduler().spawn(Class::Foreground, "expire read-ahead", expiry);
    }
    for chunk in new {
        let array = file.0.array();
        let epoch = inner.shared.read_epoch();
        inner.env.scheduler().spawn(Class::Foreground, "read ahead", async move {
            let room = IoBuffer::for_overwrite((chunk.range.end - chunk.range.start) as usize);
            let (room, read) = array.read(epoch, chunk.range.start, room).await;
            chunk.fill(read.ok().map(|_| room.into()));
        });
    }
    let mut parts = Vec::new();
    for chunk in covering.iter().flatten() {
        parts.extend(chunk.bytes(&range).await);
    }
    if parts.iter().map(|part| part.len() as u64).sum::<u64>() == range.end - range.start {
        return Ok(parts);
    }
    let room = IoBuffer::for_overwrite((range.end - range.start) as usize);
    let (room, read) = file.0.array().read(inner.shared.read_epoch(), range.start, room).await;
    read?;
    Ok(vec![room.into()])
}
