//! Nobody loses a permission: today's rules against a frozen copy of those of release 0.1.0, over all small lists.

use super::*;

const OWNER: Identity = Identity { uid: 10, gid: 20 };
const R: Capabilities = Capabilities::READ;
const W: Capabilities = Capabilities::WRITE;
const RW: Capabilities = R.with(W);
const D: Capabilities = Capabilities::DELETE_CONTAINER;

#[derive(Clone, Copy, Debug)]
enum Action {
    Connect,
    Create,
    SetPoolAttribute,
    Destroy,
    /// Needs a permission in the pool's present list: reading or changing that list, or an eviction.
    OnPool(Capabilities),
    Open(Capabilities),
    /// Through a handle that was opened for these capabilities.
    GetProperties(Capabilities),
    SetProperties(Capabilities),
    /// Needs a permission in the container's present list.
    OnContainer(Capabilities),
}

const ACTIONS: [Action; 16] = [
    Action::Connect,
    Action::Create,
    Action::SetPoolAttribute,
    Action::Destroy,
    Action::OnPool(Capabilities::GET_ACL),
    Action::OnPool(Capabilities::SET_ACL),
    Action::OnPool(Capabilities::SET_PROPERTIES),
    Action::Open(Capabilities::NONE),
    Action::Open(R),
    Action::Open(W),
    Action::Open(RW),
    Action::Open(Capabilities::ALL),
    Action::GetProperties(R),
    Action::SetProperties(W),
    Action::OnContainer(Capabilities::GET_ACL),
    Action::OnContainer(Capabilities::SET_ACL),
];

/// The matching of the release, which knew only the primary group. Never change this.
fn released_grants(ownership: &Ownership, user: Identity) -> Capabilities {
    let entries = ownership.acl.entries();
    let of =
        |principal| entries.iter().find(|entry| entry.principal == principal).map(|entry| entry.capabilities);
    let as_owner = of(Principal::Owner).filter(|_| user.uid == ownership.owner.uid);
    let as_owner_group = of(Principal::OwnerGroup).filter(|_| user.gid == ownership.owner.gid);
    let as_group =
        [as_owner_group, of(Principal::Group(user.gid))].into_iter().flatten().reduce(Capabilities::with);
    as_owner.or(of(Principal::User(user.uid))).or(as_group).or(of(Principal::Everyone)).unwrap_or_default()
}

/// The checks of the release, for a pool handle that has asked for `handle`. Never change this.
fn released_allows(
    pool: Capabilities,
    container: Capabilities,
    handle: Capabilities,
    action: Action,
) -> bool {
    let opens = |asked: Capabilities| {
        handle.permits(R) && container.permits(asked) && (!asked.permits(W) || handle.permits(W))
    };
    pool.permits(handle.with(R))
        && match action {
            Action::Connect => true,
            Action::Create | Action::SetPoolAttribute => handle.permits(W),
            Action::Destroy => handle.permits(R) && (container.permits(D) || handle.permits(D)),
            Action::OnPool(needed) => pool.permits(needed),
            Action::Open(asked) => opens(asked),
            Action::GetProperties(asked) => opens(asked) && asked.permits(R),
            Action::SetProperties(asked) => opens(asked) && asked.permits(W),
            Action::OnContainer(needed) => opens(Capabilities::NONE) && container.permits(needed),
        }
}

/// Today's checks, as the pool service combines them, for a pool handle that carries `handle`.
fn allows(pool: Rights, container: Rights, handle: Capabilities, action: Action) -> bool {
    let carries = |needed| Resource::Pool.implied_by(handle).permits(needed);
    let opens = |asked| carries(R) && container.require(asked).is_ok();
    let through = |asked, needed| opens(asked) && Resource::Container.implied_by(asked).permits(needed);
    match action {
        Action::Connect => true,
        Action::Create => carries(Capabilities::CREATE_CONTAINER),
        Action::SetPoolAttribute => carries(W),
        Action::Destroy => carries(R) && container.destroy(handle).is_ok(),
        Action::OnPool(needed) => pool.require(needed).is_ok(),
        Action::Open(asked) => opens(asked),
        Action::GetProperties(asked) => through(asked, Capabilities::GET_PROPERTIES),
        Action::SetProperties(asked) => through(asked, Capabilities::SET_PROPERTIES),
        Action::OnContainer(needed) => opens(Capabilities::NONE) && container.require(needed).is_ok(),
    }
}

/// Asserts that nothing is lost, and counts the actions that the release allowed.
fn compare(pool: &Ownership, container: &Ownership, user: User<'_>, handles: &[Capabilities]) -> usize {
    let before = (released_grants(pool, user.identity), released_grants(container, user.identity));
    let now = (Rights::of(user, Resource::Pool, pool), Rights::of(user, Resource::Container, container));
    let mut allowed = 0;
    for &asked in handles.iter().filter(|asked| released_allows(before.0, before.1, **asked, Action::Connect))
    {
        let connected = now.0.connect(asked).unwrap_or_else(|denied| panic!("{pool:?} {asked:?}: {denied}"));
        for action in ACTIONS.into_iter().filter(|action| released_allows(before.0, before.1, asked, *action))
        {
            // A handle that the release has stored carries exactly what was asked for.
            for handle in [connected, asked] {
                assert!(
                    allows(now.0, now.1, handle, action),
                    "{user:?} loses {action:?}: {pool:?} {container:?} {asked:?}"
                );
            }
            allowed += 1;
        }
    }
    allowed
}

fn owned(entries: impl IntoIterator<Item = (Principal, Capabilities)>) -> Ownership {
    let entries = entries.into_iter().map(|(principal, capabilities)| Entry { principal, capabilities });
    Ownership { owner: OWNER, acl: entries.collect::<Vec<_>>().try_into().expect("a list") }
}

fn every_set_of_letters() -> impl Iterator<Item = Capabilities> {
    (0..=Capabilities::ALL.0).map(Capabilities)
}

/// Which entries apply: every list over six principals, each absent or with one of three sets of letters.
#[test]
fn no_combination_of_entries_grants_less_than_in_the_release() {
    use Principal::{Everyone, Group, Owner, OwnerGroup, User as Named};
    let principals = [Owner, Named(11), OwnerGroup, Group(21), Group(22), Everyone];
    let states = [None, Some(""), Some("rda"), Some("rwAT")]
        .map(|state| state.map(|text| text.parse().expect("letters")));
    let groups = [vec![], vec![22], vec![20, 22]].map(Groups::try_from);
    let too_many = Err(daos_xstream::TooManyGroups(600));
    let mut allowed = 0;
    for number in 0..states.len().pow(6) {
        let state = |place: usize| states[number / states.len().pow(place as u32) % states.len()];
        let list = owned((0..6).filter_map(|place| Some((principals[place], state(place)?))));
        for (uid, gid) in [(10, 20), (10, 21), (11, 20), (11, 21)] {
            for groups in groups.iter().chain([&too_many]) {
                allowed += compare(&list, &list, User::new(Identity { uid, gid }, groups), &[R, RW]);
            }
        }
    }
    assert!(allowed > 100_000, "only {allowed} actions were compared");
}

/// What the letters mean: all 512 sets in the pool's list, in the container's list, and in the request for a handle.
#[test]
fn no_set_of_letters_permits_less_than_in_the_release() {
    let groups = Ok(Groups::default());
    let user = User::new(Identity { uid: 11, gid: 21 }, &groups);
    let list = |letters| owned([(Principal::Everyone, letters)]);
    let (all, usual) = (every_set_of_letters().collect::<Vec<_>>(), [W, R, RW, R.with(D), Capabilities::ALL]);
    let mut allowed = 0;
    for letters in every_set_of_letters() {
        for other in [Capabilities::NONE, RW, Capabilities::ALL] {
            allowed += compare(&list(letters), &list(other), user, &all);
            allowed += compare(&list(other), &list(letters), user, &usual);
        }
    }
    assert!(allowed > 100_000, "only {allowed} actions were compared");
}
