//! Damage of a heap that the usual checks miss must not reach the other replica.

use super::*;

const BLOCK: u64 = 4096;
/// With this size the first page lies in that block: see `vos/umem/src/wal/geometry.rs`.
const HEAP_BYTES: u64 = 32 << 20;
const FIRST_HOME: u64 = 268;
/// Pages for each block of the page table, which begins in block 2.
const TABLE_PAGES: u64 = 1022;

/// One vpool on engine 0, whose heap has just been written. Also returns the secondary's engine, and the heap's path.
fn written(values: u64) -> (System, usize, String) {
    let system = System::with_cores(0, &[1; 3], 1);
    // With little memory, pages go home at once.
    system.owner.memory_bytes.set(256 << 10);
    system.restart(0);
    system.run(Duration::from_secs(5));
    system.do_task(async move |env, service| {
        let spec = PoolSpec {
            label: "tank".parse().ok(),
            bytes: 2 * HEAP_BYTES,
            scm_bytes: Some(HEAP_BYTES),
            ranks: vec![0],
            ..PoolSpec::default()
        };
        service.pool_create(&spec).await.expect("a pool");
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let made = pool.container_create("box".parse().ok(), ContainerProperties::default(), None);
        made.await.expect("a container");
        // The first pass of the scrubber is over then.
        env.clock().sleep_until(env.clock().now() + Duration::from_secs(5)).await;
        let kv = open(&service).await;
        for key in 0..values {
            kv.put(EPOCH_NOW, &key.to_le_bytes(), &[1; 3000]).await.expect("written");
        }
    });
    system.run(Duration::from_millis(200));
    let (heap, bytes) =
        system.replica_files(0, 0).into_iter().find(|(path, _)| path.ends_with("/heap")).expect("a heap");
    assert_eq!((system.vpools().len(), bytes), (1, HEAP_BYTES));
    let secondary = system.partner(0);
    (system, secondary, heap)
}

fn read(engine: &Node, heap: &str, block: u64) -> Vec<u8> {
    engine.disk().bytes(heap, block * BLOCK..(block + 1) * BLOCK)
}

fn zero(engine: &Node, heap: &str, block: u64) {
    let bytes = read(engine, heap, block);
    assert!(bytes.iter().any(|byte| *byte != 0), "block {block} is blank already");
    for bit in (0..8 * BLOCK).filter(|bit| bytes[*bit as usize / 8] & (1 << (bit % 8)) != 0) {
        assert!(engine.disk().flip_bit(heap, 8 * BLOCK * block + bit));
    }
}

/// The two pages that are probed are zeros too, so only the secondary can tell that the block was ever written.
#[test]
fn a_zeroed_block_of_the_page_table_does_not_cover_the_copy() {
    const VALUES: u64 = 2200;
    let (system, secondary, heap) = written(VALUES);
    system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
    let first = FIRST_HOME + TABLE_PAGES;
    for block in [3, first + TABLE_PAGES / 32, first + TABLE_PAGES / 2] {
        zero(&system.engines[0], &heap, block);
    }
    system.owner.takeovers.take();
    (0..ENGINES).for_each(|rank| system.start_again(rank));
    system.await_healthy();
    assert!(system.owner.takeovers.borrow().iter().any(|(rank, _)| *rank == secondary), "no failover");
    system.engines[0].kill(Loss::Power);
    system.do_task(async |_, service| {
        let kv = open(&service).await;
        for key in (0..VALUES).step_by(10) {
            let found = kv.get(EPOCH_NOW, &key.to_le_bytes()).await.expect("read");
            assert!(found.value().is_some_and(|value| value == [1; 3000]), "key {key}");
        }
    });
}

/// A failed write has ended the task that verifies pages. The resync must end all the same, and spread no damage.
#[test]
fn a_read_only_heap_is_verified_before_it_is_copied() {
    let (system, secondary, heap) = written(200);
    let (primary, copy) = (system.engines[0].clone(), &system.engines[secondary]);
    copy.kill(Loss::Power);
    system.await_vpools(|vpools| vpools[0].in_sync == [0]);
    system.do_task(async move |env, service| {
        let kv = open(&service).await;
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(50)).await;
        primary.disk().set_failed(true);
        let put = kv.put(EPOCH_NOW, b"key", b"value");
        let _ = daos_xstream::timeout(env.clock(), env.clock().now() + Duration::from_millis(5), put).await;
        primary.disk().set_failed(false);
        kv.put(EPOCH_NOW, b"key", b"value").await.expect_err("the heap is read-only");
    });
    let has_values = |block: &u64| read(copy, &heap, *block).starts_with(&[1; 1000]);
    let block = (FIRST_HOME..FIRST_HOME + TABLE_PAGES).find(has_values).expect("a page of values");
    let right = read(copy, &heap, block);
    zero(&system.engines[0], &heap, block);
    system.owner.takeovers.take();
    system.start_again(secondary);
    system.await_healthy();
    assert!(system.owner.takeovers.borrow().iter().all(|(rank, _)| *rank != 0), "the heap was opened again");
    assert!([0, secondary].iter().all(|rank| read(&system.engines[*rank], &heap, block) == right));
}
