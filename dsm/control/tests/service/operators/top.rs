//! `dmg system top` showed only accounts, and missed what was among the busiest of no target.

use daos_dsm::rpc::{
    object::{EPOCH_NOW, ReadRecord},
    top::{Busiest, Subject, TopBy},
};
use daos_xstream::{Clock, Env, Rng, join_all};

use super::*;
use crate::common::{at, document};

/// So many clients of a job read once in each `pause`. `object` gets a random number.
fn begin(
    site: &Site,
    (uid, job): (u32, String),
    pids: std::ops::Range<u32>,
    pause: Duration,
    object: fn(u64) -> u64,
) {
    let (host, targets) = (site.host(uid), site.engines.len() as u64);
    let handles =
        site.run(&host, async move |host| join_all(pids.map(|pid| host.open(pid, Some(&job)))).await);
    host.node.start(move |env| {
        let handles = handles.clone();
        async move {
            let read = async |handle: &Result<ContainerHandle<SimEnv>, DsmError>| {
                let (io, clock) = (handle.as_ref().expect("opened").objects(), env.clock());
                let mut next = clock.now() + pause.mul_f64((env.rng().next_u64() % 1000) as f64 / 1000.0);
                loop {
                    clock.sleep_until(next).await;
                    let (number, records) =
                        (object(env.rng().next_u64()), [ReadRecord::Value { key: b"inode", room: 0 }]);
                    let _ = io
                        .fetch(at((number % targets) as u32, document(number)), EPOCH_NOW, b"name", &records)
                        .await;
                    next = next + pause;
                }
            };
            join_all(handles.iter().map(read)).await;
        }
    });
}

fn top(site: &Site, by: TopBy) -> Busiest {
    site.as_root(async move |service| service.top_by(by, Vec::new()).await.expect("an answer"))
}

#[test]
fn a_job_of_many_light_clients_is_first_whatever_another_user_claims() {
    let site = Site::new(1, 4);
    for index in 0..100 {
        begin(&site, (BOB + index, format!("heavy{index}")), 1..2, SECOND / 5, |number| number);
    }
    begin(&site, (ALICE, "wide".to_owned()), 1..501, SECOND, |number| number);
    begin(&site, (BOB, "wide".to_owned()), 2..3, SECOND / 100, |number| number);
    // The opens have ended.
    site.pass(2 * SECOND);
    let Busiest { measured, silent_targets: 0, measuring_targets: 0, .. } = top(&site, TopBy::Job) else {
        panic!("a target is left out")
    };
    let subjects = Vec::from_iter(measured.rows[..2].iter().map(|row| row.subject.clone()));
    assert_eq!(subjects, [ALICE, BOB].map(|uid| Subject::Job(uid, Some(Claim::new("wide")))));
    let total = 500 + 100 + 100 * 5;
    assert!(
        measured.rows[0].rates.calls.abs_diff(500) <= 25 + measured.error && measured.error < total / 20,
        "{measured:?}"
    );
}

#[test]
fn a_tenth_of_the_reads_on_one_of_many_files_is_first() {
    let site = Site::new(1, 4);
    begin(&site, (ALICE, "job".to_owned()), 1..11, SECOND / 400, |number| {
        if number % 10 == 0 { 7 } else { 8 + number % 100_003 }
    });
    let busiest = top(&site, TopBy::File);
    let first = &busiest.measured.rows[0];
    assert!(
        matches!(&first.subject, Subject::Object(_, object, key) if *object == document(7) && key.as_str() == "name"),
        "{first:?}"
    );
    assert!((300..500).contains(&first.rates.calls), "{first:?}");
    assert_eq!(Vec::from_iter(busiest.names.values()), ["tank/shared"]);
}

#[test]
fn a_storm_of_opens_shows_although_its_clients_have_ended() {
    let site = Site::new(1, 3);
    let host = site.host(BOB);
    host.clone().node.start(move |_| {
        let host = host.clone();
        async move {
            for pid in 1..u32::MAX {
                host.open(pid, Some("storm"))
                    .await
                    .expect("opened")
                    .pool()
                    .clone()
                    .disconnect()
                    .await
                    .expect("disconnected");
                host.env().clock().sleep_until(host.env().clock().now() + SECOND / 50).await;
            }
        }
    });
    let rows = top(&site, TopBy::Job).measured.rows;
    assert!(
        rows[0].subject == Subject::Job(BOB, Some(Claim::new("storm"))) && rows[0].rates.calls > 50,
        "{rows:?}"
    );
}

#[test]
fn a_frozen_engine_is_counted_as_silent() {
    let site = Site::new(1, 4);
    top(&site, TopBy::User);
    site.engines[3].freeze(SECOND + SECOND / 2);
    assert_eq!(top(&site, TopBy::User).silent_targets, 1);
}
