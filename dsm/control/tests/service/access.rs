//! Access lists at work: groups, the pool's `c` and `d`, and changes of the owner.

use daos_dsm::{
    access::{Capabilities, Identity},
    client::{ContainerHandle, DsmError, OpenOptions, PoolHandle},
    rpc::{
        container,
        control::{self, PropertiesSet, SetOwner},
        handles::{Evicts, OpenMode},
        module,
        object::ReadRecord,
    },
};
use daos_types::Epoch;
use daos_xstream::{
    Bug, GROUPS_MAX,
    rpc::{Call, Opcode, Status},
};
use daos_xstream_sim::{Loss, Node, SimEnv};

use crate::common::{Client, Cluster, at, get, kv, label, name, put, transactional};

/// The owner of the pool `tank` and of the container `box`.
const OWNER: u32 = 1000;
const ALICE: u32 = 2001;
const BOB: u32 = 2002;
const PHYSICS: u32 = 500;

/// A pool and a container whose lists have these entries besides the owner's.
fn cluster_with(pool_entries: &'static str, container_entries: &'static str) -> Cluster {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), move |client| async move {
        let list = |entries| format!("A::OWNER@:rwcdtTaAo {entries}").parse().expect("a list");
        client.make().await;
        client.connect().await.set_acl(list(pool_entries)).await.expect("the pool's list");
        let handle = client.open(OpenOptions::READ).await;
        handle.set_acl(list(container_entries)).await.expect("the container's list");
        handle.close().await.expect("closed");
    });
    cluster
}

/// A client whose primary group has the number of its user.
fn user(cluster: &Cluster, uid: u32, groups: &[u32]) -> Node {
    let node = cluster.client();
    node.log_in(uid, uid, groups);
    node
}

async fn connect(client: &Client, letters: &str) -> Result<PoolHandle<SimEnv>, DsmError> {
    client.service.pool_connect(name("tank"), letters.parse().expect("letters")).await
}

/// Opens `box` through a pool handle that may only read.
async fn open(client: &Client, letters: &str) -> Result<ContainerHandle<SimEnv>, DsmError> {
    let options = OpenOptions { capabilities: letters.parse().expect("letters"), ..OpenOptions::READ };
    connect(client, "r").await?.container_open(name("box"), options).await
}

#[track_caller]
fn assert_refused<T>(result: Result<T, DsmError>, status: Status, words: &[&str]) {
    let Err(error) = result else { panic!("it was allowed") };
    assert_eq!(error.status(), status, "{error}");
    for word in words {
        assert!(error.to_string().contains(word), "{word:?} is not in: {error}");
    }
}

#[test]
fn supplementary_groups_count_in_every_check() {
    let cluster = cluster_with("A:G:500@:rTa", "A:G:GROUP@:r A:G:500@:wda");
    cluster.run(&user(&cluster, BOB, &[PHYSICS + 1]), |client| async move {
        let words = ["user 2002 lacks permission r (connect)", "owner (user 1000)", "A::2002@:r POOL"];
        assert_refused(connect(&client, "r").await, Status::ACCESS_DENIED, &words);
    });
    cluster.run(&user(&cluster, ALICE, &[OWNER, PHYSICS]), |client| async move {
        let handle = open(&client, "rw").await.expect("r through GROUP@, and w through physics");
        handle.get_acl().await.expect("the container's list");
        let pool = handle.pool().clone();
        handle.close().await.expect("closed");
        pool.get_acl().await.expect("the pool's list");
        pool.container_destroy(name("box"), false).await.expect("destroyed");
        client.service.pool_evict(name("tank"), None).await.expect("evicted");
    });
}

#[test]
fn the_list_of_pools_has_those_of_a_users_groups() {
    let mut cluster = cluster_with("A:G:500@:t", "");
    cluster.config.administrators = Some(vec![0]);
    cluster.restart(Loss::Process);
    for (group, pools) in [(PHYSICS, 1), (PHYSICS + 1, 0)] {
        let list = |client: Client| async move { client.service.pool_list().await.expect("listed") };
        assert_eq!(cluster.run(&user(&cluster, ALICE, &[group]), list).len(), pools);
    }
}

#[test]
fn a_pool_handle_keeps_its_groups_through_a_restart() {
    let cluster = cluster_with("A:G:500@:r", "A:G:500@:r");
    let alice = user(&cluster, ALICE, &[PHYSICS]);
    let pool = cluster.run(&alice, |client| async move { connect(&client, "r").await.expect("connected") });
    cluster.restart(Loss::Power);
    cluster.run(&alice, |_| async move {
        pool.query(false).await.expect("the handle is still open");
        pool.container_open(name("box"), OpenOptions::READ).await.expect("the group still counts");
    });
}

#[test]
fn beyond_the_limit_only_the_primary_group_counts_and_denials_say_so() {
    let cluster = cluster_with("A:G:2001@:r", "A:G:500@:r");
    let groups: Vec<u32> = (PHYSICS..).take(GROUPS_MAX + 1).collect();
    cluster.run(&user(&cluster, ALICE, &groups[..GROUPS_MAX]), |client| async move {
        open(&client, "r").await.expect("as many groups as are allowed");
    });
    cluster.run(&user(&cluster, ALICE, &groups), |client| async move {
        let words = ["on the container", "513 supplementary groups are more than the limit of 512"];
        assert_refused(open(&client, "r").await, Status::ACCESS_DENIED, &words);
    });
}

#[test]
fn c_creates_containers_and_d_destroys_any() {
    let cluster = cluster_with("A::2001@:tc A::2002@:rd", "");
    cluster.run(&user(&cluster, ALICE, &[]), |client| async move {
        // Clients of the release ask for `rw` whenever they change something.
        let pool = connect(&client, "rw").await.expect("c is enough to connect for writing");
        for text in ["first", "second"] {
            pool.container_create(Some(label(text)), transactional(), None).await.expect("created");
        }
        pool.container_destroy(name("first"), false).await.expect("the container's list has d for its owner");
        let words = ["lacks permission d", "owner (user 1000)", "d on the pool"];
        assert_refused(pool.container_destroy(name("box"), true).await, Status::NOT_PERMITTED, &words);
        let attribute = vec![("a".to_owned(), Some(vec![1]))];
        assert_refused(pool.attributes_set(attribute).await, Status::NOT_PERMITTED, &["permission w"]);
        let reader = connect(&client, "r").await.expect("connected");
        let created = reader.container_create(None, transactional(), None).await;
        assert_refused(created, Status::NOT_PERMITTED, &["opened without permission c"]);
    });
    cluster.run(&user(&cluster, BOB, &[]), |client| async move {
        let reader = connect(&client, "r").await.expect("connected");
        assert_refused(reader.container_destroy(name("box"), false).await, Status::NOT_PERMITTED, &[]);
        let pool = connect(&client, "rw").await.expect("d is enough to connect for writing");
        let created = pool.container_create(None, transactional(), None).await;
        assert_refused(created, Status::NOT_PERMITTED, &["lacks permission c", "A::2002@:rcd POOL"]);
        let words = ["lacks permission r", "can grant it", "in a shared scratch space use its mount"];
        assert_refused(open(&client, "r").await, Status::ACCESS_DENIED, &words);
        pool.container_destroy(name("box"), false).await.expect("destroyed");
    });
    cluster.run(&cluster.client(), |client| async move {
        let pool = connect(&client, "rw").await.expect("connected");
        pool.container_destroy(name("second"), false)
            .await
            .expect("the pool's owner destroys a user's container");
        assert!(pool.list_containers().await.expect("listed").is_empty());
    });
}

#[test]
fn r_on_the_pool_and_rw_on_the_container_may_write() {
    let cluster = cluster_with("A::EVERYONE@:r", "A::2001@:rw A::2002@:r");
    cluster.run(&user(&cluster, ALICE, &[]), |client| async move {
        assert_refused(connect(&client, "rw").await, Status::ACCESS_DENIED, &["lacks permission w"]);
        let pool = connect(&client, "r").await.expect("connected");
        let handle = pool.container_open(name("box"), OpenOptions::NO_TRANSACTION).await.expect("opened");
        let epoch = handle.held().0;
        put(&handle.objects(), 0, epoch, "key", b"value").await.expect("written");
        assert_eq!(get(&handle.objects(), 0, epoch, "key").await.as_deref(), Some(&b"value"[..]));
    });
    cluster.run(&user(&cluster, BOB, &[]), |client| async move {
        assert_refused(
            open(&client, "rw").await,
            Status::ACCESS_DENIED,
            &["w (write)", "A::2002@:rw POOL CONT"],
        );
    });
}

#[test]
fn t_and_capital_t_reach_properties_and_no_data() {
    let cluster = cluster_with("A::EVERYONE@:r", "A::2001@:tT");
    cluster.run(&user(&cluster, ALICE, &[]), |client| async move {
        let rename = PropertiesSet { label: Some(label("crate")), ..PropertiesSet::default() };
        let reader = open(&client, "t").await.expect("opened");
        assert_refused(reader.properties_set(&rename).await, Status::NOT_PERMITTED, &["opened without"]);
        let handle = open(&client, "tT").await.expect("opened");
        handle.properties_set(&rename).await.expect("renamed");
        assert_eq!(handle.query().await.expect("queried").label, Some(label("crate")));
        let quota = PropertiesSet { quota: Some(1 << 20), ..PropertiesSet::default() };
        assert_refused(handle.properties_set(&quota).await, Status::NOT_PERMITTED, &["permission A"]);
        assert_refused(handle.attributes_get(Vec::new()).await, Status::NOT_PERMITTED, &["permission r"]);
        let (io, records) = (handle.objects(), [ReadRecord::Value { key: b"key", room: 0 }]);
        assert_refused(io.fetch(at(0, kv(1)), Epoch(1), b"", &records).await, Status::NOT_PERMITTED, &[]);
        assert_refused(handle.hold(Epoch(1)).await, Status::NOT_PERMITTED, &["permission w"]);
    });
}

#[test]
fn o_gives_a_container_away() {
    let cluster = cluster_with("A::EVERYONE@:r", "A::2002@:rwdtTaA");
    cluster.run(&user(&cluster, BOB, &[]), |client| async move {
        let taken = open(&client, "r").await.expect("opened").set_owner(Some(BOB), None).await;
        assert_refused(taken, Status::NOT_PERMITTED, &["lacks permission o", "dmg container set-owner"]);
    });
    cluster.run(&cluster.client(), |client| async move {
        let handle = open(&client, "").await.expect("opened");
        assert_eq!(handle.set_owner(None, Some(PHYSICS)).await, Ok(Identity { uid: OWNER, gid: PHYSICS }));
        assert_eq!(handle.set_owner(Some(ALICE), None).await, Ok(Identity { uid: ALICE, gid: PHYSICS }));
        assert_refused(handle.set_owner(Some(OWNER), None).await, Status::NOT_PERMITTED, &["(user 2001)"]);
    });
    cluster.restart(Loss::Power);
    cluster.run(&user(&cluster, ALICE, &[]), |client| async move {
        let handle = open(&client, &Capabilities::ALL.to_string()).await.expect("OWNER@ applies");
        assert_eq!(handle.query().await.expect("queried").owner, Identity { uid: ALICE, gid: PHYSICS });
    });
}

/// Sends one request twice, as after a lost reply. The first attempt takes the caller's `o` away.
fn a_repeated_change_of_owner_succeeds(bug: Option<Bug>) -> bool {
    let cluster = cluster_with("", "");
    if let Some(bug) = bug {
        cluster.sim.plant(bug);
    }
    cluster.run(&cluster.client(), |client| async move {
        let handle = open(&client, "").await.expect("opened");
        let body = control::encode(&SetOwner { uid: Some(ALICE), gid: None, request: 77 });
        let opcode = Opcode::new(module::CONTAINER, container::SET_OWNER);
        let call = Call { opcode, handle: handle.handle(), ..Call::default() };
        let endpoint = client.caller.endpoint();
        let peer = endpoint.connect(&client.address).await.expect("reached");
        endpoint.call(peer, &call, &[&body]).await.expect("the first attempt");
        let again = endpoint.call(peer, &call, &[&body]).await;
        again.is_ok_and(|reply| control::decode(reply.body()) == Ok(Identity { uid: ALICE, gid: OWNER }))
    })
}

#[test]
fn a_change_of_owner_is_applied_once() {
    assert!(a_repeated_change_of_owner_succeeds(None));
    assert!(!a_repeated_change_of_owner_succeeds(Some(Bug::ForgottenRequest)), "nobody notices the canary");
}

#[test]
fn an_administrator_recovers_a_container_whose_list_admits_nobody() {
    let mut cluster = cluster_with("A::EVERYONE@:r", "");
    cluster.run(&cluster.client(), |client| async move {
        let handle = open(&client, "").await.expect("opened");
        handle.set_acl("".parse().expect("a list")).await.expect("an owner cannot lock itself out");
        assert_refused(open(&client, "r").await, Status::ACCESS_DENIED, &["A::OWNER@:r POOL CONT"]);
    });
    cluster.config.administrators = Some(vec![BOB]);
    cluster.restart(Loss::Process);
    let give = |container: &'static str| {
        move |client: Client| async move {
            client.service.container_set_owner(name("tank"), name(container), Some(ALICE), None).await
        }
    };
    let (alice, bob) = (user(&cluster, ALICE, &[]), user(&cluster, BOB, &[]));
    assert_refused(cluster.run(&alice, give("box")), Status::NOT_PERMITTED, &["may not manage"]);
    assert_refused(cluster.run(&bob, give("absent")), Status::NOT_FOUND, &["no container absent"]);
    assert_eq!(cluster.run(&bob, give("box")), Ok(Identity { uid: ALICE, gid: OWNER }));
    cluster.restart(Loss::Power);
    cluster.run(&alice, |client| async move {
        let handle = open(&client, "").await.expect("opened");
        assert!(handle.get_acl().await.expect("the owner reads the list").acl.entries().is_empty());
        handle.set_acl("A::OWNER@:rw".parse().expect("a list")).await.expect("the owner changes the list");
        open(&client, "rw").await.expect("opened");
    });
}

async fn open_with(client: &Client, mode: OpenMode) -> Result<ContainerHandle<SimEnv>, DsmError> {
    connect(client, "r").await?.container_open_with(name("box"), OpenOptions::WRITE, mode).await
}

/// Keeps the handle that a user opens with a mode.
fn opened_by(cluster: &Cluster, node: &Node, mode: OpenMode) -> ContainerHandle<SimEnv> {
    cluster.run(node, move |client| async move { open_with(&client, mode).await.expect("opened") })
}

#[test]
fn a_mode_gives_no_more_than_the_list_and_evicts_no_other_user() {
    let cluster = cluster_with("A::EVERYONE@:r", "A::2001@:tA A::2002@:r");
    let _owners = opened_by(&cluster, &cluster.client(), OpenMode::default());
    cluster.run(&user(&cluster, BOB, &[]), |client| async move {
        assert_refused(open_with(&client, OpenMode::default()).await, Status::ACCESS_DENIED, &["w (write)"]);
    });
    cluster.run(&user(&cluster, ALICE, &[]), |client| async move {
        for (is_exclusive, evicts) in [(true, Evicts::None), (false, Evicts::All)] {
            let mode = OpenMode { is_exclusive, evicts, ..OpenMode::default() };
            assert_refused(open_with(&client, mode).await, Status::ACCESS_DENIED, &["owner"]);
        }
        let first = open_with(&client, OpenMode::default()).await.expect("opened");
        assert_eq!(first.capabilities(), Capabilities::GET_PROPERTIES);
        assert_refused(first.get_acl().await, Status::NOT_PERMITTED, &[]);
        first.acl_to_edit().await.expect("she has A");
        let second = open_with(&client, OpenMode { evicts: Evicts::Own, ..OpenMode::default() }).await;
        assert!(first.query().await.is_err());
        assert_eq!(second.expect("opened").query().await.expect("an answer").handles, 2);
    });
}

#[test]
fn a_giver_keeps_its_rights_until_the_new_owner_sets_the_list() {
    let cluster = cluster_with("A::EVERYONE@:r", "");
    let node = cluster.client();
    let handle = opened_by(&cluster, &node, OpenMode::default());
    let list = || "A::OWNER@:rw".parse().expect("a list");
    let giver = handle.clone();
    cluster.run(&node, move |client| async move {
        let other = open_with(&client, OpenMode::default()).await.expect("opened");
        giver.set_owner(Some(ALICE), None).await.expect("given away");
        giver.set_acl(list()).await.expect("it keeps A");
        assert_refused(other.set_acl(list()).await, Status::BAD_HANDLE, &[]);
    });
    cluster.run(&user(&cluster, ALICE, &[]), move |client| async move {
        open(&client, "r").await.expect("opened").set_acl(list()).await.expect("set");
    });
    cluster.run(&node, move |_| async move {
        assert_refused(handle.set_owner(Some(OWNER), None).await, Status::BAD_HANDLE, &[]);
    });
}

#[test]
fn exclusion_and_times_outlast_a_power_loss() {
    let cluster = cluster_with("", "");
    let node = cluster.client();
    let handle = opened_by(&cluster, &node, OpenMode { is_exclusive: true, ..OpenMode::default() });
    let info = || {
        let handle = handle.clone();
        cluster.run(&node, |_| async move { handle.info().await.expect("an answer") })
    };
    let before = info();
    assert!(before.opened > Epoch::ZERO && before.modified > Epoch::ZERO);
    cluster.restart(Loss::Power);
    assert_eq!(info(), before);
    cluster.run(&cluster.client(), |client| async move {
        assert_refused(open(&client, "r").await, Status::IN_USE, &["exclusively"]);
    });
    node.kill(Loss::Process);
    cluster.sim.run_for(std::time::Duration::from_secs(20)).expect("the engine notices");
    opened_by(&cluster, &cluster.client(), OpenMode::default());
}
