//! Whether the contents and the label of a container can come from users who are not trusted.

use crate::{Capabilities, Ownership, Principal};

/// Whether others than `users`, root and root's group can change data or properties, or can give themselves that permission.
pub fn others_can_write(Ownership { owner, acl }: &Ownership, users: &[u32]) -> bool {
    let is_other_user = |uid| uid != 0 && !users.contains(&uid);
    let is_other = |principal| match principal {
        Principal::Owner => is_other_user(owner.uid),
        Principal::User(uid) => is_other_user(uid),
        Principal::OwnerGroup => owner.gid != 0,
        Principal::Group(gid) => gid != 0,
        Principal::Everyone => true,
    };
    let ways = Capabilities::WRITE
        .with(Capabilities::SET_PROPERTIES)
        .with(Capabilities::SET_ACL)
        .with(Capabilities::SET_OWNER);
    let mut writers =
        acl.entries().iter().filter(|entry| entry.capabilities.within(ways) != Capabilities::NONE);
    is_other_user(owner.uid) || writers.any(|entry| is_other(entry.principal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Identity;

    #[test]
    fn each_way_to_write_counts() {
        for ((uid, gid), list, expected) in [
            ((0, 0), "A::OWNER@:rwA A:G:GROUP@:rw", false),
            ((7, 100), "A::OWNER@:rwA A::0@:rw A::EVERYONE@:rtad", false),
            ((7, 100), "A::OWNER@:rwA A:G:GROUP@:rw", true),
            ((8, 0), "A::7@:r", true),
            ((0, 0), "A::8@:w", true),
            ((0, 0), "A::8@:T", true),
            ((0, 0), "A:G:100@:A", true),
            ((0, 0), "A::EVERYONE@:o", true),
        ] {
            let ownership = Ownership { owner: Identity { uid, gid }, acl: list.parse().expect("a list") };
            assert_eq!(others_can_write(&ownership, &[7]), expected, "{uid}:{gid} {list}");
        }
    }
}
