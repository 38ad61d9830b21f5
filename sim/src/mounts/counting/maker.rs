//! A second client, which makes the folders and files that the rows use.
//!
//! If two objects of a whole row shared a vpool, each of its calls would be cheap. So the maker draws an object again until it lies apart.

use daos_dsp::{File, layout};
use daos_dsr::client::Container;
use daos_types::ObjectId;
use daos_xstream_sim::SimEnv;

use super::{BLOCK_BYTES, Done, Folder, LARGE_BYTES, SMALL_BYTES, meter::CALLS, name};
use crate::mounts::system::{Files, attributes};

pub(super) struct Maker {
    container: daos::Container<SimEnv>,
    files: Files,
}

impl Maker {
    pub(super) async fn new(container: daos::Container<SimEnv>) -> Done<Self> {
        Ok(Self { files: container.mount().await?, container })
    }

    /// Whether the first shard of an object shares its vpool with that of none of the others.
    pub(super) fn is_apart(&self, object: ObjectId, others: &[ObjectId]) -> bool {
        let place = |object| self.container.places_of(object).expect("the pool is whole")[0];
        others.iter().all(|other| place(*other) != place(object))
    }

    /// Makes a folder that lies apart from the orphans.
    pub(super) async fn folder(&self, path: &str) -> Done<Folder> {
        let orphans = layout::orphans_object(self.files.superblock().options.directory_class);
        loop {
            let folder = self.files.mkdir(path, attributes()).await?;
            if self.is_apart(folder.object(), &[orphans]) {
                return Ok(folder);
            }
            self.files.rmdir(path).await?;
        }
    }

    /// Makes an empty file that does not begin on the vpool of its folder, unless its class leaves no choice.
    pub(super) async fn file(&self, folder: &Folder, name: &[u8]) -> Done {
        loop {
            let file = folder.create(name, attributes()).await?;
            let object = file.object();
            file.close().await?;
            if object.class() == daos_dsr::class::SX || self.is_apart(object, &[folder.object()]) {
                return Ok(());
            }
            folder.unlink(name).await?;
        }
    }
}

/// Makes a file for each call of a row, with a block of data at each end.
pub(super) async fn make_files(folder: &Folder, prefix: &str, size: u64) -> Done {
    for number in 0..CALLS {
        let file = folder.create(&name(prefix, number), attributes()).await?;
        let head = size.min(SMALL_BYTES as u64);
        file.write_at(0, &vec![7; head as usize]).await?;
        if size > head {
            file.write_at(size - BLOCK_BYTES as u64, &[7; BLOCK_BYTES]).await?;
        }
        file.close().await?;
    }
    Ok(())
}

/// Fills an empty file with [`LARGE_BYTES`], and leaves it open.
pub(super) async fn write_large(folder: &Folder, name: &[u8]) -> Done<File<Container<SimEnv>>> {
    let (file, cell) = (folder.open(name).await?, vec![7; 1 << 20]);
    for offset in (0..LARGE_BYTES).step_by(cell.len()) {
        file.write_at(offset, &cell).await?;
    }
    Ok(file)
}
