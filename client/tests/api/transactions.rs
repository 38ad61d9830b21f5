//! Optimistic transactions, and the arrays of records that they write. The simulator has them beside faults.

use daos::{
    Anchor, At, Container, ContainerProperties, DaosError, Edit, ObjectId, ObjectType, TransactionState,
    Wanted,
    class::{SX, object_id},
};
use daos_xstream::rpc::Status;
use daos_xstream_sim::SimEnv;

use super::common::{Cluster, open};

const MIB: u64 = 1 << 20;

fn id(object_type: ObjectType, number: u64) -> ObjectId {
    object_id(object_type, SX, (0, 0, number))
}

/// Runs `work` in a new timed container.
fn in_container<F: Future<Output = Result<(), DaosError>> + 'static>(
    properties: ContainerProperties,
    work: impl FnOnce(Container<SimEnv>) -> F + 'static,
) {
    let cluster = Cluster::new(1);
    cluster.make();
    cluster.run(|client| async move {
        let pool = client.pool_connect("tank").await.unwrap();
        pool.container_create(Some("now"), properties, None).await.unwrap();
        work(open(&client, "now").await).await.unwrap();
    });
}

#[test]
fn what_was_read_decides_about_the_commit() {
    in_container(ContainerProperties::default(), async |container| {
        let (kv, array) =
            (container.kv(id(ObjectType::KeyValue, 1))?, container.array(id(ObjectType::Array, 1))?);
        // The key that was read, that of the other writer, and whether that is a conflict. The value is the same each time.
        for (read, written, conflicts) in
            [(Some(b"a"), b"a", true), (Some(b"a"), b"b", false), (None, b"b", true)]
        {
            kv.put(At::Auto, written, b"same").await?;
            array.punch(At::Auto).await?;
            let transaction = container.begin()?;
            match read {
                Some(key) => drop(transaction.get(&kv, key).await?),
                None => drop(transaction.list(&kv, &Anchor::default(), 10).await?),
            }
            transaction.write_at(&array, MIB - 1, b"xy").await?;
            assert_eq!(transaction.read_at(&array, MIB - 1, 2).await?, [0, 0]);
            kv.put(At::Auto, written, b"same").await?;
            assert_eq!(transaction.commit().await.is_err_and(|error| error.is_conflict()), conflicts);
            assert_eq!(array.read_at(At::Auto, MIB - 1, 2).await?, if conflicts { [0, 0] } else { *b"xy" });
        }
        // A later read tells as well, and so does all that follows.
        let transaction = container.begin()?;
        transaction.get(&kv, b"a").await?;
        kv.punch(At::Auto).await?;
        assert!(transaction.get(&kv, b"b").await.unwrap_err().is_conflict());
        assert!(transaction.put(&kv, b"b", b"late").unwrap_err().is_conflict());
        assert_eq!(transaction.state(), TransactionState::Conflicted);
        Ok(())
    });
}

#[test]
fn a_transaction_that_has_lost_a_change_commits_none() {
    in_container(ContainerProperties::default(), async |container| {
        let kv = container.kv(id(ObjectType::KeyValue, 1))?;
        let foreign = open(container.client(), "box").await;
        assert!(foreign.begin().is_err());
        let dynamic = container.kv(container.new_object_id(ObjectType::KeyValue, Some("DYN_SX"))?)?;
        let (foreign, large) = (foreign.kv(kv.id())?, vec![7; 2 << 20]);
        for (store, value) in [(&kv, &large[..]), (&dynamic, b"1"), (&foreign, b"1")] {
            let transaction = container.begin()?;
            transaction.put(&kv, b"first", b"1")?;
            assert!(transaction.put(store, b"second", value).is_err());
            assert!(transaction.commit().await.is_err_and(|error| !error.is_conflict()));
        }
        assert_eq!(kv.get(At::Auto, b"first").await?.value(), None);
        // One update may be as large as any.
        let insert = async |transaction: &daos::Transaction<SimEnv>| {
            transaction.get(&kv, b"large").await?;
            transaction.put(&kv, b"large", &large)
        };
        container.transact(insert).await?;
        assert!(kv.get(At::Auto, b"large").await?.value() == Some(large));
        Ok(())
    });
}

#[test]
fn a_removal_does_not_free_the_rest_from_the_quota() {
    in_container(
        ContainerProperties { quota: 2 * MIB, ..ContainerProperties::default() },
        async |container| {
            let (kv, array) =
                (container.kv(id(ObjectType::KeyValue, 1))?, container.array(id(ObjectType::Array, 1))?);
            for round in 0..40 {
                let write = async |transaction: &daos::Transaction<SimEnv>| {
                    transaction.remove(&kv, b"nothing")?;
                    transaction.write_at(&array, round * MIB, &[1; 256 << 10]).await
                };
                if let Err(error) = container.transact(write).await {
                    assert_eq!((round > 2, error.status()), (true, Status::NO_SPACE.0), "{error}");
                    return Ok(());
                }
            }
            panic!("five times the quota was stored");
        },
    );
}

/// Random edits of two arrays, beside a model.
#[test]
fn records_are_where_they_were_written() {
    in_container(ContainerProperties::default(), async |container| {
        let (document, dice) =
            (container.document(id(ObjectType::Document, 1))?, daos_xstream::SplitMix64::new(5));
        for (akey, size, base) in [(&b"near"[..], 3u64, 0), (b"far", 5000, 1 << 40)] {
            let mut model = [0u8; 60];
            for round in 1..=60 {
                let (first, kind) = (dice.below(50), dice.below(10));
                let (count, data) = (1 + dice.below(10), vec![round; 10 * size as usize]);
                let (within, first) = (first as usize..(first + count) as usize, base + first);
                let (edit, changed, value) = match kind {
                    0 if round > 10 => (Edit::Remove { akey }, 0..model.len(), 0),
                    1..4 => (Edit::RemoveRecords { akey, first, count }, within, 0),
                    _ => (
                        Edit::Write {
                            akey,
                            record_bytes: size,
                            first,
                            data: &data[..(count * size) as usize],
                        },
                        within,
                        round,
                    ),
                };
                container
                    .transact(async |transaction| transaction.edit(&document, b"d", &[edit]).await)
                    .await?;
                model[changed].fill(value);
                let wanted = [
                    Wanted::Value(akey),
                    Wanted::Records { akey, record_bytes: size, first: base, count: 60 },
                ];
                let found = document.read(At::Auto, b"d", &wanted).await?;
                assert!(found[0].data.is_empty());
                assert!(
                    found[1]
                        .bytes
                        .chunks(size as usize)
                        .zip(model)
                        .all(|(record, byte)| record.iter().all(|b| *b == byte))
                );
                let map = document.record_map(At::Auto, b"d", akey).await?;
                let listed = map.into_iter().flat_map(|map| map.runs).flat_map(|(records, _)| records);
                assert!(
                    listed.eq((0..60).filter(|index| model[*index as usize] != 0).map(|index| base + index))
                );
            }
        }
        let write = |record_bytes| [Edit::Write { akey: b"sized", record_bytes, first: 0, data: &[1; 8] }];
        for (record_bytes, is_taken) in [(3, false), (0, false), (4, true), (8, false), (4, true)] {
            let edits = write(record_bytes);
            let done =
                container.transact(async |transaction| transaction.edit(&document, b"d", &edits).await).await;
            assert_eq!(done.is_ok(), is_taken, "{record_bytes}: {done:?}");
        }
        Ok(())
    });
}

/// The size of records was read without a watch. The second maker of an array changed the meaning of the first one's records.
#[test]
fn writers_of_an_array_conflict_only_about_the_size_of_its_records() {
    in_container(ContainerProperties::default(), async |container| {
        let document = container.document(id(ObjectType::Document, 1))?;
        let write = |record_bytes| Edit::Write { akey: b"a", record_bytes, first: 0, data: &[1; 8] };
        let (cut, remove) =
            (Edit::RemoveRecords { akey: b"a", first: 0, count: 1 }, Edit::Remove { akey: b"a" });
        for (slow, fast, conflicts) in [
            (write(4), write(8), true),
            (write(8), write(8), false),
            (write(8), remove, true),
            (cut, write(2), true),
        ] {
            let transaction = container.begin()?;
            transaction.edit(&document, b"d", &[slow, Edit::Set { akey: b"b", value: b"1" }]).await?;
            container.transact(async |other| other.edit(&document, b"d", &[fast]).await).await?;
            assert_eq!(
                transaction.commit().await.is_err_and(|error| error.is_conflict()),
                conflicts,
                "{slow:?}"
            );
        }
        Ok(())
    });
}

/// A decided transaction is made again after a crash. That must not depend on which kind of akey the store still remembers.
#[test]
fn an_akey_has_one_kind_within_a_transaction() {
    in_container(ContainerProperties::default(), async |container| {
        let document = container.document(id(ObjectType::Document, 1))?;
        let write = Edit::Write { akey: b"a", record_bytes: 1, first: 0, data: b"1" };
        let transaction = container.begin()?;
        transaction.edit(&document, b"d", &[write]).await?;
        transaction.remove_dkey(&document, b"d")?;
        transaction.edit(&document, b"d", &[Edit::Set { akey: b"a", value: b"1" }]).await?;
        assert_eq!(transaction.commit().await.unwrap_err().status(), Status::INVALID.0);
        let replace = [Edit::Remove { akey: b"a" }, write];
        container.transact(async |transaction| transaction.edit(&document, b"d", &replace).await).await
    });
}

/// A commit left out a change that was under way, and a reader of long keys pushed its own watches out.
#[test]
fn what_cannot_end_well_is_refused() {
    in_container(ContainerProperties::default(), async |container| {
        let (kv, document) =
            (container.kv(id(ObjectType::KeyValue, 1))?, container.document(id(ObjectType::Document, 1))?);
        let (transaction, edits) =
            (container.begin()?, [Edit::Write { akey: b"a", record_bytes: 1, first: 0, data: b"1" }]);
        let raced = daos_xstream::race(transaction.edit(&document, b"d", &edits), transaction.commit()).await;
        assert!(matches!(raced, daos_xstream::Either::Second(Err(_))));
        assert_eq!(transaction.state(), TransactionState::Failed);
        let transaction = container.begin()?;
        for number in 0..=u8::MAX {
            if let Err(error) = transaction.get(&kv, &[number; 3500]).await {
                assert_eq!(error.status(), Status::TOO_LARGE.0, "{error}");
                return Ok(());
            }
        }
        panic!("the keys have no limit");
    });
}
