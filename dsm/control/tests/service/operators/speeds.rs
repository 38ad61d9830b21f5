//! One engine's link was cut to 20 Mbit/s, and the check said ok.

use std::future::{pending, ready};

use daos_dsm::rpc::node::{DriveEntry, DriveOperations, LinkFigures, NodeReply, Reshape, Vitals};
use daos_dsm_base::{link_test, refusal::Refusal, replication::mirroring::Work};
use daos_dsm_target::{Hardware, offer_hardware};
use daos_xstream::{
    Env, Rng,
    rpc::system::{SystemInfo, SystemService},
};
use uuid::Uuid;

use super::{blocks::begin_job, *};
use crate::common::seeds;

/// The links are the simulator's. The drive has made some writes whenever it is asked, in half to twice their usual time.
struct Machine {
    endpoint: Endpoint<SimEnv>,
    write_micros: Rc<Cell<u64>>,
    writes: Cell<DriveOperations>,
}

pub fn offer(endpoint: &Endpoint<SimEnv>, write_micros: Rc<Cell<u64>>) {
    let info = SystemInfo {
        system: String::new(),
        rank: 0,
        uuid: Uuid::nil(),
        version: String::new(),
        pid: 0,
        targets: 1,
        formatted: true,
        serves: true,
        telemetry_port: None,
    };
    endpoint.register(Rc::new(SystemService::new(
        Rc::new(info.into()),
        Default::default(),
        |_| false,
        || (),
    )));
    link_test::serve(endpoint, false);
    offer_hardware(
        endpoint.env(),
        Box::new(Machine { endpoint: endpoint.clone(), write_micros, writes: Cell::default() }),
    );
}

impl Hardware for Machine {
    fn vitals(&self) -> Vitals {
        Vitals::default()
    }

    fn drives(&self) -> Work<Result<Vec<DriveEntry>, Refusal>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn add_drives(&self, _: bool, _: Option<Uuid>) -> Work<Result<Vec<Uuid>, Refusal>> {
        Box::pin(pending())
    }

    fn reshape(&self, _: Reshape) -> Work<Result<NodeReply, Refusal>> {
        Box::pin(pending())
    }

    fn test_link(&self, rank: u32, address: Address) -> Work<Result<LinkFigures, Refusal>> {
        Box::pin(link_test::run(self.endpoint.clone(), rank, address))
    }

    fn probe_link(&self, rank: u32, address: Address) -> Work<Option<Duration>> {
        Box::pin(link_test::probe(self.endpoint.clone(), rank, address))
    }

    fn timed_drives(&self) -> Work<Result<Vec<DriveEntry>, Refusal>> {
        let each_ns = self.write_micros.get() * (500 + self.endpoint.env().rng().next_u64() % 1500);
        self.writes.update(|sum| DriveOperations {
            count: sum.count + 50,
            latency_sum_ns: sum.latency_sum_ns + 50 * each_ns,
            ..sum
        });
        Box::pin(ready(Ok(vec![DriveEntry {
            path: "/dev/nvme0n1".to_owned(),
            writes: self.writes.get(),
            ..DriveEntry::default()
        }])))
    }

    fn bytes_served(&self) -> u64 {
        0
    }
}

fn slow(site: &Site) -> Vec<String> {
    let findings = site.as_root(async |service| service.findings().await.expect("findings"));
    let texts = findings.into_iter().map(|finding| finding.text);
    texts
        .filter_map(|text| {
            Some(text.split_once(" is slow").or(text.split_once(" is overloaded"))?.0.to_owned())
        })
        .collect()
}

#[test]
fn only_the_slow_link_or_drive_is_named_within_45_seconds_and_forgotten_afterwards() {
    for (engines, is_link, rank) in [(4, true, 3), (4, false, 1), (16, true, 0), (16, false, 9)] {
        let site = Site::with(1, engines, true);
        site.pass(30 * SECOND);
        let set = |is_slow: bool| match is_link {
            true => site.engines[rank].set_link_speed(if is_slow { 2_500_000 } else { 0 }),
            false => site.drives[rank].set(if is_slow { 5000 } else { 100 }),
        };
        set(true);
        let expected =
            format!("{} of engine {rank}", if is_link { "the link" } else { "drive /dev/nvme0n1" });
        for _ in 0..9 {
            site.pass(5 * SECOND);
            assert!(slow(&site).iter().all(|named| *named == expected), "{:?}", slow(&site));
        }
        assert_eq!(slow(&site), [expected]);
        set(false);
        site.pass(45 * SECOND);
        assert_eq!(slow(&site), [""; 0]);
    }
}

/// `SPEED_SEEDS=0..200` runs more.
#[test]
fn nothing_is_slow_in_a_healthy_system_with_load_and_failovers() {
    for seed in seeds("SPEED_SEEDS", 0..3) {
        let site = Site::with(seed, 4 + (seed % 3) as usize, true);
        site.engines.iter().for_each(|engine| engine.set_link_speed(125_000_000));
        begin_job(&site, ALICE, "load");
        for _ in 0..16 {
            let rank = site.sim.choose(site.engines.len() as u64) as usize;
            match site.sim.choose(8) {
                0 => site.restart(rank),
                1 => site.engines[rank].freeze(Duration::from_millis(site.sim.choose(3000))),
                _ => {}
            }
            site.pass(5 * SECOND);
            assert_eq!(slow(&site), [""; 0], "seed {seed}");
        }
    }
}
