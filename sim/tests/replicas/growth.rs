//! A pool grows, and some clients have not heard of that.

use daos_dsm::client::PoolHandle;
use daos_dsr::client::places_of;

use super::*;

const COUNT: u64 = 40;

async fn objects(pool: &PoolHandle<SimEnv>, container: &str) -> Container<SimEnv> {
    Container::new(&pool.container_open(name(container), OpenOptions::WRITE).await.expect("opened"))
}

fn id(span: u8) -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 1)).in_span(span)
}

async fn fill(objects: &Container<SimEnv>, span: u8) {
    let kv = Kv::open(objects, id(span)).expect("a KV");
    for key in 0..COUNT {
        kv.put(EPOCH_NOW, &key.to_le_bytes(), &[span, key as u8]).await.expect("written");
    }
}

/// Compares what was written. Returns the engines that it lies on.
async fn compare(objects: &Container<SimEnv>, span: u8) -> Vec<u32> {
    let kv = Kv::open(objects, id(span)).expect("a KV");
    for key in 0..COUNT {
        let found = kv.get(EPOCH_NOW, &key.to_le_bytes()).await.expect("an answer").value();
        assert_eq!(found, Some(vec![span, key as u8]));
    }
    places_of(objects, id(span))
        .expect("places")
        .iter()
        .step_by(CORES as usize)
        .map(|place| place.rank)
        .collect()
}

#[test]
fn old_objects_stay_and_clients_with_the_old_map_find_new_ones() {
    let system = System::new(0, 4);
    system.do_task(|_, service| make_on(service, vec![0, 1]));
    system.do_task(async |_, service| {
        let connect =
            async || service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        let (reader, writer) = (objects(&connect().await, "box").await, connect().await);
        fill(&reader, 0).await;
        for _ in 0..2 {
            let pool = service.pool_extend(name("tank"), Vec::new()).await.expect("grown");
            assert_eq!((pool.targets, pool.bytes), (4 * CORES, 512 << 20));
        }
        let pool = connect().await;
        fill(&objects(&pool, "box").await, 3).await;
        assert_eq!(compare(&reader, 3).await, [2, 3]);
        assert_eq!(compare(&reader, 0).await, [0, 1]);

        pool.container_create("new".parse().ok(), ContainerProperties::default(), None)
            .await
            .expect("a container");
        let writer = objects(&writer, "new").await;
        assert!(places_of(&writer, id(0)).is_err(), "the old map does not say where that lies");
        fill(&writer, 0).await;
        assert_eq!(compare(&objects(&pool, "new").await, 0).await, [0, 1, 2, 3]);
    });
    system.engines[3].kill(Loss::Power);
    system.do_task(async |_, service| {
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
        compare(&objects(&pool, "box").await, 3).await
    });
}
