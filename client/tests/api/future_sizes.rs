//! The futures of frequent calls stay small. They are moved by copying, so each call pays for the size of its rarest path.

use super::common::{Cluster, open};
use daos::{At, ObjectType};

#[test]
fn the_futures_of_a_get_and_a_put_are_small() {
    let cluster = Cluster::new(1);
    cluster.make();
    let sizes = cluster.run(|client| async move {
        let container = open(&client, "box").await;
        let kv = container.kv(container.new_object_id(ObjectType::KeyValue, None).unwrap()).unwrap();
        [size_of_val(&kv.get(At::Auto, b"key")), size_of_val(&kv.put(At::Auto, b"key", b"value"))]
    });
    assert!(sizes.iter().all(|bytes| *bytes < 4 << 10), "they have {sizes:?} bytes");
}

#[test]
fn a_request_to_the_services_allocates_little() {
    let cluster = Cluster::new(1);
    cluster.make();
    let requests = 200;
    let ask = move |client: daos::Client<_>| async move {
        for _ in 0..requests {
            client.pool_list().await.unwrap();
        }
    };
    let bytes = allocation_counter::measure(|| cluster.run(ask)).bytes_total / requests;
    assert!(bytes < 48 << 10, "client and engine allocate {bytes} bytes for each request");
}
