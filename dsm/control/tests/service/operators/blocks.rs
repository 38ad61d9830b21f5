//! `dmg pool evict` ended every job, and those connected again.

use std::cell::RefCell;

use daos_dsm::{
    client::Reporter,
    rpc::{
        clients::CallerName,
        credits::{CreditRequest, CreditVerb},
        object::EPOCH_NOW,
        top::Rates,
    },
};
use daos_dsm_base::handle_canaries::{FORGOTTEN_BLOCK, UNTOLD_BLOCK};
use daos_xstream::{Clock, Env, Time, rpc::Status};

use super::*;
use crate::common::{put, seeds};

const HOUR: Duration = Duration::from_secs(3600);

/// When each write has begun, and whether it has succeeded.
type Writes = Rc<RefCell<Vec<(Time, bool)>>>;

/// A job that writes to all targets for ever, and opens the container again after each error.
pub fn begin_job(site: &Site, uid: u32, job: &'static str) -> Writes {
    let (host, writes, targets) = (site.host(uid), Writes::default(), site.engines.len() as u32);
    let (own, noted) = (host.clone(), writes.clone());
    host.node.start(move |env| {
        let (host, writes) = (own.clone(), noted.clone());
        async move {
            let (clock, mut handle) = (env.clock(), host.open(1, Some(job)).await);
            for ordinal in (0..targets).cycle() {
                let begun = clock.now();
                let is_done = match &handle {
                    Ok(handle) => put(&handle.objects(), ordinal, EPOCH_NOW.0, job, b"value").await.is_ok(),
                    Err(_) => false,
                };
                writes.borrow_mut().push((begun, is_done));
                clock.sleep_until(clock.now() + SECOND / 10).await;
                if !is_done {
                    handle = host.open(1, Some(job)).await;
                }
            }
        }
    });
    writes
}

fn evict(site: &Site, selector: Selector, time: Duration, is_immediate: bool) {
    site.as_root(async move |service| {
        service.client_evict(selector, time, is_immediate).await.expect("evicted")
    });
}

/// Whether the evicted job was served later than 2 s after the reply. The leader dies after `delay`, and again at the end.
fn is_served_after_its_eviction(site: &Site, delay: Duration) -> bool {
    let (flood, other, liar) =
        (begin_job(site, ALICE, "flood"), begin_job(site, ALICE, "other"), begin_job(site, BOB, "flood"));
    site.pass(SECOND);
    let (leader, replied) = (site.leader(), Rc::new(Cell::new(None)));
    let (root, noted) = (site.host(ROOT), replied.clone());
    root.clone().node.start(move |env| {
        let (root, replied) = (root.clone(), noted.clone());
        async move {
            root.client(0, None).client_evict(job(ALICE, "flood"), HOUR, false).await.expect("evicted");
            replied.set(Some(env.clock().now()));
        }
    });
    site.pass(delay);
    site.restart(leader);
    site.sim.run_until(60 * SECOND, || replied.get().is_some()).expect("it is answered");
    let is_served = |writes: &Writes, since: Time| {
        writes.borrow().iter().any(|(begun, is_done)| *begun > since && *is_done)
    };
    // Each machine has a clock of its own.
    let marks = [&flood, &other].map(|writes| {
        site.pass(2 * SECOND);
        writes.borrow().last().expect("it has written").0
    });
    site.pass(5 * SECOND);
    site.restart(site.leader());
    site.pass(15 * SECOND);
    assert!(
        is_served(&other, marks[1])
            && [other, liar].iter().all(|writes| writes.borrow().iter().all(|(_, is_done)| *is_done))
    );
    let left =
        site.as_root(async |service| service.clients(job(ALICE, "flood"), None).await.expect("a list"));
    is_served(&flood, marks[0]) || !left.is_empty()
}

#[test]
fn one_job_is_evicted_and_stays_out_whenever_the_leader_dies() {
    for seed in seeds("BLOCK_SEEDS", 0..12) {
        let site = Site::new(seed, if seed % 3 == 0 { 1 } else { 4 });
        let delay = Duration::from_micros(1 << site.sim.choose(20))
            .mul_f64(1.0 + site.sim.choose(100) as f64 / 100.0);
        assert!(!is_served_after_its_eviction(&site, delay), "seed {seed}");
    }
    let site = Site::new(1, 4);
    site.sim.plant(FORGOTTEN_BLOCK);
    assert!(is_served_after_its_eviction(&site, SECOND));
}

#[test]
fn a_block_frees_locks_and_ends_with_its_time_or_on_request() {
    let site = Site::new(1, 3);
    let (alice, bob) = (site.host(ALICE), site.host(BOB));
    let witness = site.run(&bob, async |host| host.open(1, None).await.expect("opened"));
    let refusal = || site.run(&alice, async |host| host.open(1, Some("job")).await.err());
    for ends_by_itself in [true, false] {
        let alias =
            site.run(&alice, async |host| host.open(1, Some("job")).await.expect("opened").public_name());
        let holder = || {
            let witness = witness.clone();
            site.run(&bob, async move |_| witness.holders(&[alias]).await.expect("an answer").remove(0))
        };
        let client = holder().expect("it is open");
        let selector = Selector { client: Some(client.id), ..Selector::default() };
        evict(&site, selector.clone(), if ends_by_itself { 10 * SECOND } else { HOUR }, false);
        assert_eq!(holder(), None);
        site.pass(8 * SECOND);
        let refused = refusal().expect("it is blocked");
        assert!(
            refused.status() == Status::NOT_PERMITTED && refused.to_string().contains("has blocked client"),
            "{refused}"
        );
        match ends_by_itself {
            true => site.pass(3 * SECOND),
            false => site.as_root(async |service| service.client_unblock(selector).await.expect("ended")),
        }
        assert_eq!(
            (refusal(), site.as_root(async |service| service.client_blocks().await)),
            (None, Ok(Vec::new()))
        );
    }
}

#[test]
fn a_mount_stores_what_it_has_gathered_unless_its_block_is_immediate() {
    for is_immediate in [false, true] {
        let (site, stored) = (Site::new(1, 3), Rc::new(Cell::new(None)));
        let (alice, noted) = (site.host(ALICE), stored.clone());
        alice.clone().node.start(move |env| {
            let (host, stored) = (alice.clone(), noted.clone());
            async move {
                let handle = host.open(1, Some("job")).await.expect("opened");
                let tell = |number, verb| handle.credit(CreditRequest { number, verb });
                assert!(
                    tell(1, CreditVerb::Ask { least: 1, wanted: 1 << 20 }).await.expect("a credit").bytes > 0
                );
                while tell(2, CreditVerb::Wait).await.is_ok_and(|reply| !reply.is_recalled) {}
                let _ = tell(3, CreditVerb::Stop).await;
                env.clock().sleep_until(env.clock().now() + 6 * SECOND).await;
                stored.set(Some(put(&handle.objects(), 1, EPOCH_NOW.0, "gathered", b"value").await.is_ok()));
                let _ = tell(4, CreditVerb::Release).await;
            }
        });
        site.pass(SECOND);
        evict(&site, job(ALICE, "job"), HOUR, is_immediate);
        assert_eq!(stored.get(), (!is_immediate).then_some(true), "the reply waits for the mount");
        site.pass(20 * SECOND);
        assert_eq!(stored.get(), Some(!is_immediate));
        assert_eq!(
            site.as_root(async |service| service.clients(job(ALICE, "job"), None).await),
            Ok(Vec::new())
        );
    }
}

#[test]
fn a_shared_mount_hears_of_the_blocks_of_its_callers_and_of_their_end() {
    for (engines, has_defect) in [(1, false), (4, false), (4, true)] {
        let site = Site::new(1, engines);
        if has_defect {
            site.sim.plant(UNTOLD_BLOCK);
        }
        let handle = site.run(&site.root, async |host| host.open(1, None).await.expect("opened"));
        let reporter = Rc::new(Reporter::<u32>::new(&site.root.config(1, None)));
        let blocked_after_some_seconds = || {
            let (io, reporter) = (handle.objects(), reporter.clone());
            site.run(&site.root, async move |host| {
                let callers = [ALICE, BOB]
                    .map(|uid| Rc::new(CallerName { uid, job: Some(Claim::new("job")), host: None }));
                for _ in 0..7 {
                    put(&io, engines as u32 - 1, EPOCH_NOW.0, "key", b"value")
                        .await
                        .expect("the mount stays");
                    for caller in callers.iter().filter(|caller| reporter.block_of(caller).is_none()) {
                        reporter.charge(caller, &0, Rates::new(1, 0, 0));
                    }
                    reporter.tick(&io, &|_| None).await;
                    host.env().clock().sleep_until(host.env().clock().now() + SECOND).await;
                }
                callers.map(|caller| reporter.block_of(&caller).is_some())
            })
        };
        evict(&site, job(ALICE, "job"), HOUR, false);
        assert_eq!(blocked_after_some_seconds(), [!has_defect, false]);
        site.as_root(async |service| service.client_unblock(job(ALICE, "job")).await.expect("ended"));
        assert_eq!(blocked_after_some_seconds(), [false, false]);
    }
}
