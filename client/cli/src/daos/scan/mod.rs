//! `daos filesystem du` and `find`: what both do to scan a tree, and to name what is in it.

mod arguments;
pub mod du;
pub mod find;

use daos::{
    Client, ClientEnv, OpenOptions,
    fs::scan::{Scan, ScanOptions},
};
use daos_program::{moments::epoch_of, output::Failure};
use indicatif::ProgressBar;

use self::arguments::Tree;
pub use self::arguments::{Du, Find};
use super::{
    files::{FileSystem, failure, progress_bar},
    options::{place_of, place_without_links},
};

/// What a command has while it scans.
struct Scanning<'a> {
    fs: FileSystem,
    /// The tree's path as it was typed, and the length of that in the container. Neither ends with a slash.
    top: (&'a [u8], usize),
    bar: ProgressBar,
}

impl Tree {
    /// Begins a scan, and has `work` go through it.
    async fn scan<T>(
        &self,
        client: &Client,
        (options, open): (ScanOptions, OpenOptions),
        json_wanted: bool,
        work: impl AsyncFnOnce(Scan<ClientEnv>, &Scanning<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let removes = open != OpenOptions::READ;
        let place = if removes { place_without_links(&self.path) } else { place_of(&self.path) }?;
        let opened = place.open(client, open).await?;
        let (container, bar) = (&opened.container, progress_bar(self.quiet || json_wanted));
        let scanned = async {
            let fs = match &self.at {
                Some(moment) => {
                    container
                        .mount_at(container.settle(Some(epoch_of(container, moment).await?)).await?)
                        .await?
                }
                None => container.mount_newest().await?,
            };
            if removes {
                check_no_link(&fs, &place.path).await?;
            }
            let scan = fs.scan(place.path.as_bytes(), options).await.map_err(failure)?;
            let top = (self.path.trim_end_matches('/').as_bytes(), scan.path().len());
            work(scan, &Scanning { fs, top, bar: bar.clone() }).await
        };
        let outcome = scanned.await;
        bar.finish_and_clear();
        opened.close(outcome).await
    }
}

/// A purge follows no symbolic link, and would keep all that is behind one.
async fn check_no_link(fs: &FileSystem, path: &str) -> Result<(), Failure> {
    fs.lstat(path).await.map_err(failure)?;
    match fs.lookup(path.as_bytes()).await.map_err(failure)? {
        Some(inode) if inode.link.is_none() => Ok(()),
        _ => Err(Failure::new(
            22,
            format!("{path} has a symbolic link, which --delete does not follow; name what it leads to"),
        )),
    }
}

impl Scanning<'_> {
    /// A path in the container, so that it begins as the user has typed it.
    fn typed(&self, path: &[u8]) -> Vec<u8> {
        [self.top.0, &path[self.top.1..]].concat()
    }

    fn show(&self, seen: u64) {
        self.bar.set_message(format!("{seen} names"));
    }
}
