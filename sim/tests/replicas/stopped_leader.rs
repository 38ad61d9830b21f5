//! What is said of a leader after its orderly stop.

use super::*;

/// It showed as "excluded (no answer)", and so did every stopped engine after an election.
#[test]
fn it_shows_as_stopped_until_it_joins_again() {
    for has_vpools in [false, true] {
        let system = System::with_cores(0, &[1; 3], 1);
        if has_vpools {
            system.make_pool(&[0, 1, 2]);
        }
        let rank = system.leader();
        let state = || {
            system.run(Duration::from_secs(5));
            system.members()[rank].state
        };
        system.stop_in_order(rank);
        assert_eq!(state(), MemberState::Stopped);
        system.restart(system.leader());
        assert_eq!(state(), MemberState::Stopped);
        system.start_again(rank);
        assert_eq!(state(), MemberState::Joined);
        system.engines[rank].kill(Loss::Power);
        assert_eq!(state(), MemberState::Excluded);
    }
}
