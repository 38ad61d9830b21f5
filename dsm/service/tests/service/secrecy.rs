//! A handle gives its rights to anyone who knows it. So no answer has the handle of another.

use std::collections::VecDeque;

use daos_dsm::{
    client::OpenOptions,
    rpc::{
        control::ContainerProperties,
        object::{EnumerateKind, UpdateRecord, flags},
    },
};
use daos_dsm_service::own_object;
use daos_types::{Among, Epoch, ObjectType, Reach, Start};
use daos_xstream::rpc::Status;

use crate::{common::*, timed};

/// A target notes the calls of each writer under its handle. A reader could list those keys.
#[test]
fn the_targets_own_objects_are_not_listed() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), |client| async move {
        timed::make(&client, ContainerProperties::default()).await;
        let (_, io) = timed::open(&client).await;
        timed::put(&io, 0, "key", b"value").await.expect("written");
        let calls = at(0, own_object(ObjectType::KeyValue, 1));
        let listed = io.enumerate(calls, Epoch::MAX, EnumerateKind::Keys, (b"", b""), b"", 10, |_| {}).await;
        assert_eq!(timed::status(listed), Some(Status::INVALID));
    });
}

/// Differences left those keys out, but a page that ended among them named one as the place to go on.
#[test]
fn a_comparison_does_not_pause_at_a_handle() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), |client| async move {
        timed::make(&client, ContainerProperties::default()).await;
        let pool = client.connect().await;
        // More keys than one slice of a comparison passes.
        for _ in 0..100 {
            let writer = pool.container_open(name("now"), OpenOptions::WRITE).await.expect("opened");
            let records = [UpdateRecord::Value { key: b"key", value: b"value" }];
            writer
                .objects()
                .update(at(0, document(1)), Epoch::MAX, flags::LAST_WINS, b"d", &records)
                .await
                .expect("written");
        }
        let io = pool.container_open(name("now"), OpenOptions::READ).await.expect("opened").objects();
        let start = |object| Start { object: Some(object), ..Start::default() };
        let calls = start(own_object(ObjectType::KeyValue, 1));
        for (last, wanted) in [((calls, Reach::Object), 0), ((Start::default(), Reach::Container), 1)] {
            // These take all slices of a page but one.
            let mut parts = VecDeque::from(vec![(start(kv(9)), Reach::Object); 255]);
            parts.push_back(last);
            let mut found = 0;
            while !parts.is_empty() {
                let asked = ([Epoch::ZERO, Epoch::MAX], Among::All, 0);
                found += io.differences(at(0, kv(1)), asked, &mut parts).await.expect("compared").len();
                assert_eq!(parts.front().and_then(|(start, _)| start.dkey.as_ref()), None);
            }
            assert_eq!(found, wanted);
        }
    });
}
