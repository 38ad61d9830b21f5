//! What gives a copy more than its bytes: set-ID bits, and the extended attributes `security.*` and `trusted.*`.
//!
//! # Invariants
//!
//! * A file keeps a set-ID bit only together with the owner or group that the bit stands for.
//! * Privileges are kept only from a [trusted](Trust) source.
//! * A warning names each one that is dropped.
//!
//! The set-group-ID bit of a directory runs no program, and stays.

use std::path::Path;

use daos_dsp::{Kind, NewEntry};
use daos_types::text::escape_bytes;
use daos_xstream::Env;

use crate::{Container, error::shown, settings::warn, writers::others_can_write};

const SET_USER_ID: (u32, &str) = (0o4000, "the set-user-ID bit");
const SET_GROUP_ID: (u32, &str) = (0o2000, "the set-group-ID bit");
const PRIVILEGED_PREFIXES: [&[u8]; 2] = [b"security.", b"trusted."];

/// Whether a copy believes the privileges of its source. Each writer of a container can forge them, together with any owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Set-ID bits and the attributes `security.*` and `trusted.*` are copied.
    Trusted,
    /// They are dropped, each with a [warning](crate::set_warning_handler).
    Untrusted,
}

impl Trust {
    /// Trusts a container that only the caller, root and root's group can write to.
    ///
    /// It does not trust one whose access list cannot be read, nor a read-only copy, whose source has another list.
    pub async fn of<E: Env>(container: &Container<E>) -> Self {
        let (handle, caller) = (container.handle(), container.handle().user().uid);
        let is_private =
            handle.get_acl().await.is_ok_and(|ownership| !others_can_write(&ownership, &[caller]));
        match is_private && matches!(handle.copy_state().await, Ok(None)) {
            true => Self::Trusted,
            false => Self::Untrusted,
        }
    }

    /// The same for a copy into a container. Within one container it gives no writer anything new.
    pub async fn between<E: Env>(source: &Container<E>, into: &Container<E>) -> Self {
        let identity =
            |container: &Container<E>| (container.handle().pool().pool(), container.handle().container());
        if identity(source) == identity(into) { Self::Trusted } else { Self::of(source).await }
    }

    /// Drops what this source is not believed. `path` is for warnings.
    pub(super) fn apply(self, new: &mut NewEntry, path: &Path) {
        const REASON: &str =
            "other users may have written the source; see --trust-source of daos filesystem copy";
        if self == Self::Trusted {
            return;
        }
        for bit in [SET_USER_ID, SET_GROUP_ID] {
            new.attributes.permissions = without(bit, (new.kind, new.attributes.permissions), path, REASON);
        }
        new.xattrs.retain(|name, _| {
            let is_privileged = PRIVILEGED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            if is_privileged {
                warn(&format!("{}: dropped the attribute {}: {REASON}", shown(path), escape_bytes(name)));
            }
            !is_privileged
        });
    }
}

/// Whether an entry is a file with a set-ID bit.
pub(super) fn has_set_ids(new: &NewEntry) -> bool {
    new.kind == Kind::File && new.attributes.permissions & (SET_USER_ID.0 | SET_GROUP_ID.0) != 0
}

/// The permissions for a copy of `original` that has this owner and group. `path` is for warnings.
pub(super) fn permissions_for(original: &NewEntry, (uid, gid): (u32, u32), path: &Path) -> u32 {
    let mut permissions = original.attributes.permissions;
    if uid != original.attributes.uid {
        permissions = without(SET_USER_ID, (original.kind, permissions), path, "the copy has another owner");
    }
    if gid != original.attributes.gid {
        permissions = without(SET_GROUP_ID, (original.kind, permissions), path, "the copy has another group");
    }
    permissions
}

fn without((bit, name): (u32, &str), (kind, permissions): (Kind, u32), path: &Path, reason: &str) -> u32 {
    if kind != Kind::File || permissions & bit == 0 {
        return permissions;
    }
    warn(&format!("{}: dropped {name}: {reason}", shown(path)));
    permissions & !bit
}
