//! Objects over the shards of targets in memory.
#![cfg(feature = "memory")]

use std::{
    collections::BTreeMap,
    future::Future,
    pin::pin,
    task::{Context, Poll, Waker},
};

use daos_dsm::pool_map::{NewTarget, PoolMap, StateChange, TargetId};
use daos_dsr::{
    class::{Schema, class_by_name},
    client::{Anchor, Array, Document, DsrError, ExtentKind, Fetched, Kv, ObjectList, placement_of},
    memory::MemoryTargets,
    placement::{PlacedTarget, Placement, Standing},
};
use daos_types::{Epoch, KeyOrder, ObjectId, ObjectType};
use daos_xstream::{IoBuffer, SplitMix64};

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..1_000_000 {
        if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
    }
    panic!("a future that never ends");
}

fn object(object_type: ObjectType, class: &str, number: u64) -> ObjectId {
    let class = class_by_name(class).expect("a class");
    ObjectId::new(object_type, KeyOrder::Lexical, KeyOrder::Lexical, class, (0, 0, number))
}

#[test]
fn a_kv_holds_what_a_map_holds_at_every_epoch() {
    for (class, targets) in [("S1", 1), ("S2", 2), ("S4", 3), ("SX", 7), ("AFF_S2", 3), ("DYN_SX", 4)] {
        let pool = MemoryTargets::new(targets, 1);
        let kv = Kv::open(&pool, object(ObjectType::KeyValue, class, 5)).expect("a handle");
        let random = SplitMix64::new(u64::from(targets));
        let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let mut snapshots = Vec::new();
        for epoch in (1..60).map(Epoch) {
            for _ in 0..20 {
                let key = format!("key {}", random.below(100)).into_bytes();
                if random.below(3) > 0 {
                    let value = random.below(1000).to_le_bytes().to_vec();
                    block_on(kv.put_all(epoch, &[(&key, &value)])).expect("put");
                    model.insert(key, value);
                } else {
                    block_on(kv.remove(epoch, &[&key])).expect("remove");
                    model.remove(&key);
                }
            }
            snapshots.push((epoch, model.clone()));
        }
        for (epoch, model) in &snapshots {
            let mut listed = Vec::new();
            let mut anchor = Some(Anchor::default());
            while let Some(from) = anchor {
                let page = block_on(kv.list(*epoch, &from, 7)).expect("list");
                assert!(page.items.len() <= 7);
                listed.extend(page.items);
                anchor = page.next.map(|next| Anchor::from_bytes(next.to_bytes()));
            }
            listed.sort();
            assert_eq!(listed, model.keys().cloned().collect::<Vec<_>>(), "{class} at {epoch}");
            for (key, value) in model {
                assert_eq!(block_on(kv.get(*epoch, key)), Ok(Fetched::Value(value.clone())));
            }
        }
        block_on(kv.punch(Epoch(100))).expect("punch");
        assert!(block_on(kv.list(Epoch(100), &Anchor::default(), 7)).expect("list").items.is_empty());
        assert_eq!(block_on(kv.get(Epoch(100), b"never written")), Ok(Fetched::Punched));
        assert_eq!(block_on(kv.get(Epoch(99), b"never written")), Ok(Fetched::Miss));
    }
}

#[test]
fn an_array_holds_what_bytes_hold_however_it_is_striped() {
    const CELL: u64 = daos_dsr::class::CELL_BYTES;
    for (class, targets) in [("S1", 2), ("S2", 2), ("SX", 5)] {
        let pool = MemoryTargets::new(targets, 7);
        let array = Array::open(&pool, object(ObjectType::Array, class, 9)).expect("a handle");
        let random = SplitMix64::new(3);
        let length = 3 * CELL + 1000;
        // 0 is a miss, 1 a punch, everything else a byte of data.
        let mut model = vec![0u16; length as usize];
        for epoch in (1..25).map(Epoch) {
            let start = random.below(length - 1);
            let end = (start + 1 + random.below(CELL + CELL / 2)).min(length);
            if random.below(4) == 0 {
                block_on(array.punch_range(epoch, start, end)).expect("punch");
                model[start as usize..end as usize].fill(1);
            } else {
                let mut data = IoBuffer::zeroed((end - start) as usize);
                data.as_mut_slice().fill(epoch.0 as u8);
                block_on(array.write(epoch, start, data)).1.expect("write");
                model[start as usize..end as usize].fill(256 + epoch.0 as u16);
            }
            let size = model.iter().rposition(|byte| *byte > 1).map_or(0, |last| last as u64 + 1);
            assert_eq!(block_on(array.size(epoch)), Ok(size));
        }
        let (data, outcome) = block_on(array.read(Epoch::MAX, 0, IoBuffer::zeroed(length as usize)));
        let mut position = 0;
        let outcome = outcome.expect("read");
        for extent in &outcome.extents {
            assert_eq!(extent.range.start, position);
            let bytes = &model[extent.range.start as usize..extent.range.end as usize];
            assert!(bytes.iter().all(|byte| match extent.kind {
                ExtentKind::Miss => *byte == 0,
                ExtentKind::Punched => *byte == 1,
                ExtentKind::Data => *byte > 1,
            }));
            position = extent.range.end;
        }
        assert_eq!(position, length);
        assert!(outcome.extents.windows(2).all(|pair| pair[0].kind != pair[1].kind));
        let wanted = model.iter().map(|byte| if *byte > 1 { *byte as u8 } else { 0 });
        assert!(data.as_slice().iter().copied().eq(wanted));
    }
}

#[test]
fn a_document_fetches_akeys_of_a_dkey_in_one_request() {
    let pool = MemoryTargets::new(3, 1);
    let document = Document::open(&pool, object(ObjectType::Document, "SX", 1)).expect("a handle");
    for name in ["a", "b", "c", "d", "e"] {
        let records: [(&[u8], &[u8]); 2] = [(b"mode", b"644"), (b"size", name.as_bytes())];
        block_on(document.update(Epoch(1), name.as_bytes(), &records)).expect("update");
    }
    let before = pool.requests();
    let fetched = block_on(document.fetch(Epoch(1), b"d", &[b"size", b"absent", b"mode"])).expect("fetch");
    assert_eq!(pool.requests(), before + 1);
    assert_eq!(fetched, [Fetched::Value(b"d".to_vec()), Fetched::Miss, Fetched::Value(b"644".to_vec())]);
    block_on(document.remove(Epoch(2), b"d", &[b"size"])).expect("remove");
    assert_eq!(block_on(document.fetch(Epoch(2), b"d", &[b"size"])), Ok(vec![Fetched::Punched]));
    block_on(document.remove_dkey(Epoch(3), b"d")).expect("remove");
    assert_eq!(block_on(document.fetch(Epoch(3), b"d", &[b"mode"])), Ok(vec![Fetched::Punched]));
    let akeys = block_on(document.list_akeys(Epoch(2), b"d", &Anchor::default(), 10)).expect("list");
    assert_eq!(akeys.items, [b"mode"]);
    let dkeys = block_on(document.list_dkeys(Epoch(3), &Anchor::default(), 10)).expect("list");
    assert!(dkeys.items.len() <= 4);
}

#[test]
fn a_handle_follows_the_map_and_says_what_is_lost() {
    let pool = MemoryTargets::new(2, 1);
    let id = object(ObjectType::KeyValue, "SX", 1);
    let kv = Kv::open(&pool, id).expect("a handle");
    for key in 0..50u8 {
        block_on(kv.put(Epoch(1), &[key], &[key])).expect("put");
    }
    let place = |target, standing| PlacedTarget { rank: 0, target, standing };
    pool.set_placement(Placement::new(2, vec![place(0, Standing::Placed), place(1, Standing::Lost)]));
    let mut lost = 0;
    for key in 0..50u8 {
        match block_on(kv.get(Epoch(1), &[key])) {
            Ok(fetched) => assert_eq!(fetched, Fetched::Value(vec![key])),
            Err(error) => {
                assert_eq!(error, DsrError::ShardLost { object: id, rank: 0, target: 1 });
                lost += 1;
            }
        }
    }
    assert!((10..40).contains(&lost), "{lost} of 50 keys lost with one of two targets");
}

/// A small file that was open could not be removed, because a target that it might grow to was lost.
#[test]
fn a_later_removal_leaves_out_lost_shards() {
    let pool = MemoryTargets::new(2, 1);
    let place = |target, standing| PlacedTarget { rank: 0, target, standing };
    pool.set_placement(Placement::new(2, vec![place(0, Standing::Placed), place(1, Standing::Lost)]));
    for number in 0..8 {
        let array = Array::open(&pool, object(ObjectType::Array, "DYN_SX", number)).expect("a handle");
        let steps = array.steps_to_remove_later().expect("steps");
        assert!(!steps.is_empty() && steps.iter().all(|step| step.at.ordinal == 0));
    }
}

/// The last engine of a map came back, and the layout counted fewer targets: old striped files read as holes.
#[test]
fn an_engine_that_returns_finds_its_place() {
    let targets = (0..3).map(|rank| NewTarget {
        id: TargetId { rank, index: 0 },
        fault_domain: format!("node{rank}"),
        addresses: Vec::new(),
    });
    let mut map = PoolMap::new(uuid::Uuid::nil(), &targets.collect::<Vec<_>>()).expect("a map");
    let shards = |map: &PoolMap, class: &str| {
        let (placement, schema) = (placement_of(map, 0), class.parse::<Schema>().expect("a class"));
        let layout = placement.layout(object(ObjectType::Array, class, 1), &schema);
        layout.ordinals().map(|ordinal| placement.targets()[ordinal as usize]).collect::<Vec<_>>()
    };
    let (last, before) =
        (TargetId { rank: 2, index: 0 }, ["SX", "S2", "RP_3G1"].map(|class| shards(&map, class)));
    for change in [StateChange::Exclude, StateChange::Reintegrate, StateChange::Filled, StateChange::Exclude]
    {
        map.change(last, change).expect("a change");
        assert_eq!(["SX", "S2", "RP_3G1"].map(|class| shards(&map, class)), before, "after {change:?}");
    }
    // Now it is given up: what had one copy is lost, and says so. It does not move, and nothing else does.
    map.change(last, StateChange::Rebuild).expect("a change");
    let available: Vec<bool> =
        shards(&map, "SX").iter().map(|shard| shard.standing == Standing::Placed).collect();
    assert_eq!(available, [true, true, false]);
}

/// Each shard of each object was asked about, one after the other.
#[test]
fn objects_are_listed_once_and_in_order_with_a_request_for_each_page() {
    let pool = MemoryTargets::new(70, 1);
    let mut wanted = Vec::new();
    // The targets come past their objects at very different speeds.
    for (class, objects, keys) in [("SX", 20, 100), ("S1", 300, 1), ("AFF_S1", 1200, 1)] {
        for number in 0..objects {
            let kv = Kv::open(&pool, object(ObjectType::KeyValue, class, number)).expect("a handle");
            (0..keys).for_each(|key: u8| block_on(kv.put(Epoch(1), &[key], b"")).expect("put"));
            wanted.push(kv.id());
        }
    }
    wanted.sort();
    let (before, mut list, mut listed) =
        (pool.requests(), ObjectList::new(&pool, Epoch(1), None), Vec::new());
    while let page @ [_, ..] = &block_on(list.next(7)).expect("list")[..] {
        assert!(page.len() <= 7);
        listed.extend_from_slice(page);
    }
    assert_eq!(listed, wanted);
    assert_eq!(pool.requests() - before, 70 + 2);
    for last in [0, 10, 700, wanted.len() - 1] {
        let rest = block_on(ObjectList::new(&pool, Epoch(1), Some(wanted[last])).rest());
        assert_eq!(rest.expect("list"), wanted[last + 1..]);
    }
    assert_eq!(block_on(ObjectList::new(&pool, Epoch::ZERO, None).rest()), Ok(Vec::new()));
}

#[test]
fn what_cannot_be_is_refused_with_its_reason() {
    let pool = MemoryTargets::new(2, 1);
    let array = object(ObjectType::Array, "S1", 1);
    assert!(matches!(Kv::open(&pool, array), Err(DsrError::WrongType { .. })));
    let error = Document::open(&pool, object(ObjectType::Document, "DYN_SX", 1)).expect_err("it cannot grow");
    assert!(error.to_string().starts_with("object class DYN_SX is for arrays, files and key-value stores"));
    let array = Array::open(&pool, array).expect("a handle");
    let (_, result) = block_on(array.write(Epoch(1), u64::MAX, IoBuffer::copy_of(b"ab")));
    assert_eq!(result, Err(DsrError::BadRange { offset: u64::MAX, length: 2 }));
    let kv = Kv::open(&pool, object(ObjectType::KeyValue, "S2", 1)).expect("a handle");
    for bytes in [&b"\x01"[..], b"\x02\0\0\0", b"\xff\xff\xff\xff rest"] {
        let listed = block_on(kv.list(Epoch(1), &Anchor::from_bytes(bytes), 1));
        assert_eq!(listed, Err(DsrError::BadAnchor));
    }
}
