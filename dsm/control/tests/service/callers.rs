//! Who may call each management procedure: the golden table `testdata/management-callers.txt`.

use daos_dsm::{
    access::Identity,
    rpc::{
        clients::{ClientEvict, ClientUnblock, ClientsRequest, ContainersRequest, Selector},
        clocks::SetTime,
        contacts::SetReplicas,
        control::{
            ContainerSetOwner, ManagementQuery, PoolCreate, PoolDestroy, PoolExtend, PoolList,
            PoolListRequest, PoolLookup, SetOwner, decode, encode,
        },
        marks::AcceptLoss,
        members::{
            EventsRequest, MembersExclude, MembersRebuild, MembersReplace, MembersRequest, MembersStop,
            Rebuild,
        },
        module,
        node::{NodeCall, NodeRequest},
        node_keys::{NodeAdd, NodeLimits, NodeRevoke},
        properties::PropertiesRequest,
        quotas::{
            BudgetQuery, BudgetSet, QuotaChange, QuotaLimit, QuotaList, QuotaSet, QuotaSubject, SubjectName,
        },
        redundancy::{PoolPropertiesRequest, Redundancy, RedundantPoolCreate},
        s3::S3Request,
        sizes::{CacheQuery, PoolResize, PoolSize},
        top::{TopBy, TopRequest},
        users::{UserAdd, UserList, UserRevoke},
        vpools::VpoolQuery,
    },
};
use daos_dsm_control::ServiceConfig;
use daos_xstream::rpc::{Call, Opcode, RpcError, Status};
use daos_xstream_sim::{Config, Loss, Node, Simulation};
use uuid::Uuid;

use crate::common::*;

const TABLE: &str = include_str!("../../testdata/management-callers.txt");

const ADMINISTRATOR: u32 = 0;
const OWNER: u32 = 1000;
const READER: u32 = 1001;
const OTHER: u32 = 1002;
/// The columns of the table: the user ID that the kernel vouches for, and the one that the request states.
const CALLERS: [(u32, u32); 5] = [
    (ADMINISTRATOR, ADMINISTRATOR),
    (OWNER, OWNER),
    (READER, READER),
    (OTHER, OTHER),
    (OTHER, ADMINISTRATOR),
];

/// A well-formed request that leaves the pool and the engine as the next rows need them.
fn request(case: &str, identity: Identity) -> Vec<u8> {
    let (pool, rank, uid) = (name("tank"), 99, 2000);
    let (ranks, subject) = (vec![rank], QuotaSubject::User(uid));
    let (uuid, size) = (Uuid::from_u128(7), PoolSize::Bytes(POOL_BYTES));
    let creation = PoolCreate {
        uuid,
        label: Some(label("tank")),
        identity,
        owner: None,
        acl: None,
        bytes: POOL_BYTES,
        scm_bytes: None,
        ranks: Vec::new(),
    };
    let selector = Selector { uid: Some(uid), ..Selector::default() };
    match case {
        "pool_create" => encode(&creation),
        "pool_create_redundant" => {
            encode(&RedundantPoolCreate { pool: creation, size, redundancy: Redundancy::new(0) })
        }
        "pool_destroy" => encode(&PoolDestroy { pool: uuid, identity, force: false }),
        "pool_list" | "pool_list:shows_the_pool" => encode(&PoolListRequest { identity, after: None }),
        "pool_lookup" | "pool_query" | "pool_tiers" => encode(&PoolLookup { pool, identity }),
        "pool_extend" => encode(&PoolExtend { pool, identity, ranks }),
        "pool_resize" => encode(&PoolResize { pool, identity, size }),
        "pool_properties" => encode(&PoolPropertiesRequest { pool, identity, change: None, force: false }),
        "pool_vpools" | "pool_fault_domains" => encode(&VpoolQuery { pool, identity, skip: 0 }),
        "pool_accept_loss" | "pool_revert" => encode(&AcceptLoss { pool, identity, keep: None }),
        "container_set_owner" => {
            let set = SetOwner { uid: Some(OWNER), gid: None, request: 0 };
            encode(&ContainerSetOwner { pool, container: name("box"), identity, set })
        }
        "storage_query" | "top" => encode(&ManagementQuery { identity }),
        "top_by" => encode(&TopRequest { identity, by: TopBy::Job, ranks: Vec::new() }),
        "clients" => encode(&ClientsRequest { identity, selector, pool: None, from: Default::default() }),
        "client_evict" => encode(&ClientEvict { identity, selector, seconds: 1, is_immediate: false }),
        "client_unblock" => encode(&ClientUnblock { identity, selector }),
        "containers" => encode(&ContainersRequest { identity, pool, after: None }),
        "cache_query" => encode(&CacheQuery { identity, from: None }),
        "members" => encode(&MembersRequest { identity, after: None }),
        "members_exclude" => encode(&MembersExclude { identity, ranks, is_out: true }),
        "members_replace" | "members_replace_forced" | "members_remove" => {
            encode(&MembersReplace { identity, rank })
        }
        "members_rebuild" => encode(&MembersRebuild { identity, wish: Rebuild::Drain(ranks) }),
        "members_stop" => encode(&MembersStop { identity, ranks, force: false }),
        "events" | "notices" | "findings" | "members_removed" | "machines" | "client_blocks" | "s3_users"
        | "node_list" => encode(&EventsRequest { identity, after: None }),
        "all_properties" => encode(&PropertiesRequest { identity, change: None }),
        "node" | "reshape" => encode(&NodeCall { identity, rank, request: NodeRequest::Vitals }),
        "contacts" => Vec::new(),
        "prepare_stop" => encode(&daos_dsm::rpc::members::PrepareStop { identity, ranks }),
        "check_feature_level" => encode(&daos_dsm::rpc::engine::FEATURE_LEVEL),
        "set_replicas" => encode(&SetReplicas { identity, ranks: None }),
        "set_time" => encode(&SetTime { identity, wall_ms: 0 }),
        "user_add" => encode(&UserAdd { identity, uid, expires: 0 }),
        "user_list" => encode(&UserList { identity, after: None }),
        "user_revoke" => encode(&UserRevoke { identity, uid }),
        "node_add" => {
            let limits = NodeLimits { uids: (1000, 2000), gids: (1, 2000), root_as: None };
            encode(&NodeAdd { identity, name: "node".to_owned(), limits, expires: 1 })
        }
        "node_revoke" => encode(&NodeRevoke { identity, name: "node".to_owned() }),
        "s3" => encode(&(identity, S3Request::Keys(identity.uid))),
        "quota_set" => {
            let subject = SubjectName::Subject(subject);
            encode(&QuotaSet { identity, pool, subject, change: QuotaChange::default() })
        }
        "quota_list" => encode(&QuotaList { identity, pool, after: None }),
        "budget_set" => encode(&BudgetSet { identity, pool, subject, limit: QuotaLimit::Inherited }),
        "budget_query:own" => {
            encode(&BudgetQuery { identity, pool, subjects: vec![QuotaSubject::User(identity.uid)] })
        }
        "budget_query:of_others" => encode(&BudgetQuery { identity, pool, subjects: vec![subject] }),
        _ => panic!("the table has a row {case}, for which no request is known; add one here"),
    }
}

/// A lone engine, or a system of one, with `tank/box`.
fn site(is_system: bool) -> Cluster {
    let sim = Simulation::new(1, Config::default());
    let (engine, mut config) = (sim.add_node(2), ServiceConfig::default());
    if is_system {
        engine.trust();
        config = daos_sim_engine::member(std::slice::from_ref(&engine), 0, &config);
    }
    let mut cluster = Cluster { sim, engine, config };
    cluster.start();
    cluster.run(&user(&cluster, OWNER), |client| async move {
        client.make().await;
        let acl = format!("A::OWNER@:rwcdtTaAo\nA::{READER}@:r").parse().expect("a list");
        client.connect().await.set_acl(acl).await.expect("set");
    });
    cluster.config.administrators = Some(vec![ADMINISTRATOR]);
    cluster.restart(Loss::Process);
    cluster
}

fn user(cluster: &Cluster, uid: u32) -> Node {
    let node = cluster.client();
    node.log_in(uid, uid, &[]);
    node
}

/// The body of the reply, or the status of the refusal.
fn call(cluster: &Cluster, caller: &Node, procedure: u8, body: Vec<u8>) -> Result<Vec<u8>, Status> {
    cluster.run(caller, move |client| async move {
        let endpoint = client.caller.endpoint();
        let call = Call { opcode: Opcode::new(module::MANAGEMENT, procedure), ..Call::default() };
        let peer = endpoint.connect(&client.address).await.expect("reached");
        match endpoint.call(peer, &call, &[&body]).await {
            Ok(reply) => Ok(reply.body().to_vec()),
            Err(RpcError::Refused { status, .. }) => Err(status),
            Err(error) => panic!("procedure {procedure} has no answer: {error}"),
        }
    })
}

#[test]
fn each_management_procedure_admits_the_callers_of_its_row() {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split_whitespace().collect()).collect();
    let number = |row: &[&str]| row[0].parse::<u8>().expect("the number of a procedure");
    for is_system in [false, true] {
        let (cluster, mut differences) = (site(is_system), Vec::new());
        let callers =
            CALLERS.map(|(uid, stated)| (user(&cluster, uid), Identity { uid: stated, gid: stated }));
        for row in &rows {
            let found = callers.each_ref().map(|(node, identity)| {
                match call(&cluster, node, number(row), request(row[1], *identity)) {
                    Err(Status::NOT_PERMITTED | Status::ACCESS_DENIED) => "-",
                    Err(Status::NO_SUCH_PROCEDURE) => "unknown",
                    Ok(body)
                        if row[1] == "pool_list:shows_the_pool"
                            && decode::<PoolList>(&body).expect("a list").pools.is_empty() =>
                    {
                        "-"
                    }
                    _ => "yes",
                }
            });
            if found[..] != row[2..] {
                differences.push(format!("{}: {found:?}, and the table has {:?}", row[1], &row[2..]));
            }
        }
        for procedure in (0..=u8::MAX).filter(|procedure| rows.iter().all(|row| number(row) != *procedure)) {
            if call(&cluster, &callers[0].0, procedure, Vec::new()) != Err(Status::NO_SUCH_PROCEDURE) {
                differences.push(format!("procedure {procedure} exists, and has no row"));
            }
        }
        assert!(differences.is_empty(), "in a system: {is_system}\n{}", differences.join("\n"));
    }
}
