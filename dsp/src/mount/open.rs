//! Opening, syncing and closing files.

use std::rc::Rc;

use daos_dsr::client::Container;
use daos_xstream::{Bug, Clock, Env, Time, boxed};

use super::{Inner, Mount, Node, Seen, storing::Reach};
use crate::{File, FsError, file::stored_bytes::WINDOW_BYTES};

impl<E: Env> Mount<E> {
    /// Opens a regular file. It lasts until it is closed as often as it was opened, whatever becomes of its names.
    #[boxed]
    pub async fn open(&self, node: &Node<E>) -> Result<Seen, FsError> {
        node.0.data.opens.update(|opens| opens + 1);
        let opened = self.0.open(node).await;
        if opened.is_err() {
            let _ = self.close(node).await;
        }
        opened
    }

    /// In a received container: the [version](Node::version) of a file that was just seen.
    pub fn version_of(&self, seen: &Seen) -> Option<u64> {
        self.0.shared.version_of(seen.inode.changed, seen.inode.is_being_written())
    }

    /// Closes a file once.
    #[boxed]
    pub async fn close(&self, node: &Node<E>) -> Result<(), FsError> {
        let (inner, data) = (&self.0, &node.0.data);
        let flushed = self.flush(node).await;
        data.opens.set(data.opens.get().checked_sub(1).expect("a file is closed as often as it was opened"));
        if data.opens.get() > 0 {
            return flushed;
        }
        inner.young.files.borrow_mut().remove(&node.object());
        node.0.has_lost.set(false);
        data.is_written.set(false);
        let was_written = data.written_at.take() != Time::default();
        node.with_cached(|cached| {
            cached.ahead = None;
            // Overwrites have made the count too high. A large file keeps it until its lease ends, because measuring it is dear.
            cached.stored_bytes.take_if(|_| was_written && cached.now.inode.size <= WINDOW_BYTES);
        });
        let Some(file) = data.handle.take() else { return flushed };
        let close = async {
            // The end of its use may remove an orphan, and a later store would bring it back.
            let is_dirty_orphan =
                inner.unstored.is_dirty(node) && inner.shared.is_orphan(&node.0.at.borrow());
            let _through = if is_dirty_orphan || file.0.is_unsettled() {
                Some(inner.through(node).await?)
            } else {
                None
            };
            file.close().await
        };
        flushed.and(Box::pin(close).await)
    }

    /// A descriptor of a file is being closed. Without write-back its size and time are stored.
    #[boxed]
    pub async fn flush(&self, node: &Node<E>) -> Result<(), FsError> {
        let failures = node.failures();
        if !self.0.options.write_back {
            self.0.store(node, Reach::Tidy).await;
        }
        self.0.sync_shared(node).await.and(node.check_stored(failures))
    }

    /// Returns when all changes of a file are on media; with `data_only`, what is needed to read its bytes.
    #[boxed]
    pub async fn sync(&self, node: &Node<E>, data_only: bool) -> Result<(), FsError> {
        let failures = node.failures();
        if !self.0.env.planted(Bug::UnflushedSync) {
            self.0.store(node, if data_only { Reach::Data } else { Reach::All }).await;
        }
        let shared = if data_only { Ok(()) } else { self.0.sync_shared(node).await };
        shared.and(node.check_stored(failures))
    }
}

impl<E: Env> Inner<E> {
    pub(super) async fn open(self: &Rc<Self>, node: &Node<E>) -> Result<Seen, FsError> {
        let asked = self.env.clock().recent();
        let known = self.contents(node).await?;
        known.0.inode.check_regular(&node.0.name.borrow().1)?;
        let at = node.0.at.borrow().clone();
        let file = match node
            .handle()
            .filter(|file| file.0.is_of_version(known.0.inode.changed, known.0.inode.is_being_written()))
        {
            Some(file) => {
                file.0.tracker.reopen_at(at, false);
                file
            }
            None => File::at(&self.shared, at, &known.0.inode)?,
        };
        self.keep_handle(node, file);
        if self.young.are_uses_refused.get() || !self.cache.is_kept_by_lease(node) {
            Box::pin(self.young.begin_use(node)).await?;
        }
        self.seen(node, known, asked).await
    }

    /// A file that this mount has made is open.
    pub(super) fn note_open(self: &Rc<Self>, node: &Node<E>, file: File<Container<E>>) {
        node.0.data.opens.update(|opens| opens + 1);
        self.keep_handle(node, file);
    }

    pub(super) fn keep_handle(self: &Rc<Self>, node: &Node<E>, file: File<Container<E>>) {
        if self.shared.tells_uses() && !file.0.tracker.is_protected() {
            self.note_young(node);
        }
        node.0.data.handle.replace(Some(file));
    }

    fn note_young(self: &Rc<Self>, node: &Node<E>) {
        self.young.files.borrow_mut().entry(node.object()).or_insert_with(|| (node.clone(), self.now()));
        self.tend();
    }

    /// An open file is being written under its lease. Its use is stored before that lease ends.
    pub(super) fn note_writer(self: &Rc<Self>, node: &Node<E>) {
        if !node.0.data.is_written.get() && node.handle().is_some_and(|file| !file.0.tracker.is_use_stored())
        {
            node.0.data.is_written.set(true);
            self.note_young(node);
        }
    }

    /// Stores the time of writes that the library has made without a lease.
    pub(super) async fn sync_shared(self: &Rc<Self>, node: &Node<E>) -> Result<(), FsError> {
        let Some(file) = node.handle().filter(|file| file.0.has_unstored_time()) else { return Ok(()) };
        let sync = async {
            let _through = self.through(node).await?;
            file.sync().await
        };
        Box::pin(sync).await
    }

    /// The same, for a read by the library.
    pub(super) async fn handle_to_read(
        self: &Rc<Self>,
        node: &Node<E>,
    ) -> Result<File<Container<E>>, FsError> {
        self.store(node, Reach::Final).await;
        self.young.begin_use(node).await?;
        node.open_handle()
    }
}
