//! A handle gives its rights to anyone who knows it. So no answer has the handle of another.

use std::collections::VecDeque;

use daos_dsm::{
    alias::alias_of,
    client::OpenOptions,
    rpc::{
        control::ContainerProperties,
        object::{EnumerateKind, UpdateRecord, flags},
    },
};
use daos_dsm_target::own_object;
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

#[test]
fn the_alias_of_a_handle_never_changes() {
    let handle = "01234567-89ab-4def-8123-456789abcdef".parse().expect("a UUID");
    assert_eq!(alias_of(handle).to_string(), "01234635-2fa4-87d0-8cc8-93109558a2f2");
}

/// A stored lock names its holder by the handle or by its alias.
#[test]
fn a_handle_and_its_alias_close_together() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), |client| async move {
        client.make().await;
        let (writer, reader) = (client.open(OpenOptions::WRITE).await, client.open(OpenOptions::READ).await);
        let names = vec![writer.handle(), writer.public_name()];
        assert_ne!(names[0], names[1]);
        assert!(reader.closed(names.clone()).await.expect("an answer").is_empty());
        writer.close().await.expect("closed");
        assert_eq!(reader.closed(names.clone()).await.expect("an answer"), names);
    });
}
