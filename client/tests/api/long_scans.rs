//! Listings and queries that take longer than an attempt, because so much was removed.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos::{Anchor, At, ContainerProperties, Epoch, ObjectType};
use daos_dsr::client::{ObjectAddress, TargetObjects};
use daos_xstream::{Class, Clock, Env, Spawn, timeout};
use daos_xstream_sim::{Config, SimEnv};

use crate::{common::Cluster, history::pool_with, restoring::pause};

const ATTEMPT: Duration = Duration::from_secs(10);

/// Does `work` while each slice of a scan on this core waits a second for its turn.
async fn slowly<T>(core: &SimEnv, work: impl Future<Output = T>) -> T {
    let is_over = Rc::new(Cell::new(false));
    for _ in 0..1000 {
        let (env, is_over) = (core.clone(), is_over.clone());
        core.scheduler().spawn(Class::Foreground, "load", async move {
            while !is_over.get() {
                env.scheduler().yield_now().await;
            }
        });
    }
    let outcome = work.await;
    is_over.set(true);
    outcome
}

/// Each attempt began at the first removed key again.
#[test]
fn a_scan_goes_on_in_the_next_attempt_unless_its_object_was_written() {
    let cluster = Cluster::with(1, Config { poll_ns: (1_000_000, 1_000_001), ..Config::default() });
    let cores = [0, 1].map(|core| cluster.engine.env(core));
    cluster.run(|client| async move {
        let (_, container) = pool_with(&client, ContainerProperties::default()).await;
        let object = container.new_object_id(ObjectType::KeyValue, Some("S1")).unwrap();
        let (kv, ordinal) = (container.kv(object).unwrap(), container.places_of(object).unwrap()[0].target);
        for keys in Vec::from_iter((0..32_000u32).map(u32::to_le_bytes)).chunks(200) {
            kv.put_all(At::Auto, &Vec::from_iter(keys.iter().map(|key| (&key[..], &key[..])))).await.unwrap();
        }
        let first = kv.list(At::Auto, &Anchor::default(), 1).await.unwrap().items.remove(0);
        pause(&container, 1).await;
        kv.punch(At::Auto).await.unwrap();
        pause(&container, 1).await;

        let (core, clock) = (&cores[ordinal as usize], client.env().clock());
        let (list, begun) = (|| container.list_objects(At::Auto, None).rest(), clock.now());
        assert_eq!(slowly(core, list()).await.unwrap(), []);
        let at = ObjectAddress { ordinal, map_version: 0, object };
        assert!(!slowly(core, container.objects().query(at, Epoch::MAX)).await.unwrap().exists);
        assert!(clock.now().since(begun) > 3 * ATTEMPT, "one attempt was enough");

        let give_up = async {
            timeout(clock, clock.now() + ATTEMPT, list()).await.unwrap_err();
            pause(&container, 10).await;
        };
        slowly(core, give_up).await;
        kv.put(At::Auto, &first, b"again").await.unwrap();
        pause(&container, 1).await;
        assert_eq!(list().await.unwrap(), [object]);
    });
}
