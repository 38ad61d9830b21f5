//! The next step from the replicas that there are to those that are wanted. No clock and no I/O.
//!
//! A seat is *vacant*, then has a replica that is *outside* the group, *learns* and *votes*. An unwanted one goes outside again, and is deleted.

use daos_dsm_rdb::group::MemberChange;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Vacant,
    Outside,
    Learns,
    Votes,
}

/// A seat as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct View {
    pub rank: u32,
    /// Without meaning while it is vacant.
    pub replica: u64,
    pub role: Role,
    pub is_wanted: bool,
    /// Its replica answers and has nearly all entries, and its engine is not stopping.
    pub runs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Change(MemberChange),
    /// Delete the seat of this rank. Only that ends its replica.
    Delete(u32),
    /// Have one of these replicas lead.
    Resign(Vec<u64>),
    Wait,
    Done,
}

/// `lost` is a member whose seat has another replica by now.
pub fn next(seats: &[View], lost: Option<u64>, leader: u64) -> Step {
    if let Some(replica) = lost {
        return Step::Change(MemberChange::Leave(replica));
    }
    let wanted = || seats.iter().filter(|seat| seat.is_wanted);
    let voters = || seats.iter().filter(|seat| seat.role == Role::Votes);
    // Two voters are worse than one, so the third has to be ready too.
    let may_grow = voters().count() > 1 || wanted().all(|seat| seat.runs);
    for seat in seats {
        match (seat.is_wanted, seat.role) {
            (true, Role::Outside) => return Step::Change(MemberChange::Learn(seat.replica)),
            (true, Role::Learns) if seat.runs && may_grow => {
                return Step::Change(MemberChange::Vote(seat.replica));
            }
            (false, Role::Learns) => return Step::Change(MemberChange::Leave(seat.replica)),
            (false, Role::Vacant | Role::Outside) => return Step::Delete(seat.rank),
            _ => {}
        }
    }
    if wanted().any(|seat| seat.role != Role::Votes) {
        return Step::Wait;
    }
    // Silent voters leave first. So a running majority of the wanted ones is one after each step.
    let leaving =
        voters().filter(|seat| !seat.is_wanted).min_by_key(|seat| (seat.replica == leader, seat.runs));
    let heirs: Vec<u64> = wanted().filter(|seat| seat.runs).map(|seat| seat.replica).collect();
    match leaving {
        None => Step::Done,
        Some(_) if 2 * heirs.len() <= wanted().count() => Step::Wait,
        Some(seat) if seat.replica == leader => Step::Resign(heirs),
        Some(seat) => Step::Change(MemberChange::Leave(seat.replica)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a seat, and the first leads: `+` is wanted; vacant `_`, outside `o`, learns `l`, votes `v`; `!` does not run.
    #[test]
    fn steps() {
        for (seats, step) in [
            ("+v +_! +o!", "Change(Learn(2))"),
            ("+v +l +l!", "Wait"),
            ("+v +l +l", "Change(Vote(1))"),
            ("+v +v +v +_! +l", "Change(Vote(4))"),
            ("+v +v v +l!", "Wait"),
            ("+v +v +v v v!", "Change(Leave(4))"),
            ("+v +v! +v! v v", "Wait"),
            ("v v +v", "Change(Leave(1))"),
            ("v +v! +v +v", "Resign([2, 3])"),
            ("+v l", "Change(Leave(1))"),
            ("+v o!", "Delete(1)"),
            ("+v +v +v!", "Done"),
        ] {
            let view = |(rank, word): (u32, &str)| {
                let roles = [('o', Role::Outside), ('l', Role::Learns), ('v', Role::Votes)];
                let role = roles
                    .iter()
                    .find(|(letter, _)| word.contains(*letter))
                    .map_or(Role::Vacant, |found| found.1);
                View {
                    rank,
                    replica: rank.into(),
                    role,
                    is_wanted: word.contains('+'),
                    runs: !word.contains('!'),
                }
            };
            let views: Vec<_> = (0..).zip(seats.split(' ')).map(view).collect();
            assert_eq!(format!("{:?}", next(&views, None, 0)), step, "{seats}");
        }
    }
}
