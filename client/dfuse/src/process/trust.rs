//! Owners and modes of files count on mounts only. A mount for all users says who can get around them.

use daos::{Capabilities, Container, DaosError, Ownership, Principal};

use crate::{log::warn, process::arguments::Mount};

/// Warns if the container's access list lets anybody but the account of this mount read or write. A home is also for its user.
pub async fn warn_of_others(container: &Container, mount: &Mount) {
    let (name, uid) = (mount.name(), container.client().caller().config().identity.uid);
    let expected = [&[uid][..], &mount.residents].concat();
    match container.handle().get_acl().await.map(|ownership| entries_of_others(&ownership, &expected)) {
        Ok(entries) if entries.is_empty() => {}
        Ok(entries) => warn(&format!(
            "dfuse: warning: the access list of {name} admits others than this mount: {}. They can reach all its files without a \
             mount, whatever owners and modes say. If that is not wanted, see daos container delete-acl",
            entries.join(" ")
        )),
        Err(error) => warn(&format!(
            "dfuse: warning: cannot check who else can reach the files of {name}: {}",
            DaosError::from(error)
        )),
    }
}

fn entries_of_others(Ownership { owner, acl }: &Ownership, expected: &[u32]) -> Vec<String> {
    let is_other = |principal| match principal {
        Principal::Owner => !expected.contains(&owner.uid),
        Principal::User(user) => !expected.contains(&user),
        Principal::OwnerGroup | Principal::Group(_) | Principal::Everyone => true,
    };
    let data = Capabilities::READ.with(Capabilities::WRITE);
    let entries = acl.entries().iter().filter(|entry| entry.capabilities.within(data) != Capabilities::NONE);
    entries.filter(|entry| is_other(entry.principal)).map(ToString::to_string).collect()
}
