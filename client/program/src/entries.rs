//! Files and folders in answers.

use daos::fs::{FileType, Inode};
use serde_json::json;

/// What an entry is, in one word.
pub fn type_name(file_type: FileType) -> &'static str {
    match file_type {
        FileType::File => "file",
        FileType::Directory => "directory",
        FileType::Symlink => "symlink",
    }
}

/// Gives an object a name or a path. JSON holds only Unicode, so one that is not UTF-8 also gets a field that ends with `_hex`.
pub fn set_name(object: &mut serde_json::Value, field: &str, name: &[u8]) {
    object[field] = String::from_utf8_lossy(name).into();
    if str::from_utf8(name).is_err() {
        object[format!("{field}_hex")] = hex(name).into();
    }
}

/// The same for a list. If one name is not UTF-8, the second field has all.
pub fn set_names(object: &mut serde_json::Value, field: &str, names: &[impl AsRef<[u8]>]) {
    let names = || names.iter().map(AsRef::as_ref);
    object[field] = names().map(String::from_utf8_lossy).collect();
    if names().any(|name| str::from_utf8(name).is_err()) {
        object[format!("{field}_hex")] = names().map(hex).collect();
    }
}

fn hex(name: &[u8]) -> String {
    name.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// An entry with its name, for programs.
pub fn attributes(inode: &Inode, name: &[u8]) -> serde_json::Value {
    let mut object = json!({
        "name": null, "type": type_name(inode.file_type), "mode": format!("{:04o}", inode.permissions), "uid": inode.uid,
        "gid": inode.gid, "size": inode.size, "atime_ns": inode.accessed, "mtime_ns": inode.modified,
        "ctime_ns": inode.changed, "oid": inode.object,
    });
    set_name(&mut object, "name", name);
    object
}
