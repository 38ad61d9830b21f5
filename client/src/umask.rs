//! The attributes of what a program makes.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    sync::{Mutex, PoisonError},
};

use daos_dsp::{Attributes, Fs, Store};

/// Where the umask is not known, nothing is opened to others.
const PRIVATE: u32 = 0o077;

/// The attributes of an entry that this program makes with `mode`, as on a local disk. It belongs to the user whom the engines know.
/// The umask applies, or else the default ACL of its folder, and so does that folder's set-group-ID bit.
pub fn own_attributes<T: Store>(fs: &Fs<T>, mode: u32) -> Attributes {
    let (uid, gid) = fs.user();
    Attributes { umask: Some(umask().unwrap_or(PRIVATE)), ..Attributes::new(mode & 0o7777, uid, gid) }
}

/// The call `umask` would change it for a moment, also for other threads.
fn umask() -> io::Result<u32> {
    /// With the process that has opened it: a child of `fork` needs its own.
    static STATUS: Mutex<Option<(u32, File)>> = Mutex::new(None);
    let (mut open, process) = (STATUS.lock().unwrap_or_else(PoisonError::into_inner), std::process::id());
    let (_, status) = match open.take_if(|(opener, _)| *opener == process) {
        Some(own) => open.insert(own),
        None => open.insert((process, File::open("/proc/self/status")?)),
    };
    // It is the second line, behind the name.
    let mut head = [0; 128];
    status.read_at(&mut head, 0)?;
    let value = head.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"Umask:\t"));
    value
        .and_then(|digits| u32::from_str_radix(str::from_utf8(digits).ok()?, 8).ok())
        .ok_or(io::ErrorKind::InvalidData.into())
}
