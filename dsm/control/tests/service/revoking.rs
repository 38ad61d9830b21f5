//! A colleague of the owner's group read a private file and destroyed its container, and a user who was taken off the lists went on reading.

use std::time::Duration;

use daos_dsm::{
    access::{Acl, Capabilities},
    client::{Caller, ClientConfig, ContainerHandle, OpenOptions, PoolHandle, Service},
    rpc::{
        control::ContainerProperties,
        credits::{CreditRequest, CreditVerb},
        object::EPOCH_NOW,
    },
};
use daos_dsm_base::handle_canaries::KEPT_ACCESS;
use daos_xstream::{Clock, Env, join_all, rpc::Status};
use daos_xstream_sim::{Loss, Node, SimEnv};

use crate::common::{Client, Cluster, label, name, put};

const OWNER: u32 = 1000;
const GUEST: u32 = 2001;
const READ_WRITE: Capabilities = Capabilities::READ.with(Capabilities::WRITE);

fn list(entries: &str) -> Acl {
    format!("A::OWNER@:rwcdtTaAo {entries}").parse().expect("a list")
}

fn user(cluster: &Cluster, uid: u32, gid: u32) -> Node {
    let node = cluster.client();
    node.log_in(uid, gid, &[]);
    node
}

async fn set_container_list(client: &Client, entries: &str) {
    let options = OpenOptions { capabilities: Capabilities::NONE, ..OpenOptions::READ };
    let handle = client.connect().await.container_open(name("shared"), options).await.expect("opened");
    handle.set_acl(list(entries)).await.expect("the container's list");
}

/// The guest has the timed container `shared` open for writing.
struct Visit {
    cluster: Cluster,
    guest: Node,
    pool: PoolHandle<SimEnv>,
    handle: ContainerHandle<SimEnv>,
}

impl Visit {
    fn begin() -> Self {
        let cluster = Cluster::new(1);
        cluster.run(&cluster.client(), |client| async move {
            client.make().await;
            let pool = client.connect().await;
            pool.set_acl(list("A::2001@:rw")).await.expect("the pool's list");
            let acl = Some(list("A::2001@:rw"));
            pool.container_create(Some(label("shared")), ContainerProperties::default(), acl)
                .await
                .expect("made");
        });
        let guest = user(&cluster, GUEST, GUEST);
        let (pool, handle) = cluster.run(&guest, |client| async move {
            let pool = client.service.pool_connect(name("tank"), READ_WRITE).await.expect("connected");
            let handle = pool.container_open(name("shared"), OpenOptions::WRITE).await.expect("opened");
            (pool, handle)
        });
        let visit = Self { cluster, guest, pool, handle };
        assert!(visit.can_write());
        visit
    }

    fn can_write(&self) -> bool {
        let io = self.handle.objects();
        self.cluster
            .run(&self.guest, |_| async move { put(&io, 0, EPOCH_NOW.0, "key", b"value").await.is_ok() })
    }

    fn as_owner(&self, change: impl AsyncFnOnce(Client) + 'static) {
        self.cluster.run(&self.cluster.client(), |client| change(client));
    }

    fn take_credit(&self) {
        let (handle, verb) = (self.handle.clone(), CreditVerb::Ask { least: 1, wanted: 1 << 20 });
        let granted = self
            .cluster
            .run(&self.guest, move |_| async move { handle.credit(CreditRequest { number: 1, verb }).await });
        assert!(granted.expect("an answer").bytes > 0);
    }
}

#[test]
fn the_owners_group_reaches_no_new_container_and_destroys_only_its_own() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), |client| async move { client.make().await });
    cluster.run(&user(&cluster, GUEST, OWNER), |client| async move {
        let pool = client.service.pool_connect(name("tank"), READ_WRITE).await.expect("connected");
        let opened = pool.container_open(name("box"), OpenOptions::READ).await;
        assert_eq!(opened.err().map(|error| error.status()), Some(Status::ACCESS_DENIED));
        pool.container_destroy(name("box"), true).await.expect_err("it is another user's");
        pool.container_create(Some(label("own")), ContainerProperties::default(), None).await.expect("made");
        pool.container_destroy(name("own"), false).await.expect("destroyed");
    });
}

#[test]
fn a_list_that_is_set_to_the_former_default_is_not_migrated() {
    let (cluster, former) = (Cluster::new(1), || list("A:G:GROUP@:rwt"));
    cluster.run(&cluster.client(), move |client| async move {
        client.make().await;
        client.connect().await.set_acl(former()).await.expect("set");
    });
    cluster.restart(Loss::Power);
    let found =
        cluster.run(&cluster.client(), |client| async move { client.connect().await.get_acl().await });
    assert_eq!(found.expect("the list").acl, former());
}

#[test]
fn access_ends_with_a_change_of_either_list_or_of_the_owner() {
    for has_defect in [false, true] {
        for change in 0..4 {
            let visit = Visit::begin();
            if has_defect {
                visit.cluster.sim.plant(KEPT_ACCESS);
            }
            visit.as_owner(async move |client| match change {
                0 => set_container_list(&client, "").await,
                1 => set_container_list(&client, "A::2001@:r").await,
                2 => client.connect().await.set_acl(list("")).await.expect("the pool's list"),
                _ => {
                    let set_owner = |uid| {
                        client.service.container_set_owner(name("tank"), name("shared"), Some(uid), None)
                    };
                    set_container_list(&client, "A::2001@:rw A::1000@:A").await;
                    set_owner(GUEST).await.expect("given");
                    set_container_list(&client, "A::1000@:A").await;
                    set_owner(OWNER).await.expect("taken back");
                }
            });
            assert_eq!(visit.can_write(), has_defect, "change {change}");
        }
    }
}

#[test]
fn every_call_hears_why_its_handle_stays_closed() {
    let visit = Visit::begin();
    let handle = visit.cluster.run(&visit.guest, |client| async move {
        let config = ClientConfig { resumes: true, ..client.caller.config().clone() };
        let caller = Caller::new(client.caller.endpoint().clone(), config);
        let pool = Service::new(caller, vec![client.address]).pool_connect(name("tank"), READ_WRITE).await;
        pool.expect("connected").container_open(name("shared"), OpenOptions::WRITE).await.expect("opened")
    });
    visit.as_owner(async |client| set_container_list(&client, "").await);
    visit.cluster.run(&visit.guest, |_| async move {
        let io = handle.objects();
        let mut outcomes = join_all((0..3).map(|_| put(&io, 0, EPOCH_NOW.0, "key", b"value"))).await;
        outcomes.push(handle.snapshot_list().await.map(drop));
        for outcome in outcomes {
            let said = outcome.expect_err("closed").to_string();
            assert!(said.contains("stays so") && said.contains("lacks permission"), "{said}");
        }
    });
}

#[test]
fn a_pool_handle_loses_letters_and_stays_open() {
    let visit = Visit::begin();
    visit.as_owner(async |client| client.connect().await.set_acl(list("A::2001@:r")).await.expect("set"));
    assert!(visit.can_write());
    let pool = visit.pool.clone();
    visit.cluster.run(&visit.guest, |_| async move {
        pool.container_destroy(name("box"), true).await.expect_err("d is gone");
        pool.container_create(None, ContainerProperties::default(), None).await.expect_err("c is gone");
        pool.query(false).await.expect("r is left");
    });
}

#[test]
fn a_mount_stores_what_it_has_gathered_before_its_access_ends() {
    let visit = Visit::begin();
    visit.take_credit();
    visit
        .cluster
        .begin(&visit.cluster.client(), |client| async move { set_container_list(&client, "").await });
    let handle = visit.handle.clone();
    visit.cluster.run(&visit.guest, |client| async move {
        let (clock, tell) =
            (client.caller.env().clock(), |number, verb| handle.credit(CreditRequest { number, verb }));
        while !tell(2, CreditVerb::Wait).await.expect("an answer").is_recalled {}
        tell(3, CreditVerb::Stop).await.expect("an answer");
        clock.sleep_until(clock.now() + Duration::from_secs(8)).await;
        put(&handle.objects(), 0, EPOCH_NOW.0, "gathered", b"value").await.expect("stored");
        tell(4, CreditVerb::Release).await.expect("released");
        clock.sleep_until(clock.now() + Duration::from_secs(2)).await;
    });
    assert!(!visit.can_write());
}

#[test]
fn access_ends_although_the_engine_and_the_owner_die_within_the_change() {
    let visit = Visit::begin();
    visit.take_credit();
    let owner = visit.cluster.client();
    visit.cluster.begin(&owner, |client| async move { set_container_list(&client, "").await });
    visit.cluster.sim.run_for(Duration::from_secs(1)).expect("it goes on");
    owner.kill(Loss::Process);
    visit.cluster.restart(Loss::Power);
    // The guest stays in touch, so its handle is not evicted as unused. It ignores the recall.
    let handle = visit.handle.clone();
    visit.cluster.run(&visit.guest, |client| async move {
        let clock = client.caller.env().clock();
        for _ in 0..15 {
            let _ = handle.query().await;
            clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
        }
    });
    assert!(!visit.can_write());
}
