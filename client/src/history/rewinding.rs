//! Writes patches into a claimed container of either kind, and takes it back to an older state with them.

use daos_dsr::client::{Compared, Patch, Patcher, Patches};
use daos_types::{Among, Epoch};
use daos_xstream::{Env, join_all, rpc::Status};

use super::{LISTED_BYTES_MAX, refused};
use crate::{Container, DaosError};

/// Patches on their way into a container. In a transactional one they are one epoch.
pub(super) struct Writing<E: Env> {
    container: Container<E>,
    epoch: Epoch,
    patcher: Patcher<E>,
}

impl<E: Env> Writing<E> {
    pub(super) async fn begin(container: &Container<E>) -> Result<Self, DaosError> {
        let mut epoch = Epoch::MAX;
        if !container.handle().is_timed() {
            epoch = container.hold(Epoch::ZERO).await?;
            if container.epochs().await?.container_hce.next() != epoch {
                let message = "others hold epochs of the container; stop them, or close their handles with dmg pool evict";
                return Err(refused(Status::IN_USE, message));
            }
        }
        let patcher = Patcher::new(&container.objects, epoch, container.is_posix());
        Ok(Self { container: container.clone(), epoch, patcher })
    }

    pub(super) async fn apply(&mut self, patch: Patch) -> Result<(), DaosError> {
        Ok(self.patcher.apply(patch).await?)
    }

    /// Returns when no patch is under way. After a success all of them survive any crash.
    pub(super) async fn end(mut self, outcome: Result<(), DaosError>) -> Result<(), DaosError> {
        let flushed = self.patcher.flush().await;
        outcome.and(Ok(flushed?))?;
        if self.epoch != Epoch::MAX {
            self.container.flush(self.epoch).await?;
            self.container.commit(self.epoch).await?;
        }
        Ok(())
    }
}

/// Which way a container is taken back.
#[derive(Clone, Copy)]
pub(super) struct Rewind {
    /// A snapshot of its present state.
    pub(super) from: Epoch,
    pub(super) to: Epoch,
    /// Each patch is compared with what is there, and left out if it would change nothing.
    pub(super) compares: bool,
}

impl<E: Env> Container<E> {
    /// Applies the patches of a rewind that `takes` wants. Returns whether there was one. Data comes before the entries that name it.
    pub(super) async fn rewind(
        &self,
        Rewind { from, to, compares }: Rewind,
        takes: impl Fn(&Patch) -> bool,
        mut report: impl FnMut(&Patch),
    ) -> Result<bool, DaosError> {
        let (mut writing, mut has_changed) = (Writing::begin(self).await?, false);
        let apply = async {
            for among in [Among::Arrays, Among::Keyed] {
                let compared = Compared { from, to, among, value_bytes_max: LISTED_BYTES_MAX };
                let mut patches = Patches::new(&self.objects, compared, Default::default());
                while let mut page = patches.next().await?
                    && !page.is_empty()
                {
                    page.retain(&takes);
                    let is_there = async |patch: &Patch| match compares {
                        true => self.objects.has_patch(from, patch).await,
                        false => Ok(false),
                    };
                    let are_there = join_all(page.iter().map(is_there)).await;
                    for (patch, is_there) in page.into_iter().zip(are_there) {
                        if !is_there? {
                            has_changed = true;
                            report(&patch);
                            writing.apply(patch).await?;
                        }
                    }
                }
                writing.patcher.flush().await?;
            }
            Ok(())
        };
        let applied = apply.await;
        writing.end(applied).await.map(|()| has_changed)
    }
}
