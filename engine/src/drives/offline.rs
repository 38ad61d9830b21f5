//! Work on an engine that does not serve: `--move-to-drives`, `--restore-folder`, `--accept-older` and `--replace-drives`.
//!
//! # Invariant
//!
//! * The superblock is written last. Work that is interrupted before has changed nothing that counts, and can be repeated.

use std::{collections::BTreeSet, fs, io, path::Path};

use anyhow::{Context, bail, ensure};
use daos_drives::{CLUSTER_BYTES, FOLDERS, WITNESS};
use daos_types::show_size;
use daos_xstream::{Durability, Env, IoBuffer, Media, MediaFile, OpenOptions, is_zero, join_all, open_alone};

use super::{Consent, Manager, medium};
use crate::{
    config::Config,
    fabric::NodeEnv,
    node::random_uuid,
    storage::{Storage, StorageError, Superblock},
};

/// Clusters that are copied at once.
const AT_ONCE: usize = 16;

/// Copies the pools from the engine's folder to its drives, compares them, and removes them from the folder.
pub async fn move_to_drives(env: &NodeEnv, storage: &Storage, config: &Config) -> anyhow::Result<()> {
    ensure!(!config.drives.is_empty(), "the server file lists no drives; drives.md says how to");
    let before = storage.superblock()?;
    let after = before.on_drives();
    after.check(config)?;
    if !before.has_drives {
        let is_own =
            |drive| matches!(medium::label(config, drive), Ok(Ok(label)) if label.engine == before.uuid);
        // A move that was interrupted has stored no identity.
        ensure!(
            !config.drives.iter().any(is_own)
                || Manager::identity(env, super::find(config, before.uuid)?).await?.is_empty(),
            "the engine has served from these drives, so the folder is older than they are; empty it, and use --restore-folder"
        );
        let found = super::format(
            config,
            &config.drives,
            before.uuid,
            Consent { engines: &[before.uuid], force: false },
        );
        let found = found.context("a move takes blank drives only, and has no --force")?;
        let offered = found.iter().map(|drive| drive.label.bytes_offered()).sum();
        ensure!(
            offered >= before.capacity(),
            "the drives offer {}, and the engine has {}: it can grow, but not shrink; list more drives",
            show_size(offered),
            show_size(before.capacity())
        );
        env.media().remove(WITNESS).await?;
        daos_engine_data::open_drives(env, before.uuid, found).await?;
        let mut paths = Vec::new();
        FOLDERS.iter().try_for_each(|folder| list_files(storage.directory(), folder, &mut paths))?;
        for path in &paths {
            // This waits for the last writes of an engine that was killed.
            open_alone(env, path).await?;
        }
        daos_engine_data::mount_drives(env).await;
        for (number, path) in (1..).zip(&paths) {
            println!("copying file {number} of {}: {}", paths.len(), path.escape_debug());
            copy(env, path).await.with_context(|| format!("copying {path}; the folder is unchanged"))?;
        }
        storage.write_superblock(&after)?;
    }
    for folder in FOLDERS {
        env.media().own().base().remove(folder).await?;
    }
    println!("The pools lie on the drives. Start the engine as usual.");
    Ok(())
}

fn list_files(root: &Path, folder: &str, paths: &mut Vec<String>) -> io::Result<()> {
    let entries = match fs::read_dir(root.join(folder)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() { list_files(root, &path, paths)? } else { paths.push(path) }
    }
    Ok(())
}

async fn copy(env: &NodeEnv, path: &str) -> anyhow::Result<()> {
    let original = env.media().own().base().open(path, OpenOptions::default()).await?;
    let size = original.size();
    let copy =
        env.media().open(path, OpenOptions { create_new: true, size, ..OpenOptions::default() }).await?;
    let copy_cluster = async |&offset: &u64| {
        let length = CLUSTER_BYTES.min(size - offset) as usize;
        let (bytes, read) = original.read(offset, IoBuffer::for_overwrite(length)).await;
        read?;
        if !is_zero(bytes.as_slice()) {
            let (bytes, written) = copy.write(offset, bytes, Durability::Volatile).await;
            let (found, read) = copy.read(offset, IoBuffer::for_overwrite(length)).await;
            written.and(read)?;
            ensure!(found.as_slice() == bytes.as_slice(), "a drive returns other bytes than it was given");
        }
        Ok(())
    };
    let offsets = (0..size)
        .step_by(CLUSTER_BYTES as usize)
        .filter(|offset| !original.is_hole(*offset..size.min(offset + CLUSTER_BYTES)));
    for some in offsets.collect::<Vec<_>>().chunks(AT_ONCE) {
        join_all(some.iter().map(&copy_cluster)).await.into_iter().collect::<anyhow::Result<()>>()?;
    }
    Ok(copy.flush().await?)
}

/// Writes the superblock of a lost folder again, from the drives.
pub async fn restore_folder(env: &NodeEnv, storage: &Storage, config: &Config) -> anyhow::Result<()> {
    match storage.superblock() {
        Ok(_) => bail!("{} is intact; start the engine as usual", storage.directory().display()),
        Err(StorageError::NotFormatted(_) | StorageError::Damaged { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    if let Some(why) = super::volatile_folder(config) {
        bail!(why);
    }
    let labels = config.drives.iter().filter_map(|drive| medium::label(config, drive).ok()?.ok());
    let engines = Vec::from_iter(labels.map(|label| label.engine).collect::<BTreeSet<_>>());
    let [engine] = engines[..] else {
        bail!("the listed drives have the labels of {} engines; list those of one", engines.len())
    };
    let identity = Manager::identity(env, super::find(config, engine)?).await?;
    let superblock: Superblock =
        serde_json::from_slice(&identity).context("the engine of these drives has never served")?;
    superblock.check(config)?;
    daos_engine_data::open_drives(env, engine, super::find(config, engine)?).await?;
    storage.write_superblock(&superblock)?;
    println!("The folder belongs to engine {engine} again. Start the engine as usual.");
    Ok(())
}

/// Takes the drives as they are, although they have gone back.
pub async fn accept_older(env: &NodeEnv, storage: &Storage, config: &Config) -> anyhow::Result<()> {
    let superblock = storage.superblock()?;
    superblock.check(config)?;
    ensure!(superblock.has_drives, "this engine has no drives; start it as usual");
    Manager::accept_older(env, superblock.uuid, super::find(config, superblock.uuid)?).await?;
    println!("The drives count as they are now. Start the engine as usual.");
    Ok(())
}

/// Makes blank drives a new storage of the same rank, and keeps the system's metadata in the folder.
///
/// The storage gets a new UUID. So the system takes the engine in only after it has given up the old replicas and cells.
pub async fn replace_drives(env: &NodeEnv, storage: &Storage, config: &Config) -> anyhow::Result<()> {
    let mut superblock = storage.superblock()?;
    superblock.check(config)?;
    let is_only_replica = config
        .membership
        .as_ref()
        .is_some_and(|membership| membership.replicas.len() == 1 && membership.own.is_some());
    let rank = superblock.rank.unwrap_or_default();
    let is_only_replica =
        superblock.seats().map_or(is_only_replica, |known| known.seats.iter().all(|seat| seat.rank == rank));
    ensure!(
        superblock.has_drives && is_only_replica,
        "this is for an engine with drives that has the only metadata of a system; recovery.md says how to replace any other"
    );
    if let Some(drive) = super::find(config, superblock.uuid)?.first() {
        bail!("{} is still a drive of this engine; start it, and use dmg storage replace", drive.path);
    }
    let (old, new) = (superblock.uuid, random_uuid()?);
    let engines: Vec<_> = storage.release_drives(new)?.into_iter().filter(|engine| *engine != old).collect();
    super::format(config, &config.drives, new, Consent { engines: &engines, force: false })
        .context("this takes blank drives only, and has no --force")?;
    env.media().remove(WITNESS).await?;
    superblock.uuid = new;
    storage.write_superblock(&superblock)?;
    println!("The drives are formatted. Start the engine as usual, and run dmg system replace {rank}.");
    Ok(())
}
