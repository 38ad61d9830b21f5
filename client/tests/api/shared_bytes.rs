//! Values, arrays and files with `Bytes`: the same data as with slices, and no copy of it in the client.

use std::pin::pin;

use super::common::{Cluster, open};
use daos::{At, Bytes, ContainerProperties, FormatOptions, IoBuffer, ObjectType, fs::Attributes};

const MIB: usize = 1 << 20;
/// Within a message, by bulk transfer, and over several cells.
const LENGTHS: [usize; 5] = [0, 1, 5000, MIB, 3 * MIB + 17];

/// Not aligned, as parts of a network packet are.
fn data(length: usize) -> Bytes {
    Bytes::from_iter((0..=length).map(|place| (place % 251 + length) as u8)).slice(1..)
}

fn cluster() -> Cluster {
    let cluster = Cluster::new(1);
    cluster.make();
    cluster.run(|client| async move {
        let pool = client.pool_connect("tank").await.unwrap();
        let timed = ContainerProperties::default();
        pool.container_create_posix_with(Some("now"), timed, FormatOptions::default()).await.unwrap();
    });
    cluster
}

/// Runs a call, and counts the bytes that it allocates itself. The engine's tasks run between its polls, and do not count.
async fn allocated_by<T>(call: impl Future<Output = T>) -> (T, usize) {
    let (mut call, mut bytes) = (pin!(call), 0);
    let result = std::future::poll_fn(|context| {
        let mut polled = std::task::Poll::Pending;
        bytes += allocation_counter::measure(|| polled = call.as_mut().poll(context)).bytes_total as usize;
        polled
    })
    .await;
    (result, bytes)
}

#[test]
fn bytes_and_slices_read_what_the_other_has_written() {
    cluster().run(|client| async move {
        for name in ["tree", "now"] {
            let container = open(&client, name).await;
            let fs = container.mount().await.unwrap();
            for length in LENGTHS {
                let file = fs.create(format!("/{length}"), Attributes::new(0o600, 0, 0)).await.unwrap();
                file.write_bytes(0, data(length)).await.unwrap();
                assert_eq!(file.read_bytes(0, length + 100).await.unwrap(), data(length));
                file.close().await.unwrap();
                assert_eq!(fs.read_file(format!("/{length}")).await.unwrap(), data(length));
            }
        }
        let container = open(&client, "now").await;
        for (class, length) in
            ["SX", "DYN_SX"].into_iter().flat_map(|class| LENGTHS.map(|length| (class, length)))
        {
            let array =
                container.array(container.new_object_id(ObjectType::Array, Some(class)).unwrap()).unwrap();
            array.write_bytes(At::Auto, 3, data(length)).await.unwrap();
            assert_eq!(array.read_at(At::Auto, 3, length).await.unwrap(), data(length));
            let with_holes = [&[0; 3][..], &data(length), &[0; 20_000]].concat();
            assert_eq!(array.read_bytes(At::Auto, 0, with_holes.len()).await.unwrap(), with_holes);

            let length = if class == "SX" { length } else { length.min(1000) };
            let kv =
                container.kv(container.new_object_id(ObjectType::KeyValue, Some(class)).unwrap()).unwrap();
            assert_eq!(kv.get_bytes(At::Auto, b"key").await.unwrap(), None);
            kv.put_bytes(At::Auto, b"key", data(length)).await.unwrap();
            assert_eq!(kv.get(At::Auto, b"key").await.unwrap().value().unwrap(), data(length));
            assert_eq!(kv.get_bytes(At::Auto, b"key").await.unwrap(), Some(data(length)));
            kv.remove(At::Auto, &[b"key"]).await.unwrap();
            assert_eq!(kv.get_bytes(At::Auto, b"key").await.unwrap(), None);
        }
    });
}

#[test]
fn large_bytes_are_not_copied() {
    cluster().run(|client| async move {
        let container = open(&client, "now").await;
        let kv = container.kv(container.new_object_id(ObjectType::KeyValue, None).unwrap()).unwrap();
        let array = container.array(container.new_object_id(ObjectType::Array, Some("SX")).unwrap()).unwrap();
        let fs = container.mount().await.unwrap();
        let file = fs.create("/file", Attributes::new(0o600, 0, 0)).await.unwrap();
        // A thread keeps 16 MiB of dropped buffers, so a copy of 20 MiB has to allocate 4.
        let (large, value) = (data(20 * MIB), data(MIB));

        let (_, allocated) =
            allocated_by(async { array.write_bytes(At::Auto, 0, large.clone()).await.unwrap() }).await;
        assert!(allocated < 3 * MIB, "a write of an array allocates {allocated} bytes");
        let (_, allocated) = allocated_by(async { file.write_bytes(0, large.clone()).await.unwrap() }).await;
        assert!(allocated < 3 * MIB, "a write of a file allocates {allocated} bytes");
        let (_, allocated) =
            allocated_by(async { kv.put_bytes(At::Auto, b"key", value.clone()).await.unwrap() }).await;
        assert!(allocated < MIB / 2, "a put allocates {allocated} bytes");

        let (got, allocated) = allocated_by(kv.get_bytes(At::Auto, b"key")).await;
        assert!(allocated < MIB * 3 / 2, "a get allocates {allocated} bytes");
        assert_eq!(got.unwrap(), Some(value));
        let (read, allocated) = allocated_by(array.read_bytes(At::Auto, 0, MIB)).await;
        assert!(allocated < MIB * 3 / 2, "a read allocates {allocated} bytes");
        let read = read.unwrap();
        assert!(read == large[..MIB] && read.as_ptr().addr() % 4096 == 0);
    });
}

#[test]
fn a_buffer_of_many_cells_is_exposed_once_and_comes_back() {
    let cluster = cluster();
    let exposed = cluster.run_on_node(|client, node| async move {
        let fs = open(&client, "now").await.mount().await.unwrap();
        let file = fs.create("/file", Attributes::new(0o600, 0, 0)).await.unwrap();
        let buffer = IoBuffer::copy_of(&data(16 * MIB));
        let (memory, before) = (buffer.memory_serial(), node.bytes_exposed());
        let ((mut buffer, written), allocated) = allocated_by(file.write(0, buffer)).await;
        written.unwrap();
        assert!(buffer.memory_serial() == memory && allocated < MIB, "a write allocates {allocated} bytes");
        let exposed = node.bytes_exposed() - before;

        buffer.as_mut_slice().fill(0);
        let ((buffer, read), allocated) = allocated_by(file.read(0, buffer)).await;
        assert!(buffer.memory_serial() == memory && allocated < MIB, "a read allocates {allocated} bytes");
        assert!(read.unwrap() == 16 * MIB && buffer.as_slice() == data(16 * MIB));
        exposed as usize
    });
    // The first block goes with the entry.
    assert!((16 * MIB - (64 << 10)..=16 * MIB).contains(&exposed), "{exposed}");
}

#[test]
fn a_file_on_one_target_takes_calls_beyond_the_limit_of_a_request() {
    cluster().run(|client| async move {
        let pool = client.pool_connect("tank").await.unwrap();
        let options = FormatOptions { file_class: daos::class::S1, ..FormatOptions::default() };
        pool.container_create_posix_with(Some("narrow"), ContainerProperties::default(), options)
            .await
            .unwrap();
        let fs = open(&client, "narrow").await.mount().await.unwrap();
        let (file, data) =
            (fs.create("/file", Attributes::new(0o600, 0, 0)).await.unwrap(), data(18 * MIB + 5));
        file.write_bytes(3, data.clone()).await.unwrap();
        assert!(file.read_bytes(3, 20 * MIB).await.unwrap() == data);
    });
}
