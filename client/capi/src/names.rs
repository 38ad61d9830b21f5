//! From paths to containers.

use std::{
    ffi::{OsStr, c_char, c_int, c_void},
    mem,
    os::unix::ffi::OsStrExt,
    path::{self, Path},
    ptr,
};

use uuid::Uuid;

use crate::{
    calls::guarded,
    fault::{Fault, Style},
    markers::Marker,
    memory::{self, given},
};

/// Longest label, with the zero behind it.
const LABEL_BYTES: usize = 128;
const POSIX: u16 = 1;

/// The path says pool and container by UUID.
const NO_PREFIX: u32 = 1;
/// Nobody looks into the file system.
const NO_CHECK_PATH: u32 = 4;

/// `struct duns_attr_t`.
#[repr(C)]
struct Attributes {
    layout: u16,
    class: u32,
    chunk_size: u64,
    properties: *mut c_void,
    flags: u32,
    pool: [u8; LABEL_BYTES],
    container: [u8; LABEL_BYTES],
    system: *mut c_char,
    rest: *mut c_char,
    on_lustre: bool,
    no_prefix: bool,
    pool_uuid: [u8; 16],
    container_uuid: [u8; 16],
    folder_class: u32,
    file_class: u32,
    hints: [u8; LABEL_BYTES],
}

/// What a path leads to.
#[derive(Debug, PartialEq, Eq)]
struct Named {
    pool: String,
    container: String,
    /// From the slash on.
    rest: Option<Vec<u8>>,
}

impl Named {
    /// `POOL/CONTAINER/rest`.
    fn parse(text: &[u8]) -> Result<Self, Fault> {
        let mut parts = text.splitn(3, |byte| *byte == b'/');
        let mut label = || {
            let label = parts.next().unwrap_or_default();
            let is_right = |byte: &u8| byte.is_ascii_alphanumeric() || b"._:-".contains(byte);
            match label.len() < LABEL_BYTES && label.iter().all(is_right) {
                true => Ok(String::from_utf8_lossy(label).into_owned()),
                false => Err(Fault::INVAL),
            }
        };
        let (pool, container) = (label()?, label()?);
        if pool.is_empty() {
            return Err(Fault::INVAL);
        }
        let rest = parts.next().filter(|rest| !rest.is_empty()).map(|rest| [b"/", rest].concat());
        Ok(Self { pool, container, rest })
    }

    /// What the extended attribute of a path, or of its nearest parent that has one, says.
    fn of_file(path: &Path) -> Result<Self, Fault> {
        let path = path::absolute(path).map_err(|_| Fault::INVAL)?;
        for parent in path.ancestors() {
            let Some(marker) = Marker::at(parent) else { continue };
            // The path of a mounted subfolder follows a `#`.
            let value = marker.value.strip_prefix(b"DAOS.POSIX://").ok_or(Fault::INVAL)?;
            let named = Self::parse(&Vec::from_iter(value.splitn(2, |byte| *byte == b'#')).concat())?;
            marker.check(parent, (&named.pool, &named.container))?;
            let rest = path.strip_prefix(parent).map_err(|_| Fault::INVAL)?.as_os_str().as_bytes();
            let parts = [named.rest, (!rest.is_empty()).then(|| [b"/", rest].concat())];
            let rest = parts.into_iter().flatten().reduce(|folder, rest| [folder, rest].concat());
            return Ok(Self { rest, ..named });
        }
        Err(Fault::Posix(libc::ENODATA))
    }

    fn resolve(path: &[u8], flags: u32) -> Result<Self, Fault> {
        let scheme = path.windows(3).position(|part| part == b"://");
        match scheme {
            Some(end) if path.starts_with(b"daos") && end == 4 || flags & NO_CHECK_PATH != 0 => {
                return Self::parse(&path[end + 3..]);
            }
            _ if flags & NO_CHECK_PATH != 0 => return Self::parse(after_slashes(path)),
            _ => {}
        }
        if flags & NO_PREFIX != 0
            && let Ok(named) = Self::parse(after_slashes(path))
            && [&named.pool, &named.container].iter().all(|name| Uuid::parse_str(name).is_ok())
        {
            return Ok(named);
        }
        Self::of_file(Path::new(OsStr::from_bytes(path)))
    }
}

fn after_slashes(path: &[u8]) -> &[u8] {
    &path[path.iter().take_while(|byte| **byte == b'/').count()..]
}

fn label(name: &str) -> [u8; LABEL_BYTES] {
    let mut label = [0; LABEL_BYTES];
    label[..name.len()].copy_from_slice(name.as_bytes());
    label
}

#[unsafe(no_mangle)]
unsafe extern "C" fn duns_resolve_path(path: *const c_char, attributes: *mut Attributes) -> c_int {
    guarded(Style::Posix, || {
        // SAFETY: C says that it is a string.
        let path = unsafe { memory::bytes(path) }?;
        if attributes.is_null() {
            return Err(Fault::INVAL);
        }
        // SAFETY: it is there. Some programs have the second field say it; as a byte, because that may be anything.
        let (flags, no_prefix) = unsafe {
            (
                (&raw const (*attributes).flags).read(),
                (&raw const (*attributes).no_prefix).cast::<u8>().read(),
            )
        };
        let flags = flags | if no_prefix == 1 { NO_PREFIX } else { 0 };
        let named = Named::resolve(&path, flags)?;
        let uuid = |name: &str| Uuid::parse_str(name).unwrap_or_default().into_bytes();
        // SAFETY: numbers, bytes and pointers may all be zero.
        let zeros: Attributes = unsafe { mem::zeroed() };
        let resolved = Attributes {
            layout: POSIX,
            flags,
            pool: label(&named.pool),
            container: label(&named.container),
            rest: named.rest.as_deref().map_or(ptr::null_mut(), given),
            no_prefix: flags & NO_PREFIX != 0,
            pool_uuid: uuid(&named.pool),
            container_uuid: uuid(&named.container),
            ..zeros
        };
        // SAFETY: it is there.
        unsafe { attributes.write(resolved) };
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn duns_destroy_attr(attributes: *mut Attributes) {
    // SAFETY: it is null, or was filled by `duns_resolve_path`.
    if let Some(attributes) = unsafe { attributes.as_mut() } {
        for place in [&mut attributes.rest, &mut attributes.system] {
            // SAFETY: it is null, or memory of the C library.
            unsafe { libc::free(mem::replace(place, ptr::null_mut()).cast()) };
        }
    }
}
