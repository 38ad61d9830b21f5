//! Extended attributes of nodes, and those in which a mount tells of itself.

use std::rc::Rc;

use daos::fs::{
    Changes, ExtendedAttributes, Presence,
    acl::{
        Acl, {self},
    },
};

use crate::{
    calls::{
        Call,
        attributes::on_file_or_successor,
        flags, past,
        privileges::{CAPABILITY, SETGID},
        quotas, usage,
    },
    errors::{EINVAL, ENODATA, EOPNOTSUPP, ERANGE, Refused, stale_if_gone},
    fuse::abi::{SETXATTR_ACL_KILL_SGID, SizeOut, feature},
    state::{
        answers::{Outcome, Reply},
        nodes::{Access, Entry, ROOT, SNAPSHOTS},
        tree::Tree,
    },
};

/// What tells programs which container this is, as DAOS does.
const CONTAINER: &[u8] = b"user.daos";
/// What `daos filesystem query` reads.
pub const STATE: &[u8] = b"user.daos.mount";
const TRUSTED: &[u8] = b"trusted.";

fn is_acl(name: &[u8]) -> bool {
    [acl::ACCESS, acl::DEFAULT].contains(&name)
}

/// Whether programs may keep attributes of this name. The others would have to have an effect.
fn is_kept(name: &[u8]) -> bool {
    !name.starts_with(b"system.") || is_acl(name)
}

async fn stored(tree: &Tree, call: &Call) -> Result<ExtendedAttributes, Refused> {
    if call.node() == SNAPSHOTS {
        return Ok(ExtendedAttributes::new());
    }
    let entry = tree.nodes.get(call.node())?;
    on_file_or_successor(tree, call, &entry, async || entry.view.fs.xattrs(&entry.node()).await).await
}

async fn check_owner(tree: &Tree, call: &Call) -> Result<(), Refused> {
    match tree.nodes.get(call.node()) {
        Ok(entry) => past::check_owner(tree, call, &entry).await,
        Err(_) => Ok(()),
    }
}

/// A value of as many bytes as there is room for; without room, their number.
fn answer(room: u32, value: Vec<u8>) -> Outcome {
    match room {
        0 => Ok(Reply::of(&SizeOut { size: value.len() as u32, unused: 0 })),
        _ if value.len() <= room as usize => Ok(Reply::bytes(value)),
        _ => Err(ERANGE),
    }
}

pub async fn get(tree: &Tree, call: &Call) -> Outcome {
    let mut arguments = call.arguments();
    let ([room, _], name): ([u32; 2], _) = (arguments.take()?, arguments.name()?);
    // The kernel reads access lists to follow a path.
    if !is_acl(name) {
        check_owner(tree, call).await?;
    }
    let value = match name {
        CONTAINER if call.node() == ROOT => {
            let session = tree.session();
            let handle = session.container.handle();
            let path = session.top.locate_root().await?;
            // A reader that would drop the path refuses this character.
            let path = if path.is_empty() { path } else { format!("#{path}") };
            format!("DAOS.POSIX://{}/{}{path}", handle.pool().pool(), handle.container()).into_bytes()
        }
        STATE if call.node() == ROOT => tree.state(&tree.session().top.locate_root().await?),
        // A stored one would make a folder look like the mount of another container.
        STATE => return Err(ENODATA),
        _ if usage::is_xattr(name) => usage::xattr(tree, call, name)?,
        _ if quotas::is_xattr(name) => Box::pin(quotas::xattr(tree, call, name)).await?,
        _ if !is_kept(name) => return Err(EOPNOTSUPP),
        _ => stored(tree, call).await?.remove(name).ok_or(ENODATA)?,
    };
    if name != acl::ACCESS {
        return answer(room, value);
    }
    let entry = tree.nodes.get(call.node())?;
    let seen = entry.view.fs.stat(&entry.node()).await.map_err(stale_if_gone)?;
    // The library lets programs store anything under this name.
    answer(room, Acl::parse(&value).ok_or(ENODATA)?.with_permissions(seen.inode.permissions))
}

/// The names, each with a zero byte behind it.
pub async fn list(tree: &Tree, call: &Call) -> Outcome {
    let room = call.arguments().take()?;
    check_owner(tree, call).await?;
    let names = stored(tree, call).await?.into_keys();
    let shown = names.filter(|name| {
        name != STATE && !usage::is_xattr(name) && (call.header().uid == 0 || !name.starts_with(TRUSTED))
    });
    answer(room, shown.flat_map(|name| name.into_iter().chain([0])).collect())
}

pub async fn set(tree: &Tree, call: &Call) -> Outcome {
    let mut arguments = call.arguments();
    let [len, flags]: [u32; 2] = arguments.take()?;
    let [more_flags, _]: [u32; 2] =
        if tree.features.has(feature::SETXATTR_EXT) { arguments.take()? } else { [0; 2] };
    let (name, value) = (arguments.name()?, arguments.bytes(len)?);
    let presence = match flags {
        0 => Presence::Any,
        1 => Presence::Absent,
        2 => Presence::Present,
        _ => return Err(EINVAL),
    };
    let entry = changeable(tree, call, name)?;
    let mut changes = Changes::default();
    let mut value = Some(value.to_vec());
    if name == acl::ACCESS {
        let acl = value.as_deref().and_then(Acl::parse).ok_or(EINVAL)?;
        let lost = if more_flags & SETXATTR_ACL_KILL_SGID != 0 { SETGID } else { 0 };
        changes.permissions = Some(entry.access.get().permissions & !(0o777 | lost) | acl.permissions());
        value = value.filter(|_| !acl.is_minimal());
    }
    if value.is_some() || stored(tree, call).await?.contains_key(name) {
        changes.xattrs.push((name.to_vec(), value, presence));
    }
    change(tree, &entry, name, changes).await
}

pub async fn remove(tree: &Tree, call: &Call) -> Outcome {
    let name = call.arguments().name()?;
    let entry = changeable(tree, call, name)?;
    // Removing an absent ACL is no error, and `cp` does it for each folder.
    if is_acl(name) && !stored(tree, call).await?.contains_key(name) {
        return Ok(Reply::default());
    }
    let mut changes = Changes::default();
    changes.xattrs.push((name.to_vec(), None, Presence::Any));
    change(tree, &entry, name, changes).await
}

fn changeable(tree: &Tree, call: &Call, name: &[u8]) -> Result<Rc<Entry>, Refused> {
    if !is_kept(name)
        || quotas::is_xattr(name)
        || usage::is_xattr(name)
        || name == STATE
        || name == CONTAINER && call.node() == ROOT
    {
        return Err(EOPNOTSUPP);
    }
    let entry = tree.nodes.changeable(call.node())?;
    flags::unless_protected(entry.access.get())?;
    Ok(entry)
}

async fn change(tree: &Tree, entry: &Entry, name: &[u8], changes: Changes) -> Outcome {
    let seen = entry.view.fs.change(&entry.node(), changes).await.map_err(stale_if_gone)?;
    entry.access.set(Access::of(&seen.inode));
    if name == CAPABILITY {
        entry.lacks_capability.set(false);
    }
    // A kernel that does not enforce ACLs does not expect one to change the mode.
    if is_acl(name) && !tree.features.has(feature::POSIX_ACL) {
        tree.invalidator.drop_attributes(entry.number).await;
    }
    Ok(Reply::default())
}
