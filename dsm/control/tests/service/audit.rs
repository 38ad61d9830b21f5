//! The audit log beside crashes and floods.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::{Acl, Capabilities},
    client::OpenOptions,
    rpc::{
        control::{self, Name, SetAcl},
        module, pool,
    },
};
use daos_dsm_control::{Audit, AuditLog, AuditRecord, ServiceConfig, UNAWAITED_AUDIT};
use daos_xstream::rpc::{Call, Opcode, Status};
use daos_xstream_sim::{Config, Loss, Node, Simulation};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::common::*;

const OWNER: u32 = 1000;
const STRANGER: u32 = 1001;

/// The disk of the log. A line takes `latency` to become durable.
#[derive(Clone)]
struct Disk {
    now: Rc<dyn Fn() -> Duration>,
    latency: Rc<Cell<Duration>>,
    lines: Rc<RefCell<Vec<(Duration, String)>>>,
}

impl AuditLog for Disk {
    fn append(&self, record: &AuditRecord) -> u64 {
        let mut lines = self.lines.borrow_mut();
        let number = lines.len() as u64 + 1;
        lines.push(((self.now)() + self.latency.get(), record.line(number)));
        number
    }

    fn is_pending(&self, number: u64) -> bool {
        self.lines.borrow()[number as usize - 1].0 > (self.now)()
    }
}

struct Site {
    cluster: Cluster,
    disk: Disk,
}

impl Site {
    /// An engine with `tank/box`, which belongs to `OWNER`.
    fn new(seed: u64, is_system: bool) -> Self {
        let sim = Simulation::new(seed, Config::default());
        let (engine, clock) = (sim.add_node(2), sim.clone());
        let mut config = ServiceConfig::default();
        if is_system {
            engine.trust();
            config = daos_sim_engine::member(std::slice::from_ref(&engine), 0, &config);
        }
        let (latency, lines) = Default::default();
        let disk = Disk { now: Rc::new(move || clock.elapsed()), latency, lines };
        let site = Self { cluster: Cluster { sim, engine, config }, disk };
        site.start();
        site.cluster.run(&site.user(OWNER), |client| async move { client.make().await });
        site
    }

    fn start(&self) {
        for core in 0..2 {
            Audit::offer(&self.cluster.engine.env(core), Box::new(self.disk.clone()), vec![0]);
        }
        self.cluster.start();
    }

    fn crash(&self) {
        self.cluster.engine.kill(Loss::Process);
        self.disk.lines.borrow_mut().retain(|(durable, _)| *durable <= self.cluster.sim.elapsed());
        self.cluster.engine.restart();
        self.start();
    }

    fn user(&self, uid: u32) -> Node {
        let node = self.cluster.client();
        node.log_in(uid, uid, &[]);
        node
    }

    /// The lines that have these fields.
    fn lines(&self, fields: &Value) -> Vec<Value> {
        let lines = self.disk.lines.borrow();
        let lines = lines.iter().map(|(_, line)| serde_json::from_str::<Value>(line).expect("JSON"));
        let fields = fields.as_object().expect("an object");
        lines.filter(|line| fields.iter().all(|(key, value)| line[key] == *value)).collect()
    }

    fn bytes(&self) -> usize {
        self.disk.lines.borrow().iter().map(|(_, line)| line.len() + 1).sum()
    }

    /// Changes the pool's list for ever, and returns when the log has so many bytes. The result counts the changes.
    fn flood(&self, flooder: &Node, bytes: usize) -> Rc<Cell<usize>> {
        let made = Rc::new(Cell::new(0));
        let count = made.clone();
        self.cluster.begin(flooder, move |client| {
            let count = count.clone();
            async move {
                let entries = (0..60).map(|user| format!("\nA::{}@:rwcdtTaAo", 4_000_000_000u32 + user));
                let list = format!("A::OWNER@:rwcdtTaAo\nA::0@:rwcdtTaAo{}", entries.collect::<String>());
                let (acl, pool): (Acl, _) = (list.parse().expect("a list"), client.connect().await);
                while pool.set_acl(acl.clone()).await.is_ok() {
                    count.set(count.get() + 1);
                }
            }
        });
        while self.bytes() < bytes {
            self.cluster.sim.run_for(Duration::from_secs(1)).expect("the world runs");
        }
        made
    }

    fn let_all_read_the_pool(&self) {
        self.cluster.run(&self.user(OWNER), |client| async move {
            let acl = "A::OWNER@:rwcdtTaAo\nA::EVERYONE@:r".parse().expect("a list");
            client.connect().await.set_acl(acl).await.expect("set");
        });
    }
}

/// Crashes the engine at ever later moments of a destruction, until the container is gone. Returns whether the log names its author.
fn names_who_destroys(seed: u64, has_canary: bool) -> bool {
    let site = Site::new(seed, seed % 2 == 1);
    if has_canary {
        site.cluster.sim.plant(UNAWAITED_AUDIT);
    }
    site.disk.latency.set(Duration::from_millis(30));
    for delay_ms in (0..100).step_by(9) {
        let (user, before) = (site.user(OWNER), site.disk.lines.borrow().len());
        site.cluster.begin(&user, |client| async move {
            let _ = client.connect().await.container_destroy(name("box"), true).await;
        });
        let has_arrived = || site.disk.lines.borrow().len() > before;
        site.cluster.sim.run_until(Duration::from_secs(60), has_arrived).expect("the request arrives");
        site.cluster.sim.run_for(Duration::from_millis(delay_ms)).expect("the world runs");
        user.kill(Loss::Process);
        site.crash();
        let list = |client: Client| async move { client.connect().await.list_containers().await };
        if site.cluster.run(&site.user(OWNER), list).expect("listed").is_empty() {
            let fields = json!({"action": "container_destroy", "uid": OWNER, "pool_label": "tank", "container_label": "box"});
            return !site.lines(&fields).is_empty();
        }
    }
    panic!("seed {seed}: the container is never destroyed");
}

#[test]
fn no_crash_hides_who_has_destroyed_a_container() {
    for seed in seeds("AUDIT_SEEDS", 0..4) {
        assert!(names_who_destroys(seed, false), "seed {seed}");
    }
}

#[test]
fn a_change_before_its_line_is_noticed() {
    assert!((0..4).any(|seed| !names_who_destroys(seed, true)));
}

#[test]
fn a_log_that_hangs_holds_up_no_change_for_long() {
    let site = Site::new(1, false);
    site.disk.latency.set(Duration::from_secs(3600));
    let before = site.cluster.sim.elapsed();
    site.cluster.run(&site.user(OWNER), |client| async move {
        client.connect().await.container_destroy(name("box"), false).await.expect("destroyed");
    });
    assert!(site.cluster.sim.elapsed() - before < Duration::from_secs(2));
}

#[test]
fn lines_hold_no_handle_and_no_value_and_data_adds_none() {
    let site = Site::new(1, false);
    let handles = site.cluster.run(&site.user(OWNER), |client| async move {
        let open = client.open(OpenOptions::NO_TRANSACTION).await;
        put(&open.objects(), 0, open.held().0, "key", b"value").await.expect("written");
        open.flush(open.held()).await.expect("flushed");
        open.commit(open.held()).await.expect("committed");
        let attribute = ("a\n{\"number\":1}\u{9b}".to_owned(), Some(b"hidden".to_vec()));
        open.attributes_set(vec![attribute]).await.expect("set");
        [open.handle(), open.pool().handle()]
    });
    let actions: Vec<_> =
        site.lines(&json!({"outcome": "done"})).iter().map(|line| line["action"].clone()).collect();
    assert_eq!(actions, ["audit_start", "pool_create", "container_create", "container_attributes_set"]);
    for (_, line) in site.disk.lines.borrow().iter() {
        assert!(!line.contains(char::is_control) && !line.contains("hidden"), "{line}");
        assert!(handles.iter().all(|handle| !line.contains(&handle.to_string())), "{line}");
    }
}

/// The services answer a repeated destruction with success, whoever asks.
#[test]
fn a_stranger_is_never_the_author() {
    let site = Site::new(1, false);
    site.let_all_read_the_pool();
    let destroy = |uid, container: Name| {
        site.cluster.run(&site.user(uid), |client| async move {
            let pool =
                client.service.pool_connect(name("tank"), Capabilities::READ).await.expect("connected");
            pool.container_destroy(container, true).await.map_err(|error| error.status())
        })
    };
    assert_eq!(destroy(STRANGER, name("box")), Err(Status::NOT_PERMITTED));
    assert_eq!(destroy(OWNER, name("box")), Ok(()));
    let uuid = site.lines(&json!({"action": "container_create"}))[0]["container"].clone();
    assert_eq!(destroy(STRANGER, Name::Uuid(serde_json::from_value::<Uuid>(uuid).expect("a UUID"))), Ok(()));
    let lines = site.lines(&json!({"action": "container_destroy"}));
    let ends =
        lines.iter().filter(|line| line["begun"].is_u64()).map(|line| json!([line["uid"], line["outcome"]]));
    assert_eq!(
        ends.collect::<Value>(),
        json!([[STRANGER, "denied"], [OWNER, "done"], [STRANGER, "unchanged"]])
    );
}

/// The caller chooses the number, and the services answer a known one with success.
#[test]
fn a_request_with_a_used_number_is_not_logged_as_done() {
    let site = Site::new(1, false);
    site.cluster.run(&site.user(OWNER), |client| async move {
        let (connected, endpoint) = (client.connect().await, client.caller.endpoint());
        let opcode = Opcode::new(module::POOL, pool::SET_ACL);
        let call = Call { opcode, handle: connected.handle(), ..Call::default() };
        let peer = endpoint.connect(&client.address).await.expect("reached");
        for list in ["A::OWNER@:rwcdtTaAo\nA::EVERYONE@:r", "A::OWNER@:rwcdtTaAo"] {
            let body = control::encode(&SetAcl { acl: list.parse().expect("a list"), request: 7 });
            endpoint.call(peer, &call, &[&body]).await.expect("answered");
        }
    });
    let lines = site.lines(&json!({"action": "pool_set_acl"}));
    let outcomes: Value = lines.iter().map(|line| line["outcome"].clone()).collect();
    assert_eq!(outcomes, json!(["begun", "done", "begun", "repeated"]));
}

/// Each command of a user with `r` alone left a denial, since clients first ask for `rw`.
#[test]
fn the_first_try_of_a_reader_is_no_denial() {
    let site = Site::new(1, false);
    let denials_after = |asked: Capabilities| {
        site.cluster.run(&site.user(STRANGER), move |client| async move {
            assert!(client.service.pool_connect(name("tank"), asked).await.is_err());
        });
        site.lines(&json!({"outcome": "denied"})).len()
    };
    let usual = Capabilities::READ.with(Capabilities::WRITE);
    assert_eq!(denials_after(usual), 1);
    site.let_all_read_the_pool();
    assert_eq!((denials_after(usual), denials_after(Capabilities::ALL)), (1, 2));
}

#[test]
fn a_flood_of_denials_is_counted_and_hides_no_other_user() {
    const FLOOD: u64 = 2000;
    let site = Site::new(1, false);
    let knock = |uid, count| {
        site.cluster.run(&site.user(uid), move |client| async move {
            for _ in 0..count {
                assert!(client.service.pool_connect(name("tank"), Capabilities::READ).await.is_err());
            }
        });
    };
    knock(STRANGER, FLOOD);
    knock(STRANGER + 1, 1);
    site.cluster.sim.run_for(Duration::from_secs(11)).expect("the world runs");
    let denials = |uid| site.lines(&json!({"uid": uid, "outcome": "denied"})).len() as u64;
    let counts = site.lines(&json!({"action": "audit_limit", "uid": STRANGER}));
    let omitted: u64 = counts.iter().filter_map(|line| line["details"]["omitted_denials"].as_u64()).sum();
    assert!(omitted > 0 && site.bytes() < 300 << 10, "{omitted} omitted, {} bytes", site.bytes());
    assert_eq!((denials(STRANGER) + omitted, denials(STRANGER + 1)), (FLOOD, 1));
}

#[test]
fn a_flood_of_changes_is_slowed_down_and_logged_whole() {
    let site = Site::new(1, false);
    let flooder = site.user(OWNER);
    let made = site.flood(&flooder, 16 << 20);
    let (bytes, before) = (site.bytes(), made.get());
    site.cluster.sim.run_for(Duration::from_secs(60)).expect("the world runs");
    assert!(made.get() > before && site.bytes() - bytes < 100 << 10, "{} more bytes", site.bytes() - bytes);
    flooder.kill(Loss::Process);
    let lines = site.disk.lines.borrow();
    let count = |part: &str| lines.iter().filter(|(_, line)| line.contains(part)).count();
    assert!(count(r#""pool_set_acl","outcome":"done""#) >= made.get() && count("delayed_requests") > 0);
}

/// A gateway makes its users' changes as root.
#[test]
fn root_manages_the_system_beyond_its_budget() {
    let site = Site::new(1, false);
    site.cluster.run(&site.user(OWNER), |client| async move {
        let acl = "A::OWNER@:rwcdtTaAo\nA::0@:rwcdtTaAo".parse().expect("a list");
        client.connect().await.set_acl(acl).await.expect("set");
    });
    site.flood(&site.user(0), 256 << 20);
    site.cluster.sim.run_for(Duration::from_secs(60)).expect("the world runs");
    assert!(!site.lines(&json!({"action": "audit_limit", "uid": 0})).is_empty());
    let began = site.cluster.sim.elapsed();
    site.cluster.run(&site.user(0), |client| async move {
        for number in 1..=50 {
            let _ = client.service.pool_destroy(Name::Uuid(Uuid::from_u128(number)), false).await;
        }
    });
    let took = site.cluster.sim.elapsed() - began;
    assert!(took < Duration::from_millis(200), "{took:?}");
}
