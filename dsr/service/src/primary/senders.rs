//! Several copies of one storage.

use std::{
    ops::{Deref, Range},
    rc::Rc,
};

use daos_xstream::{Change, Choose, Copier, Doing, Env, IoBuffer, Mending};

use super::sender::Sender;

/// One [`Sender`] after the other: what the first does here is what the next one is told. So each brings everything to its copy, and all copies are
/// written at the same time. A cheap handle.
pub struct Senders<E: Env>(Rc<[Sender<E>]>);

impl<E: Env> Clone for Senders<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Env> FromIterator<Sender<E>> for Senders<E> {
    fn from_iter<I: IntoIterator<Item = Sender<E>>>(senders: I) -> Self {
        Self(senders.into_iter().collect())
    }
}

impl<E: Env> Deref for Senders<E> {
    type Target = [Sender<E>];

    fn deref(&self) -> &[Sender<E>] {
        &self.0
    }
}

impl<E: Env> Senders<E> {
    fn pass(&self, index: usize, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        let Some(sender) = self.0.get(index) else { return own() };
        if index + 1 == self.0.len() {
            return sender.carry_out(path, change, own);
        }
        let (senders, name, same) = (self.clone(), path.to_owned(), change.clone());
        sender.carry_out(path, change, Box::new(move || senders.pass(index + 1, &name, same, own)))
    }
}

impl<E: Env> Copier for Senders<E> {
    fn is_copied(&self, path: &str) -> bool {
        self.0.first().is_some_and(|sender| sender.is_copied(path))
    }

    fn carry_out(&self, path: &str, change: Change, own: Box<dyn FnOnce() -> Doing>) -> Doing {
        self.pass(0, path, change, own)
    }

    fn mend(
        &self,
        path: &str,
        offset: u64,
        damaged: IoBuffer,
        choose: Choose,
        own: Rc<dyn Fn(IoBuffer) -> Doing>,
    ) -> Mending {
        let (senders, path) = (self.clone(), path.to_owned());
        Box::pin(async move {
            let (mut buffer, mut is_mended) = (damaged, false);
            for sender in senders.iter() {
                if !is_mended {
                    (buffer, is_mended) =
                        sender.mend(&path, offset, buffer, choose.clone(), own.clone()).await;
                }
            }
            (buffer, is_mended)
        })
    }

    fn awaits_resync(&self, path: &str, bytes: u64) -> Vec<Range<u64>> {
        self.iter().flat_map(|sender| sender.awaits_resync(path, bytes)).collect()
    }

    fn compare(&self, path: &str, offset: u64, bytes: IoBuffer, right: Range<usize>) -> Mending {
        let (senders, path) = (self.clone(), path.to_owned());
        Box::pin(async move {
            let (mut bytes, mut differs) = (bytes, false);
            for sender in senders.iter() {
                let differs_there;
                (bytes, differs_there) = sender.compare(&path, offset, bytes, right.clone()).await;
                differs |= differs_there;
            }
            (bytes, differs)
        })
    }
}
