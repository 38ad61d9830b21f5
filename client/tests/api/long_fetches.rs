//! A read that takes several requests has the values of one moment.
//!
//! The story: a large `daos_obj_fetch` was split, and an update came between its parts.

use std::{cell::Cell, time::Duration};

use daos::{At, ContainerProperties, ObjectType, Wanted};
use daos_xstream::{Clock, Env, both};

use super::common::{Cluster, open};

#[test]
fn a_fetch_of_many_keys_mixes_no_updates() {
    let cluster = Cluster::new(1);
    cluster.make();
    cluster.run(|client| async move {
        let pool = client.pool_connect("tank").await.unwrap();
        pool.container_create(Some("now"), ContainerProperties::default(), None).await.unwrap();
        let container = open(&client, "now").await;
        let document =
            container.document(container.new_object_id(ObjectType::Document, None).unwrap()).unwrap();
        let keys = Vec::from_iter((0..600).map(|number| format!("key {number}").into_bytes()));
        let (wanted, is_done) = (Vec::from_iter(keys.iter().map(|key| Wanted::Value(key))), Cell::new(false));
        let (clock, first, last) = (client.env().clock(), &keys[0][..], &keys[599][..]);
        let write = async {
            for count in (0_u64..).map(u64::to_le_bytes).take_while(|_| !is_done.get()) {
                document.update(At::Auto, b"d", &[(first, &count), (last, &count)]).await.unwrap();
            }
        };
        let read = async {
            for _ in 0..5 {
                clock.sleep_until(clock.now() + Duration::from_millis(1)).await;
                let found = document.read(At::Auto, b"d", &wanted).await.unwrap();
                assert!(found[0].bytes.len() == 8 && found[0].bytes == found[599].bytes);
            }
            is_done.set(true);
        };
        both(write, read).await;
    });
}
