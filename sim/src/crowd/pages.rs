//! Files that a crowd replaces while others have them open.

use daos_dsm::client::DsmError;
use daos_dsp::{Attributes, File, FsError, errno};
use daos_dsr::client::Container;
use daos_xstream::IoBuffer;
use daos_xstream_sim::SimEnv;

use super::member::{Member, Open, of_files};
use crate::violation::Rule;

/// Most bytes of a page: more than the first block of a file.
const PAGE_BYTES_MAX: usize = 6000;

impl Member {
    fn page(&self) -> String {
        format!("/page{}", self.client.roll(2))
    }

    /// Writes a page and moves it over an older one, as programs do that never want half a file to be seen.
    pub(super) async fn publish(&self, open: &Open) -> Result<(), DsmError> {
        let (draft, page) = (format!("/draft{}", self.number), self.page());
        let bytes = vec![self.client.roll(256) as u8; 1 + self.client.roll(PAGE_BYTES_MAX as u64) as usize];
        let published = async {
            match open.fs.unlink(&draft).await {
                // An earlier life may have left one.
                Err(error) if error.errno() != errno::ENOENT => return Err(error),
                _ => {}
            }
            let file = open.fs.create(&draft, Attributes::new(0o600, 0, 0)).await?;
            self.log(|| format!("writes {draft}: {}", runs_of(&bytes)));
            file.write_at(0, &bytes).await?;
            self.log(|| format!("closes {draft}"));
            file.close().await?;
            self.log(|| format!("renames {draft} to {page}"));
            open.fs.rename(&draft, &page).await.inspect(|()| self.log(|| format!("has published {page}")))
        };
        match published.await {
            // What an earlier life had asked for may come late, and take the draft away.
            Err(error) if matches!(error.errno(), errno::ENOENT | errno::EEXIST) => Ok(()),
            published => published.map_err(of_files),
        }
    }

    /// Opens a page and reads it again and again. It stays what it was, whatever others do to its name.
    pub(super) async fn read_on(&self, open: &Open) -> Result<(), DsmError> {
        let life = || self.client.shared.model.borrow().engine_life;
        let (page, begun) = (self.page(), life());
        let file = match open.fs.open(&page).await {
            Err(error) if error.errno() == errno::ENOENT => return Ok(()),
            file => file.map_err(of_files)?,
        };
        self.log(|| format!("has opened {page}"));
        let mut first: Option<Vec<u8>> = None;
        for _ in 0..2 + self.client.roll(3) {
            let bytes = match read(&file).await {
                // An engine that ends may forget what was opened a moment before.
                Err(FsError::NotFound(_)) if life() != begun => return Ok(()),
                Err(error @ FsError::NotFound(_)) => {
                    self.violate(Rule::OpenFiles, format!("{page} is open, and then: {error}"));
                    return Ok(());
                }
                Err(error) if self.meets_damage(&error) => break,
                read => read.map_err(of_files)?,
            };
            let whole = bytes.first().is_some_and(|stamp| bytes.iter().all(|byte| byte == stamp));
            self.client.shared.model.borrow_mut().comparisons += 1;
            if !whole || first.as_ref().is_some_and(|first| *first != bytes) {
                let (now, before) = (runs_of(&bytes), first.as_deref().map(runs_of));
                let story = format!("{page} is open and changes: {now} now, {before:?} before");
                self.violate(Rule::OpenFiles, story);
            }
            first = Some(bytes);
            self.client.think().await;
        }
        file.close().await.map_err(of_files)
    }
}

/// Such as "4096 × 7, 100 × 0".
fn runs_of(bytes: &[u8]) -> String {
    let runs = bytes.chunk_by(|one, next| one == next).map(|run| format!("{} × {}", run.len(), run[0]));
    runs.collect::<Vec<_>>().join(", ")
}

async fn read(file: &File<Container<SimEnv>>) -> Result<Vec<u8>, FsError> {
    let (room, read) = file.read(0, IoBuffer::zeroed(PAGE_BYTES_MAX + 1)).await;
    read.map(|length| room.as_slice()[..length].to_vec())
}
