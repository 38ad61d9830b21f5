//! Nothing listed clients, and "open 2 times" did not say by whom.

use std::collections::BTreeSet;

use daos_dsm::rpc::{clients::Contact, control::encode};
use daos_xstream::join_all;
use uuid::Uuid;

use super::*;
use crate::common::seeds;

/// `CLIENTS=1..10001` makes them ten thousand.
#[test]
fn many_clients_are_listed_once_each_and_without_their_handles() {
    let (site, pids) = (Site::new(1, 3), seeds("CLIENTS", 1..701));
    let mut handles = BTreeSet::<Uuid>::new();
    for (uid, some) in (ALICE..).zip(Vec::from_iter(pids.clone()).chunks(100)) {
        let some = some.to_vec();
        let opened = site.run(&site.host(uid), async move |host| {
            join_all(some.iter().map(|pid| host.open(*pid as u32, None))).await
        });
        handles.extend(
            opened.into_iter().flatten().flat_map(|handle| [handle.handle(), handle.pool().handle()]),
        );
    }
    let listed =
        site.as_root(async |service| service.clients(Selector::default(), None).await.expect("a list"));
    let mut found = Vec::from_iter(
        listed.iter().map(|found| u64::from(found.client.process.as_ref().expect("described").pid)),
    );
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter(pids));
    assert!(listed.iter().all(
        |found| found.containers == [("shared".to_owned(), true)] && found.contact == Contact::Connected
    ));
    assert!(encode(&listed).array_windows().all(|bytes| !handles.contains(&Uuid::from_bytes(*bytes))));
}

#[test]
fn a_user_sees_her_own_clients_and_those_in_her_containers_also_under_a_new_leader() {
    for engines in [1, 3] {
        let site = Site::new(2, engines);
        let (alice, bob) = (site.host(ALICE), site.host(BOB));
        site.run(&alice, async |host| host.open(1, Some("own")).await.expect("opened"));
        site.run(&bob, async |host| {
            host.open(0, None).await.expect("opened");
            host.client(3, None).pool_connect(name("tank"), Capabilities::READ).await.expect("connected");
        });
        let seen_by = |host: &Host| {
            let all = site.run(host, async |host| {
                host.client(0, None).clients(Selector::default(), None).await.expect("a list")
            });
            BTreeSet::from_iter(
                all.into_iter()
                    .map(|found| (found.client.uid, found.client.process.map(|process| process.pid))),
            )
        };
        for _ in 0..2 {
            assert_eq!(seen_by(&alice), [(ALICE, Some(1)), (BOB, None)].into());
            assert_eq!(seen_by(&bob), [(BOB, None), (BOB, Some(3))].into());
            assert_eq!((seen_by(&site.root).len(), seen_by(&site.host(3000)).len()), (3, 0));
            site.restart(site.leader());
        }
    }
}

#[test]
fn an_error_names_three_of_the_clients_in_its_way() {
    let site = Site::new(3, 1);
    site.run(&site.host(BOB), async |host| {
        join_all((1..=5).map(|pid| host.open(pid, Some("a\x1b[2J")))).await
    });
    let said = site.run(&site.host(ALICE), async |host| {
        let pool =
            host.client(9, None).pool_connect(name("tank"), Capabilities::READ).await.expect("connected");
        pool.container_destroy(name("shared"), false).await.expect_err("it is open").to_string()
    });
    assert_eq!(said.matches("on node-of-2000, job a\\x1b[2J)").count(), 3, "{said}");
    assert!(said.contains("open 5 times") && said.contains("and more"), "{said}");
}
