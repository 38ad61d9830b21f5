//! What tests of costs share: a container in memory, and changes of many keys.

use std::ops::Range;

use daos_types::{Checksum, Cookie, Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType, Writer, WriterKind};
use daos_xstream_sim::{Config, SimEnv, Simulation};
use uuid::Uuid;

use crate::{
    AkeyData, AkeyUpdate, Conflict, Container, KeyUpdate, MediaKind, Pool, PoolOptions, Update, Value,
};

pub(crate) const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 1, kind: WriterKind::Application };

pub(crate) fn object(kind: ObjectType, number: u64) -> ObjectId {
    ObjectId::new(kind, KeyOrder::Hashed, KeyOrder::Hashed, ObjectClass(1), (0, 0, number))
}

/// Runs `task` with an empty container, to its end; the pool must be sound then.
pub(crate) fn with_container<R: 'static, F: Future<Output = R> + 'static>(
    task: impl FnOnce(Container<SimEnv>) -> F + 'static,
) -> R {
    let simulation = Simulation::new(1, Config::default());
    let node = simulation.add_node(1);
    let ended = simulation.block_on(&node, move |env| async move {
        let options = PoolOptions {
            uuid: Uuid::from_u128(1),
            media: MediaKind::Heap,
            heap_bytes: 64 << 20,
            log_bytes: 0,
            block_bytes: 0,
        };
        let pool = Pool::create(&env, "pool", options).await.expect("a pool");
        let _ = pool.container_create(Uuid::from_u128(2)).expect("a container");
        let result = task(pool.container_open(Uuid::from_u128(2)).expect("the container")).await;
        let report = pool.verify().await.expect("a walk");
        assert!(report.is_sound(), "{:?}", report.faults);
        result
    });
    ended.expect("the run ends")
}

/// Changes keys of a KV, or dkeys of a document with three akeys each.
pub(crate) fn change(container: &Container<SimEnv>, id: ObjectId, keys: Range<u64>, epoch: Epoch) {
    let value = Some(Value::Inline(b"value", Checksum(daos_crc::crc32c(b"value"))));
    let akeys =
        [&b"one"[..], b"two", b"three"].map(|akey| AkeyUpdate { akey, data: AkeyData::Single(value) });
    for key in keys {
        let key = key.to_le_bytes();
        let records = [KeyUpdate { key: &key, value }];
        let update = match id.object_type() {
            ObjectType::Document => Update::Document { dkey: &key, akeys: &akeys },
            _ => Update::KeyValue(&records),
        };
        let _ = container.update(id, epoch, WRITER, Conflict::LastWins, &update).expect("an update");
    }
}
