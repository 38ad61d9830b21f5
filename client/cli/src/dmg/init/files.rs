//! The folders and files that `dmg system init` makes.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use daos_program::{accounts::numbers_of, output::Failure};

/// The user of the unit in the packages.
const ENGINE_USER: &str = "daos";
const SECRET_BYTES: usize = 32;

/// Sees that the folder is there, and that the user has it as whom packages run the engine. What holds something stays whose it is.
pub fn make_folder(folder: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", folder.display()))
    };
    fs::create_dir_all(folder).map_err(failed)?;
    // A new file system has that one.
    let holds = |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() != "lost+found");
    if fs::read_dir(folder).map_err(failed)?.any(holds) {
        return Ok(());
    }
    let mut numbers = numbers_of("passwd", ENGINE_USER);
    if let (true, Some(Some(uid)), Some(Some(gid))) =
        (rustix::process::geteuid().is_root(), numbers.next(), numbers.next())
    {
        chown(folder, Some(uid), Some(gid))?;
    }
    Ok(())
}

/// Sees that there is a secret, and says what to do with it.
pub fn secret(path: &Path, storage: &Path) -> Result<String, Failure> {
    // The engine reads it, whose folder this is.
    let give = || {
        let owner = fs::metadata(storage)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        chown(path, Some(owner.uid()), Some(owner.gid()))
    };
    if path.exists() {
        give()?;
        return Ok(format!("{} has to be the same on all machines", path.display()));
    }
    let mut random = [0; SECRET_BYTES];
    rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty()).map_err(io::Error::from)?;
    let text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    write(path, 0o600, &(text + "\n"))?;
    give()?;
    Ok(format!(
        "copy {} to the other machines before you run this there: whoever has it can join",
        path.display()
    ))
}

/// Writes a file whole, or not at all.
pub fn write(path: &Path, mode: u32, text: &str) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::new(error.raw_os_error().unwrap_or(5), format!("{}: {error}", path.display()))
    };
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    folder.map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let beside = PathBuf::from(name);
    // What an attempt has left that was cut short.
    let _ = fs::remove_file(&beside);
    let written = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside);
    let written = written.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.and_then(|()| fs::rename(&beside, path)).map_err(|error| {
        let _ = fs::remove_file(&beside);
        failed(error)
    })
}
