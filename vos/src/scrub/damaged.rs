//! A pass over a container whose trees cannot be read everywhere.

use daos_types::{Epoch, ObjectType};

use crate::{
    ScrubCounters, ScrubRate, keys, memory,
    records::{ContainerRecord, ObjectRecord},
    testing::{change, object, with_container},
    tree::{
        Root,
        node::{LEAF_CAPACITY, Node},
    },
};

const KEYS: u64 = 1000;

#[test]
fn a_pass_goes_on_behind_a_node_that_cannot_be_read() {
    with_container(async |container| {
        let (pool, ids) = (container.pool(), [1, 2, 3].map(|number| object(ObjectType::KeyValue, number)));
        ids.iter().for_each(|id| change(&container, *id, 0..KEYS, Epoch(1)));
        let root_of = |id| {
            let heap = pool.0.store.heap();
            let record = container.checked_record().expect("the container");
            let objects = memory::read::<ContainerRecord>(&heap, record).expect("its record").objects;
            let object = keys::find_object(&heap, objects, id).expect("a tree").expect("the object");
            match Root::decode(memory::read::<ObjectRecord>(&heap, object).expect("its record").root) {
                Ok(Root::Node(node)) => node,
                _ => panic!("so many keys have a node"),
            }
        };
        let root = root_of(ids[0]);
        let leaf = Node::read(&pool.0.store.heap(), root).and_then(|root| Ok(root.children()?[1]));
        // A leaf of the first object, and the root of the second. A second call repairs them.
        let places = [leaf.expect("a leaf"), root_of(ids[1])];
        let flip = || {
            for place in places {
                let flipped = pool.transaction(|tx| {
                    let header: u64 = *memory::read(tx.heap(), place)?;
                    memory::write(tx, place, &!header)
                });
                let _ = flipped.expect("written");
            }
        };
        flip();
        let counters = ScrubCounters::default();
        pool.scrub(ScrubRate { bytes_per_second: u64::MAX }, &counters, |_| {}).await.expect("a pass");
        let reached = 2 * KEYS - LEAF_CAPACITY as u64..2 * KEYS;
        assert!(counters.faults.get() == 2 && reached.contains(&counters.records.get()), "{counters:?}");
        flip();
    });
}
