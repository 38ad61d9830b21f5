//! A mount reads everything again and again, with pauses in which its leases end. It keeps its nodes, as a kernel has it do.

use std::time::Duration;

use daos_dsp::{
    FsError,
    mount::{Mount, Node},
};
use daos_dsr::client::Anchor;
use daos_xstream::{Clock, Env};
use daos_xstream_sim::SimEnv;

use super::{
    actor::Life,
    work::{FOLDERS, NAMES, PLACES, number_in, number_of_link},
};

const ROUNDS: usize = 3;
/// An idle mount has no lease left after this time.
const IDLE: Duration = Duration::from_secs(7);

impl Life {
    /// The others work only while this mount has no lease. So nobody tells it what they have changed.
    pub(super) async fn reread(&self, mount: &Mount<SimEnv>) -> Result<(), FsError> {
        let (model, clock, mut kept) = (&self.actor.model, self.env.clock(), Vec::new());
        for round in 0..ROUNDS {
            if round > 0 {
                clock.sleep_until(clock.now() + IDLE).await;
                model.is_lulled.set(false);
                self.pause(2000).await;
            }
            model.is_lulled.set(true);
            // No lease is granted beside the write lease of another mount.
            clock.sleep_until(clock.now() + if self.below(4) == 0 { IDLE / 7 } else { IDLE }).await;
            for folder in 0..FOLDERS {
                self.read_folder(mount, folder, &mut kept).await?;
            }
            kept.retain(|node| self.below(2) == 0 || !mount.rest(node));
        }
        model.is_lulled.set(false);
        mount.end().await
    }

    async fn read_folder(
        &self,
        mount: &Mount<SimEnv>,
        folder: usize,
        kept: &mut Vec<Node<SimEnv>>,
    ) -> Result<(), FsError> {
        let (parent, _) =
            mount.lookup(&mount.root(), folder.to_string().as_bytes()).await?.0.expect("the folders stay");
        let mut nodes = Vec::new();
        if self.below(2) == 0 {
            nodes = mount.preload(&parent, &mount.list(&parent, &Anchor::default()).await?.items).await;
        }
        for name in (0..NAMES).map(|number| format!("symlink{number}")) {
            let read = async {
                let (link, _) = mount.lookup(&parent, name.as_bytes()).await?;
                let value = number_of_link(link.as_ref().and_then(|(_, seen)| seen.inode.link.as_ref()));
                nodes.extend(link.map(|(node, _)| node));
                Ok(value)
            };
            self.read(&format!("/{folder}/{name}"), read).await?;
        }
        let (file, _) = mount.lookup(&parent, b"data").await?.0.expect("the files stay");
        mount.open(&file).await?;
        for offset in PLACES {
            self.read(&format!("/{folder}/data@{offset}"), async {
                Ok(number_in(&mount.read(&file, offset, 8).await?))
            })
            .await?;
        }
        mount.close(&file).await?;
        for node in nodes.into_iter().chain([file, parent]) {
            if kept.iter().all(|other| other.object() != node.object()) {
                kept.push(node);
            }
        }
        Ok(())
    }
}
