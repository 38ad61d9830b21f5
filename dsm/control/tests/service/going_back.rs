//! The disks of metadata replicas are put back to older images.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use daos_dsm_rdb::{
    Batch, Table,
    group::{News, Session, canaries::*},
};
use daos_xstream::{Defect, Env, Media};
use daos_xstream_sim::{Config, DiskImage, Loss, SimEnv, seeds_of};
use uuid::Uuid;

use crate::{
    replicas::Replicas,
    several::{Engines, connect, make},
};

const ALL: [usize; 3] = [0, 1, 2];

impl Replicas {
    fn pass(&self, ms: u64) {
        self.sim.run_for(Duration::from_millis(ms)).expect("it goes on");
    }

    fn leader_within(&self, seconds: u64) -> (usize, Session<SimEnv>) {
        let find = || {
            let groups = self.groups.borrow();
            let all = groups.iter().filter_map(|(node, group)| Some((*node as usize, group.session()?)));
            all.max_by_key(|(_, session)| session.term())
        };
        self.sim.run_until(Duration::from_secs(seconds), || find().is_some()).expect("one leads in time");
        find().expect("one leads")
    }

    /// The leader, then the others.
    fn roles(&self) -> [usize; 3] {
        let leader = self.leader_within(10).0;
        ALL.map(|next| (leader + next) % 3)
    }

    fn put_by(&self, (node, session): (usize, Session<SimEnv>), key: &str) -> bool {
        let mut batch = Batch::default();
        batch.put(Table::Main, key.as_bytes().to_vec(), Vec::new());
        let put =
            async move |_| session.submit(Uuid::nil(), batch).is_ok() && session.settled().await.is_ok();
        self.sim.block_on(&self.nodes[node], put).expect("it ends")
    }

    fn store(&self, key: &str) {
        assert!(self.put_by(self.leader_within(10), key));
        self.pass(200);
    }

    fn halt(&self, nodes: &[usize]) {
        for node in nodes {
            self.groups.borrow_mut().remove(&(*node as u32));
            self.nodes[*node].kill(Loss::Power);
        }
    }

    fn boot(&self, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].restart();
            self.start(*node);
        }
    }

    fn images(&self) -> [DiskImage; 3] {
        ALL.map(|node| self.nodes[node].disk().save())
    }

    fn boot_from(&self, images: &[DiskImage; 3], nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].disk().restore(&images[*node], ""));
        self.boot(nodes);
    }

    fn news(&self, node: usize) -> Vec<News> {
        self.groups.borrow()[&(node as u32)].news()
    }

    fn all_have(&self, nodes: &[usize], key: &str) {
        self.settle(nodes);
        let found = self.leader_within(1).1.get(Uuid::nil(), Table::Main, key.as_bytes());
        assert_eq!(found, Ok(Some(Vec::new())), "{key} is lost");
    }
}

/// A story holds for each seed, and fails with each canary for some seed.
fn check(canaries: &[Defect], story: impl Fn(&Replicas)) {
    let run = |seed, canary: Option<&Defect>| {
        println!("seed {seed}, canary {canary:?}");
        let group = Replicas::in_world(seed, Config::default(), 3, 0);
        group.active.set(false);
        canary.into_iter().for_each(|canary| group.sim.plant(*canary));
        group.store("first");
        story(&group);
    };
    seeds_of(0..9).for_each(|seed| run(seed, None));
    for canary in canaries {
        let fails = |seed| catch_unwind(AssertUnwindSafe(|| run(seed, Some(canary)))).is_err();
        assert!((0..12).any(fails), "{canary:?} is not noticed");
    }
}

/// The first heartbeat used to end in a panic of Raft, at every start.
#[test]
fn a_follower_catches_up_within_its_term() {
    check(&[TRUSTED_HEARTBEAT, KEPT_PROGRESS], |group| {
        let ([_, back, _], images, session) = (group.roles(), group.images(), group.leader_within(1).1);
        group.store("new");
        group.halt(&[back]);
        group.boot_from(&images, &[back]);
        group.all_have(&ALL, "new");
        assert_eq!(group.news(back), [News::WentBack]);
        assert!(!session.is_over());
    });
}

#[test]
fn a_former_leader_is_named_too() {
    check(&[], |group| {
        let ([back, ..], images) = (group.roles(), group.images());
        group.store("new");
        group.halt(&[back]);
        group.store("newer");
        group.boot_from(&images, &[back]);
        group.all_have(&ALL, "new");
        assert_eq!(group.news(back), [News::WentBack]);
    });
}

/// The image is as long as the leader's log, but ends with an entry that was replaced.
#[test]
fn a_replaced_entry_of_an_image_is_not_committed() {
    check(&[TRUSTED_HEARTBEAT], |group| {
        let [back, one, other] = group.roles();
        for node in [one, other] {
            group.sim.partition(&group.nodes[back], &group.nodes[node]);
        }
        assert!(!group.put_by(group.leader_within(1), "never"));
        let images = group.images();
        group.leader_within(5);
        group.all_have(&ALL, "first");
        group.halt(&[back]);
        group.boot_from(&images, &[back]);
        group.all_have(&ALL, "first");
    });
}

#[test]
fn two_old_logs_elect_the_new_one_that_starts_late() {
    check(&[HASTY_ELECTION, OLD_LOG_SUPPORTED], |group| {
        let ([newest, back, lagging], images) = (group.roles(), group.images());
        group.halt(&[lagging]);
        group.store("new");
        group.halt(&[newest, back]);
        group.boot_from(&images, &[back, lagging]);
        group.pass(5000);
        group.boot(&[newest]);
        group.all_have(&ALL, "new");
    });
}

#[test]
fn a_deposed_leader_gets_no_help_from_an_image_of_its_term() {
    check(&[FORGOTTEN_TERM], |group| {
        let ([deposed, back, other], images, old) = (group.roles(), group.images(), group.leader_within(1));
        group.sim.partition(&group.nodes[deposed], &group.nodes[other]);
        group.sim.partition(&group.nodes[deposed], &group.nodes[back]);
        group.nodes[deposed].freeze(Duration::from_secs(4));
        group.pass(3700);
        group.store("new");
        group.halt(&[back, other]);
        group.boot(&[other]);
        group.pass(50);
        group.boot_from(&images, &[back]);
        group.sim.heal(&group.nodes[deposed], &group.nodes[back]);
        assert!(!group.put_by(old, "stale"));
        group.all_have(&ALL, "new");
    });
}

/// Replica 0 is away while the others go back, and commit so many further entries.
fn fork(group: &Replicas, entries: usize, is_running: bool) {
    group.halt(&ALL);
    let images = group.images();
    group.boot(&ALL);
    group.store("only here");
    group.store("and this");
    group.halt(if is_running { &ALL[1..] } else { &ALL });
    group.nodes[1..].iter().for_each(|node| group.sim.partition(&group.nodes[0], node));
    group.boot_from(&images, &[1, 2]);
    group.pass(3000);
    let leader = group.leader_within(7);
    (0..entries).for_each(|_| assert!(group.put_by(leader.clone(), "other")));
    if !is_running {
        group.boot(&[0]);
    }
    group.all_have(&[1, 2], "other");
    assert_eq!(group.news(0), [News::Forked]);
    assert!(!leader.1.is_over());
    group.halt(&ALL);
    group.boot(&[0]);
    group.pass(500);
    assert_eq!(group.news(0), [News::Forked]);
    let kept = group.groups.borrow()[&0].clone();
    let packed = group.sim.block_on(&group.nodes[0], async move |_| kept.pack().await).expect("it ends");
    assert!(packed.expect("packed").1.windows(9).any(|bytes| bytes == b"only here"));
}

#[test]
fn a_forked_replica_keeps_its_files() {
    check(&[REPEATED_TERM], |group| fork(group, 5, false));
    check(&[], |group| fork(group, 1, true));
}

#[test]
fn a_fork_is_found_behind_the_start_of_the_log() {
    check(&[NO_MILESTONES], |group| fork(group, 1100, false));
}

#[test]
fn one_backup_of_all_opens_and_restarts_do_not_wait() {
    check(&[], |group| {
        let images = group.images();
        group.store("new");
        group.halt(&ALL);
        group.boot_from(&images, &ALL);
        group.leader_within(2);
        group.store("after");
        let [dead, restarted, _] = group.roles();
        group.halt(&[dead, restarted]);
        group.boot(&[restarted]);
        group.leader_within(2);
        group.boot(&[dead]);
        group.all_have(&ALL, "after");
        assert!(ALL.iter().all(|node| group.news(*node).is_empty()));
    });
}

/// With whole engines: a fork is reported until its remedy. Then an image from before that remedy gets a new number by itself.
#[test]
fn administrators_hear_of_forks_and_old_images() {
    let system = Engines::new(0);
    let client = system.sim.add_node(1);
    let service = || system.client(&client.env(0));
    let pass = |seconds| system.sim.run_for(Duration::from_secs(seconds)).expect("it goes on");
    let told = |kind: &'static str| {
        let service = service();
        let ask = async move |_| {
            let notices = service.notices().await.expect("notices");
            let findings = service.findings().await.expect("findings");
            let ranks: Vec<_> =
                notices.iter().filter(|notice| notice.kind == kind).map(|notice| notice.rank).collect();
            (
                ranks,
                findings
                    .iter()
                    .any(|finding| finding.is_fault && finding.text.contains("replica of engine 0")),
            )
        };
        system.sim.block_on(&client, ask).expect("it ends")
    };
    let (maker, user) = (service(), service());
    system.sim.block_on(&client, async move |_| make(&maker).await).expect("it ends");
    let images = ALL.map(|rank| system.engines[rank].disk().save());
    let go_back = |rank: usize| {
        system.engines[rank].kill(Loss::Power);
        system.engines[rank].disk().restore(&images[rank], "system");
        system.restart(rank);
    };
    let change = async move |_| connect(&user).await.disconnect().await.expect("disconnected");
    system.sim.block_on(&client, change).expect("it ends");
    pass(1);
    system.engines[0].kill(Loss::Power);
    [1, 2].into_iter().for_each(go_back);
    pass(13);
    system.restart(0);
    pass(5);
    assert_eq!(told("MetadataForked"), (vec![0], true));

    let remove = async |env: SimEnv| env.media().remove("system").await.expect("removed");
    system.sim.block_on(&system.engines[0], remove).expect("it ends");
    system.restart(0);
    pass(5);
    assert_eq!(told("MetadataWentBack"), (vec![], false));

    go_back(0);
    pass(5);
    system.engines[1].kill(Loss::Power);
    pass(4);
    assert_eq!(told("MetadataWentBack"), (vec![0], false));
}
