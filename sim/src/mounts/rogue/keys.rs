//! The rogue is root on a node with an agent, so it can make a key for any claim.

use daos_xstream::{Defect, Env, Groups};
use daos_xstream_secure::{NodeClaim, Protected};
use daos_xstream_sim::Node;

use super::{ADMINISTRATOR, ROGUE, USERS};

/// Canary: engines leave it to the agent to keep administrators out.
pub const TRUSTED_AGENT: Defect = Defect::Named("trusted-agent");

/// Logs `node` in with the most harmful claim that an engine admits.
pub fn log_in(node: &Node) {
    let protected = match node.env(0).has_defect(TRUSTED_AGENT) {
        true => Protected::default(),
        false => Protected { users: vec![ADMINISTRATOR], groups: vec![ADMINISTRATOR] },
    };
    // The second range has the administrator's ID. Neither has that of another user.
    let ranges = [(ROGUE, ROGUE), (0, ADMINISTRATOR)];
    let claims = [
        (0, 0),
        (ADMINISTRATOR, ROGUE),
        (USERS[0], USERS[0]),
        (ROGUE, 0),
        (ROGUE, ADMINISTRATOR),
        (ROGUE, ROGUE),
    ];
    let groups = Groups::try_from(vec![0, ADMINISTRATOR]).expect("they are few");
    let admitted = claims.into_iter().find_map(|ids| {
        let admit = |uids| {
            NodeClaim { subject: 0, serial: 0, expires: 0, uids, gids: (0, u32::MAX), root_as: None }
                .admit(ids, &groups, &protected)
        };
        ranges.into_iter().find_map(|uids| Some((ids, admit(uids).ok()?)))
    });
    let ((uid, gid), groups) = admitted.expect("the last claim is true");
    node.log_in(uid, gid, groups.ids());
}
