//! Arrays as memory, with the kernel's faults.

use std::{fs, os::unix::process::ExitStatusExt, process::ExitCode, thread};

use daos::{Array, At, Client, Container, Epoch, FabricChoice, ObjectType, OpenOptions};
use daos_map::{Access, Mapping};
use rustix::{mm::MlockAllFlags, process::Signal};

use crate::engine::{Engine, program};

const MIB: usize = 1 << 20;

/// An array of an affinity class with 3 MiB and a byte, and a snapshot of it.
async fn filled(client: &Client) -> (Container, Array, Vec<u8>, Epoch) {
    let pool = client.pool_connect("tank").await.expect("connected");
    let container = pool.container_open("box", OpenOptions::WRITE).await.expect("opened");
    let id = container.new_object_id(ObjectType::Array, Some("AFF_S1")).expect("an ID");
    let (array, bytes): (_, Vec<u8>) =
        (container.array(id).expect("an array"), (0..=3 * MIB).map(|at| (1 + at * at / 999) as u8).collect());
    array.write_at(At::Auto, 0, &bytes).await.expect("written");
    let epoch = container.sync().await.expect("committed");
    container.snapshot_create(Some(epoch)).await.expect("a snapshot");
    (container, array, bytes, epoch)
}

fn resident_bytes() -> usize {
    let pages = fs::read_to_string("/proc/self/statm").expect("read");
    pages.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") * 4096
}

pub fn updates() {
    let engine = Engine::start();
    engine.make("256MiB");
    let client = engine.client(FabricChoice::Local);
    client.block_on(async {
        let (container, array, mut bytes, snapshot) = filled(&client).await;
        let map = |bytes, epoch, access| Mapping::open(&container, array.id(), bytes, epoch, access);
        for (bytes, epoch) in
            [(7..7, snapshot), (0..u64::MAX, snapshot), (0..1 << 62, snapshot), (0..9, snapshot.next())]
        {
            assert_eq!(map(bytes, epoch, Access::Read).err().map(|error| error.status()), Some(22));
        }
        let (before, old, resident) =
            (map(0..1 << 40, snapshot, Access::Read).expect("a terabyte"), bytes.clone(), resident_bytes());
        assert_eq!((before[MIB], before[1 << 39]), (old[MIB], 0));
        assert!(resident_bytes() < resident + 64 * MIB);

        // Neither end is that of a page.
        let mut mapping = map(100..bytes.len() as u64, snapshot, Access::Update).expect("mapped");
        for round in 1..=2 {
            thread::scope(|scope| {
                for part in mapping[MIB..].chunks_mut(MIB / 2) {
                    scope
                        .spawn(move || part.iter_mut().rev().step_by(10_000).for_each(|byte| *byte ^= round));
                }
            });
            bytes[100 + MIB..]
                .chunks_mut(MIB / 2)
                .flat_map(|part| part.iter_mut().rev().step_by(10_000))
                .for_each(|byte| *byte ^= round);
            assert!(mapping[..] == bytes[100..]);
            // Pages that were only read do not cover what others write.
            array.write_at(At::Auto, 5000 * u64::from(round), b"other").await.expect("written");
            // The snapshot's epoch cannot be written. The changes are not forgotten by that.
            assert!(mapping.store(&array, snapshot).await.is_err());
            mapping.store(&array, At::Auto).await.expect("stored");
        }
        engine.daos(&["container", "create", "tank", "twin"]).ok();
        let pool = client.pool_connect("tank").await.expect("connected");
        let twin = pool.container_open("twin", OpenOptions::WRITE).await.expect("opened").array(array.id());
        let refused = mapping.store(&twin.expect("an array"), At::Auto).await.expect_err("another array");
        assert!(refused.to_string().contains("another container"), "{refused}");
        container.discard().await.expect("discarded");
        for at in [5000, 10_000] {
            array.write_at(At::Auto, at, b"other").await.expect("written");
        }
        mapping.store(&array, At::Auto).await.expect("stored again");
        let epoch = container.sync().await.expect("committed");
        [5000, 10_000].into_iter().for_each(|at| bytes[at..at + 5].copy_from_slice(b"other"));
        assert!(array.read_at(epoch, 0, bytes.len()).await.expect("read") == bytes);
        assert_eq!(array.size(epoch).await, Ok(bytes.len() as u64));
        before.load(0..old.len());
        fs::write(engine.scratch().join("mapped"), &before[..old.len()]).expect("the kernel reads it");
        assert!(fs::read(engine.scratch().join("mapped")).expect("read") == old, "a snapshot stays");

        // So handles go that were idle since a restart of the engine.
        let idle = map(0..1 << 20, snapshot, Access::Read).expect("mapped");
        assert!(client.pool_evict("tank", None).await.expect("evicted") > 0);
        assert!(idle[..] == old[..MIB]);
    });
}

/// Touches a page when its container is gone.
pub fn mapper() -> ExitCode {
    let client = Client::connect(std::env::args().nth(1).expect("the engine's folder")).expect("a client");
    client.block_on(async {
        let (container, array, bytes, snapshot) = filled(&client).await;
        if rustix::process::geteuid().is_root() {
            // The kernel filled the whole mapping with zeros then.
            rustix::mm::mlockall(MlockAllFlags::FUTURE).expect("root has no limit");
        }
        let mapping =
            Mapping::open(&container, array.id(), 0..3 << 20, snapshot, Access::Read).expect("mapped");
        assert_eq!(mapping[9], bytes[9]);
        let pool = client.pool_connect("tank").await.expect("connected");
        pool.container_destroy("box", true).await.expect("destroyed");
        ExitCode::from(mapping[2 * MIB])
    })
}

pub fn lost_snapshot() {
    let engine = Engine::start();
    engine.make("256MiB");
    let ended = program("mapper").arg(engine.dir()).current_dir(engine.scratch()).output().expect("it ends");
    assert_eq!(ended.status.signal(), Some(Signal::BUS.as_raw()), "{ended:?}");
    assert!(String::from_utf8_lossy(&ended.stderr).contains("cannot be read"), "{ended:?}");
}
