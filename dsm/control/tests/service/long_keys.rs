//! A key of more than half a message was stored, and no listing got past it. Transactions store keys that are longer than a message.

use std::collections::{BTreeSet, VecDeque};

use daos_dsm::{
    client::{OpenOptions, Parts},
    rpc::{
        control::ContainerProperties,
        object::{EnumerateKind, ReadRecord, UpdateRecord},
    },
};
use daos_types::{Among, Epoch, KEY_BYTES_MAX, Reach, Start};

use crate::{
    common::{Cluster, at, document, kv, label, name},
    objects::keys,
};

#[test]
fn every_key_that_is_accepted_is_listed_and_compared() {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), |client| async move {
        client.make().await;
        let pool = client.connect().await;
        pool.container_create(Some(label("timed")), ContainerProperties::default(), None)
            .await
            .expect("made");
        let io = pool.container_open(name("timed"), OpenOptions::WRITE).await.expect("opened").objects();
        let all = [1, 5000, 8200, 16_200, 16_400, KEY_BYTES_MAX]
            .map(|length| Vec::from_iter((0..length).map(|place| (place % 251) as u8)));
        let (longest, mut stored) = (&all[5][..], BTreeSet::new());
        for key in &all {
            for (object, dkey, akey) in
                [(kv(1), &[][..], &key[..]), (document(2), key, b"a"), (document(3), longest, key)]
            {
                let mut parts = Parts::default();
                parts.update(at(0, object), dkey, &[UpdateRecord::Value { key: akey, value: &[7; 12_000] }]);
                io.transact(at(0, object), parts).await.expect("stored");
                let records = [ReadRecord::Value { key: akey, room: 0 }];
                let found = io.fetch(at(0, object), Epoch::MAX, dkey, &records).await.expect("read");
                assert_eq!(found.into_value().as_deref(), Some(&[7; 12_000][..]));
                stored.insert((object, [dkey, akey].concat()));
            }
        }
        for (object, kind, dkey) in [
            (kv(1), EnumerateKind::Keys, &[][..]),
            (document(2), EnumerateKind::Dkeys, &[]),
            (document(3), EnumerateKind::Akeys, longest),
        ] {
            let mut found = keys(&io, object, kind, dkey, 100).await;
            found.sort();
            assert!(found == all, "{kind:?}: {:?}", Vec::from_iter(found.iter().map(Vec::len)));
        }
        let (mut parts, large) = (Parts::default(), vec![8; 40_000]);
        parts.update(at(0, kv(1)), b"", &[UpdateRecord::Value { key: longest, value: &large }]);
        io.transact(at(0, kv(1)), parts).await.expect("stored");
        let found =
            io.fetch(at(0, kv(1)), Epoch::MAX, b"", &[ReadRecord::Value { key: longest, room: 0 }]).await;
        assert_eq!(found.expect("read").into_value().as_deref(), Some(&large[..]));
        let mut parts = VecDeque::from([(Start::default(), Reach::Container)]);
        while !parts.is_empty() {
            let asked = ([Epoch::ZERO, Epoch::MAX], Among::All, 16 << 10);
            for found in io.differences(at(0, kv(1)), asked, &mut parts).await.expect("compared") {
                assert!(stored.remove(&(found.object, [found.dkey, found.akey].concat())), "each comes once");
            }
        }
        assert_eq!(stored.len(), 0);
    });
}
