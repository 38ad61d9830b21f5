//! What an access list gives a user, worked out in the caller's process.

use std::ffi::c_int;

use daos::{Capabilities, Identity, Ownership};
use daos_dsm::access::{Resource, Rights, User};
use daos_xstream::Groups;

use crate::{
    calls::guarded,
    fault::{Fault, Style},
    memory::{self, Out},
    principals::Who,
    properties::{self, Properties, Value, kind},
};

/// `enum daos_acl_perm`, from its lowest bit on.
const BITS: [Capabilities; 9] = [
    Capabilities::READ,
    Capabilities::WRITE,
    Capabilities::CREATE_CONTAINER,
    Capabilities::DELETE_CONTAINER,
    Capabilities::GET_PROPERTIES,
    Capabilities::SET_PROPERTIES,
    Capabilities::GET_ACL,
    Capabilities::SET_ACL,
    Capabilities::SET_OWNER,
];

/// # Safety
///
/// The properties are null, or there. So are that many groups.
unsafe fn permissions(
    resource: Resource,
    given: *const Properties,
    (uid, gids, count): (u32, *const u32, usize),
    answer: *mut u64,
) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: the caller says so.
        let (values, gids) = unsafe { (properties::read(given)?, memory::array(gids, count)?) };
        let kinds = match resource {
            Resource::Pool => [kind::POOL_ACL, kind::POOL_OWNER, kind::POOL_GROUP],
            Resource::Container => [kind::ACL, kind::OWNER, kind::GROUP],
        };
        let found =
            kinds.map(|wanted| values.iter().find(|(kind, _)| *kind == wanted).map(|(_, value)| value));
        let [Some(Value::Acl(acl)), Some(Value::Text(user)), Some(Value::Text(group))] = found else {
            return Err(Fault::INVAL);
        };
        let owner = Identity { uid: Who::User.id_of(user)?, gid: Who::Group.id_of(group)? };
        // No group has the greatest number.
        let identity = Identity { uid, gid: gids.first().copied().unwrap_or(u32::MAX) };
        let (groups, ownership) =
            (Groups::besides(identity.gid, gids), Ownership { owner, acl: acl.for_system()? });
        let granted = Rights::of(User::new(identity, &groups), resource, &ownership).granted();
        let bit = |(bit, capability): (usize, &Capabilities)| u64::from(granted.permits(*capability)) << bit;
        Out::needed(answer)?.set(BITS.iter().enumerate().map(bit).sum());
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_pool_get_perms(
    given: *const Properties,
    uid: u32,
    gids: *const u32,
    count: usize,
    answer: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { permissions(Resource::Pool, given, (uid, gids, count), answer) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_get_perms(
    given: *const Properties,
    uid: u32,
    gids: *const u32,
    count: usize,
    answer: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { permissions(Resource::Container, given, (uid, gids, count), answer) }
}
