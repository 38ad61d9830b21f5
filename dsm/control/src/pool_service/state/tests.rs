//! What it costs to open a pool, and to destroy one of its containers.

use daos_dsm::{
    access::{Capabilities, Identity, User},
    epochs::{ContainerEpochs, ContainerHce},
    pool_map::{NewTarget, PoolMap, TargetId},
    rpc::control::{Label, Name},
};
use daos_dsm_rdb::{Batch, Rdb, Table};
use daos_types::{Cookie, Epoch};
use daos_vos::{MediaKind, PageCache, Pool, PoolOptions};
use daos_xstream::{Time, rpc::Status};
use daos_xstream_sim::{Config, Loss, SimEnv, Simulation};
use uuid::Uuid;

use super::PoolState;
use crate::{
    pool_service::{Limits, Reach, command::Command, credits::CreditRecord},
    records::{self, ContainerRecord, HandleFlags, HandleRecord, Kind, PoolHandleRecord, PoolRecord},
};

/// Handles and snapshots of every container.
const HANDLES: u64 = 1;
const SNAPSHOTS: u64 = 2;
/// Records of every container: itself, its HCE, and those.
const RECORDS: u64 = 2 + HANDLES + SNAPSHOTS;

fn container(number: u64) -> Uuid {
    // In no order, as real ones are.
    Uuid::from_u128(u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

fn handle(number: u64) -> Uuid {
    Uuid::from_u128(container(number).as_u128() ^ 1)
}

/// Containers that are being destroyed have the label of the next one, as if that had been made since.
fn label(number: u64) -> Label {
    let number = number + u64::from(is_destroyed(number));
    format!("c{number}").parse().expect("a label")
}

fn is_destroyed(number: u64) -> bool {
    number.is_multiple_of(10)
}

/// Fills the metadata store of a pool with containers, each with handles and snapshots, every tenth marked to be destroyed.
async fn vpool_of(env: &SimEnv, containers: u64) -> Pool<SimEnv> {
    let options = PoolOptions {
        uuid: Uuid::from_u128(1),
        media: MediaKind::Wal,
        heap_bytes: 64 << 20,
        log_bytes: 16 << 20,
        block_bytes: 0,
    };
    let vpool = Pool::create(env, "pool", options).await.expect("a vpool");
    let rdb = Rdb::create(&vpool).expect("a store");
    let owner = Identity { uid: 1, gid: 1 };
    let ownership = daos_dsm::access::Ownership { owner, acl: daos_dsm::access::Acl::private() };
    let target = NewTarget {
        id: TargetId { rank: 0, index: 0 },
        fault_domain: "node0".to_owned(),
        addresses: Vec::new(),
    };
    let map = PoolMap::new(Uuid::from_u128(1), &[target]).expect("a map");
    let mut batch = Batch::default();
    let record = PoolRecord { label: None, ownership: ownership.clone(), bytes: 1, is_one_space: true };
    batch.put(Table::Main, records::POOL.to_vec(), records::encode(&record));
    batch.put(Table::Main, records::MAP.to_vec(), records::encode(&map));
    let pool_handle =
        PoolHandleRecord::new(User::new(owner, &Ok(daos_xstream::Groups::default())), Capabilities::ALL);
    let key = records::key(Kind::PoolHandle, &[Uuid::max().as_bytes()]);
    batch.put(Table::Main, key, records::encode(&pool_handle));
    rdb.submit(batch).expect("stored");
    for number in 0..containers {
        let uuid = container(number);
        let name = [uuid.as_bytes().as_slice()];
        let record = ContainerRecord {
            label: Some(label(number)),
            ownership: ownership.clone(),
            properties: Default::default(),
        };
        let mut epochs = ContainerEpochs::load(ContainerHce::default(), [], []);
        epochs.open(handle(number), Cookie(number + 2));
        let mut batch = Batch::default();
        batch.put(Table::Main, records::key(Kind::Container, &name), records::encode(&record));
        batch.put(Table::Main, records::key(Kind::Hce, &name), records::encode(&epochs.record()));
        let record = HandleRecord {
            pool_handle: Uuid::max(),
            capabilities: Capabilities::READ,
            flags: HandleFlags::new(true, false),
            epochs: *epochs.handle(handle(number)).expect("open"),
        };
        let key = records::key(Kind::Handle, &[uuid.as_bytes(), handle(number).as_bytes()]);
        batch.put(Table::Main, key, records::encode(&record));
        for snapshot in 0..SNAPSHOTS {
            batch.put(Table::Main, records::snapshot_key(uuid, Epoch(number + snapshot)), Vec::new());
        }
        if is_destroyed(number) {
            batch.put(Table::Main, records::key(Kind::Destroying, &name), Vec::new());
        }
        rdb.submit(batch).expect("stored");
        vpool.log_space().await.expect("room");
    }
    rdb.settled().await.expect("settled");
    vpool
}

/// Opening a pool read all its records twice for each of its containers: 10,000 containers took 4·10^8 visits, and the limit
/// of 131,072 some hours. Now each record is visited once.
#[test]
fn a_pool_is_opened_in_one_pass() {
    for containers in [100, 2000] {
        let sim = Simulation::new(containers, Config::default());
        let node = sim.add_node(1);
        let run = sim.block_on(&node, move |env| async move {
            let vpool = vpool_of(&env, containers).await;
            let state = PoolState::load(
                Uuid::from_u128(1),
                Rdb::open(&vpool).expect("a store"),
                Reach::new(&env, 0, None),
                Time(0),
            )
            .await
            .expect("loaded");
            let (visited, records) = (state.rdb.visited(), containers * RECORDS + containers / 10 + 3);
            // At the end of each kind, up to one slice of the next is looked at.
            let most = records + 16 * 128;
            assert!(visited <= most, "{visited} visits for {records} records");
            let mut tables = state.tables.borrow_mut();
            assert_eq!(tables.containers.len() as u64, containers);
            assert_eq!(tables.destroying.len() as u64, containers / 10);
            assert_eq!(tables.opened_with(Uuid::max()).count() as u64, containers * HANDLES);
            for number in 0..containers {
                let uuid = container(number);
                assert_eq!(tables.container_of.get(&handle(number)), Some(&uuid));
                let state = tables.container(uuid).expect("loaded");
                assert_eq!(state.record.label, Some(label(number)));
                assert_eq!(state.handles.keys().copied().collect::<Vec<_>>(), [handle(number)]);
                let epochs = state.epochs.handle(handle(number)).expect("open");
                assert_eq!(epochs.cookie, Cookie(number + 2));
                let snapshots: Vec<_> = state.epochs.snapshots().collect();
                assert_eq!(snapshots, [Epoch(number), Epoch(number + 1)]);
                let named = container(number + u64::from(is_destroyed(number)));
                assert_eq!(tables.container_named(&Name::Label(label(number))), Some(named));
            }
            drop(tables);
            let before = state.rdb.visited();
            let below = state.records_below(container(7)).expect("listed");
            assert_eq!((below.len() as u64, state.rdb.visited() - before), (SNAPSHOTS, 0));
        });
        run.expect("ends");
    }
}

/// A handle was closed while its request for a credit waited, and its UUID was opened on another container. The credit was booked on
/// the first one, and its end took bytes off the sum of the second.
#[test]
fn a_credit_is_booked_only_on_the_container_and_user_of_its_handle() {
    let sim = Simulation::new(1, Config::default());
    let run = sim.block_on(&sim.add_node(1), |env| async move {
        let vpool = vpool_of(&env, 3).await;
        let (rdb, reach) = (Rdb::open(&vpool).expect("a store"), Reach::new(&env, 0, None));
        let state = PoolState::load(Uuid::from_u128(1), rdb, reach, Time(0)).await.expect("loaded");
        let grant = |container, uid| {
            let record = Some(CreditRecord { container, uid, bytes: 1 << 20, number: 1 });
            let applied = state.apply(&Command::Credit { handle: handle(1), record }, &Limits::default());
            applied.map(drop).map_err(|refusal| refusal.status)
        };
        assert_eq!(grant(container(2), 1), Err(Status::BAD_HANDLE));
        assert_eq!(grant(container(1), 2), Err(Status::BAD_HANDLE));
        assert_eq!(state.tables.borrow().credits.bytes_of(handle(1)), 0);
        assert_eq!(grant(container(1), 1), Ok(()));
        assert_eq!(state.tables.borrow().credits.of_container(container(1)), 1 << 20);
    });
    run.expect("ends");
}

/// Budgets have all attributes read when a pool is opened. A damaged one then kept the whole pool from opening.
#[test]
fn a_pool_with_a_damaged_attribute_opens() {
    const DAMAGED: u8 = 32;
    let sim = Simulation::new(1, Config::default());
    let node = sim.add_node(1);
    let filled = sim.block_on(&node, |env| async move {
        let vpool = vpool_of(&env, 2).await;
        let rdb = Rdb::open(&vpool).expect("a store");
        for number in 1..2 * DAMAGED {
            let mut batch = Batch::default();
            batch.put(Table::Attributes(container(1)), vec![number], vec![number; 3000]);
            rdb.submit(batch).expect("stored");
        }
        rdb.settled().await.expect("settled");
        vpool.close().await.expect("closed");
    });
    filled.expect("ends");
    node.kill(Loss::Process);
    node.restart();
    let checkpoints = sim.block_on(&node, |env| async move {
        // The second time nothing is left in the double-write area that could restore a page.
        for _ in 0..2 {
            Pool::open(&env, "pool").await.expect("it opens").close().await.expect("closed");
        }
    });
    checkpoints.expect("ends");
    node.kill(Loss::Process);
    node.restart();
    let (heap, size) =
        node.disk().files().into_iter().find(|(path, _)| path.ends_with("/heap")).expect("a heap");
    let bytes = node.disk().bytes(&heap, 0..size);
    let place = bytes.chunks(1024).rposition(|piece| *piece == [DAMAGED; 1024]).expect("the value");
    assert!(node.disk().flip_bit(&heap, place as u64 * 1024 * 8));
    let opened = sim.block_on(&node, |env| async move {
        let vpool = Pool::open_cached(&env, "pool", &PageCache::new(64 << 20)).await.expect("it opens");
        let rdb = Rdb::open(&vpool).expect("a store");
        assert!(rdb.get(Table::Attributes(container(1)), &[DAMAGED]).is_err());
        let state = PoolState::load(Uuid::from_u128(1), rdb, Reach::new(&env, 0, None), Time(0))
            .await
            .expect("loaded");
        assert_eq!(state.tables.borrow().containers.len(), 2);
    });
    opened.expect("ends");
}
