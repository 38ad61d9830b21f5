//! The kernel's table of mounts. Reading it looks into no mount.

use std::{ffi::OsString, fs, io, os::unix::ffi::OsStringExt, path::PathBuf};

/// A line of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Mounted {
    /// `MAJOR:MINOR`.
    pub device: String,
    /// Where it is mounted.
    pub place: PathBuf,
    /// `POOL/CONTAINER`, as it was typed.
    pub container: String,
    /// The user of the mount.
    pub user: u32,
}

/// The mounts of `dfuse` in this mount namespace, at their present places. A bind mount has a line of its own.
pub fn mounts() -> io::Result<Vec<Mounted>> {
    Ok(fs::read("/proc/self/mountinfo")?.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

fn parse(line: &[u8]) -> Option<Mounted> {
    let text = |field: &[u8]| String::from_utf8_lossy(&unescape(field)).into_owned();
    let mut fields = line.split(|byte| *byte == b' ');
    let (device, place) = (text(fields.nth(2)?), OsString::from_vec(unescape(fields.nth(1)?)).into());
    fields.find(|field| *field == b"-")?;
    let container = text(fields.next().filter(|kind| *kind == b"fuse.dfuse").and(fields.next())?);
    let user =
        text(fields.next()?).split(',').find_map(|option| option.strip_prefix("user_id="))?.parse().ok()?;
    Some(Mounted { device, place, container, user })
}

/// The kernel writes special bytes, and the backslash itself, as a backslash and three octal digits.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut plain = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        plain.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        plain.extend(rest);
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_of_dfuse_are_read() {
        let line =
            r"7 1 0:52 / /a\040-\040\134040 rw shared:3 - fuse.dfuse tank/home rw,user_id=12,group_id=3";
        let (device, place, container) = ("0:52".to_owned(), r"/a - \040".into(), "tank/home".to_owned());
        assert_eq!(parse(line.as_bytes()), Some(Mounted { device, place, container, user: 12 }));
        assert_eq!(parse(line.replace("fuse.dfuse", "fuse.sshfs").as_bytes()), None);
    }
}
