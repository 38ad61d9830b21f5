//! The objects behind files and folders: their IDs, classes and chunk sizes.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::{
    class::{S1, SX},
    fs::{Changes, FileOptions, FileType},
};

use crate::{
    calls::{Call, wait},
    classes::{chunk_of, class_of, number_of},
    fault::{Fault, Style},
    files::Entry,
    folders::object_id,
    memory::{self, Out},
    mounts::Mount,
    subjects::What,
    world::World,
};

/// `dfs_obj_info_t`.
#[repr(C)]
struct Info {
    class: u32,
    chunk_bytes: u64,
    /// Of what is made in a folder.
    folder_class: u32,
    file_class: u32,
    object: [u64; 2],
}

async fn info_of(entry: &Entry) -> Result<Info, Fault> {
    let (inode, format) = (entry.what()?.stat().await?, entry.mount.fs.superblock().options);
    // C has no number for a dynamic class. Programs that name none are told the fixed form, which the superblock has.
    let reported = |class| if class == entry.mount.fs.file_class() { format.file_class } else { class };
    let within = |class| if inode.file_type == FileType::Directory { number_of(class) } else { 0 };
    Ok(Info {
        class: number_of(reported(inode.object.class())),
        chunk_bytes: inode.options.chunk_bytes.unwrap_or(format.chunk_bytes).into(),
        folder_class: within(format.directory_class),
        file_class: within(inode.options.class.map_or(format.file_class, reported)),
        object: object_id(inode.object),
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_obj_get_info(_mount: u64, entry: u64, info: *mut Info) -> c_int {
    wait(Style::Posix, || {
        let info = Out::needed(info)?;
        Ok(async move |world: Rc<World>| {
            info.set(info_of(&*world.get::<Entry>(entry)?).await?);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_get_chunk_size(entry: u64, bytes: *mut u64) -> c_int {
    wait(Style::Posix, || {
        let bytes = Out::needed(bytes)?;
        Ok(async move |world: Rc<World>| {
            let entry = world.get::<Entry>(entry)?;
            entry.file()?;
            bytes.set(info_of(&entry).await?.chunk_bytes);
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_obj2id(entry: u64, object: *mut [u64; 2]) -> c_int {
    wait(Style::Posix, || {
        let object = Out::needed(object)?;
        Ok(async move |world: Rc<World>| {
            object.set(object_id(match world.get::<Entry>(entry)?.what()? {
                What::File(file) => file.object(),
                What::Folder(directory) => directory.object(),
                link => link.stat().await?.object,
            }));
            Ok(())
        })
    })
}

/// Changes what a folder hands on to new entries.
fn hand_on(entry: u64, edit: impl FnOnce(&mut FileOptions) + Send + 'static) -> impl Call {
    async move |world: Rc<World>| {
        let entry = world.get::<Entry>(entry)?;
        let folder = entry.folder().map_err(|_| Fault::NOTSUPPORTED)?;
        entry.mount.check_writable()?;
        let (mut options, mut changes) = (folder.own_inode().await?.options, Changes::default());
        edit(&mut options);
        changes.options = Some(entry.mount.fitted(options));
        folder.apply_own(&changes).await?;
        entry.keep_folder(folder);
        Ok(())
    }
}

#[unsafe(no_mangle)]
extern "C" fn dfs_obj_set_oclass(_mount: u64, entry: u64, _flags: c_int, class: u32) -> c_int {
    wait(Style::Posix, || class_of(class).map(|class| hand_on(entry, move |options| options.class = class)))
}

#[unsafe(no_mangle)]
extern "C" fn dfs_obj_set_chunk_size(_mount: u64, entry: u64, _flags: c_int, bytes: u64) -> c_int {
    wait(Style::Posix, || Ok(hand_on(entry, move |options| options.chunk_bytes = chunk_of(bytes))))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_suggest_oclass(mount: u64, hint: *const c_char, class: *mut u32) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let (hint, class) = (unsafe { memory::text(hint) }?.to_ascii_lowercase(), Out::needed(class)?);
        Ok(async move |world: Rc<World>| {
            let format = world.get::<Mount>(mount)?.fs.superblock().options;
            class.set(number_of(match hint.split_once(':') {
                Some(("file", "single")) => S1,
                Some(("file", "max")) => SX,
                // A large folder spreads by itself.
                Some(("dir" | "directory", "single" | "max")) => format.directory_class,
                _ => return Err(Fault::INVAL),
            }));
            Ok(())
        })
    })
}
