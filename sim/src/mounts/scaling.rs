//! How one stream, and the creates in one folder, gain from more targets of a limited speed.

use std::{cell::Cell, time::Duration};

use daos_dsp::{FsError, Kind, NewEntry};
use daos_dsr::class::SX;
use daos_types::ObjectClass;
use daos_xstream::{Clock, Env, join_all};
use daos_xstream_sim::{Node, SimEnv, Stopped};
use serde::Serialize;

use super::system::{Files, System, attributes, mount};

const STREAM_DRIVE_BYTES_PER_SECOND: u64 = 50 << 20;
const STREAM_BYTES_PER_TARGET: u64 = 48 << 20;
const TRANSFER_BYTES: usize = 128 << 10;
/// So slow that its processor limits a target, as on a machine with fast drives.
const CREATE_POLL: Duration = Duration::from_micros(1000);
/// So slow that the log limits a target. It is written in whole blocks, so the small groups of many targets waste more of it.
const CREATE_DRIVE_BYTES_PER_SECOND: u64 = 2 << 20;
const CALLERS: usize = 64;
/// Creates before the clock starts, by when the folder has spread, and after.
const CREATES: [u64; 2] = [7000, 4000];

/// Rates in simulated time.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Rates {
    /// Engines, with one target each.
    pub targets: usize,
    /// One process writes a file of the class `SX` through a mount with write-back, and syncs it.
    pub write_mib_per_second: f64,
    /// One process reads that file.
    pub read_mib_per_second: f64,
    /// The same write for a file that widens, as those of a new file system do. Its first 16 MiB lie on one target.
    pub widening_write_mib_per_second: f64,
    /// One process reads that file.
    pub widening_read_mib_per_second: f64,
    /// 64 callers create in one folder through the library, on targets with slow processors.
    pub creates_per_second: f64,
    /// The same on targets with slow drives.
    pub creates_per_second_on_slow_drives: f64,
    /// The same on slow processors, with 64 callers for each target.
    pub creates_per_second_by_more_callers: f64,
}

/// Measures a pool of so many targets.
pub fn measure(targets: usize) -> Result<Rates, Stopped> {
    let drive = |speed| move |engine: &Node| engine.disk().set_speed(speed);
    let stream_of = |class| {
        limited(targets, drive(STREAM_DRIVE_BYTES_PER_SECOND), async move |env, files| {
            stream(env, files, class, STREAM_BYTES_PER_TARGET * targets as u64).await
        })
    };
    let ([write, read], [widening_write, widening_read]) = (stream_of(Some(SX))?, stream_of(None)?);
    let slow_core = |engine: &Node| engine.slow_down(CREATE_POLL);
    let by = |callers| async move |env: &SimEnv, files| create(env, files, callers).await;
    let creates = limited(targets, slow_core, by(CALLERS))?;
    let logged = limited(targets, drive(CREATE_DRIVE_BYTES_PER_SECOND), by(CALLERS))?;
    let crowded = limited(targets, slow_core, by(CALLERS * targets))?;
    let mib = (STREAM_BYTES_PER_TARGET >> 20) as f64 * targets as f64;
    Ok(Rates {
        targets,
        write_mib_per_second: mib / write.as_secs_f64(),
        read_mib_per_second: mib / read.as_secs_f64(),
        widening_write_mib_per_second: mib / widening_write.as_secs_f64(),
        widening_read_mib_per_second: mib / widening_read.as_secs_f64(),
        creates_per_second: CREATES[1] as f64 / creates.as_secs_f64(),
        creates_per_second_on_slow_drives: CREATES[1] as f64 / logged.as_secs_f64(),
        creates_per_second_by_more_callers: CREATES[1] as f64 / crowded.as_secs_f64(),
    })
}

fn limited<R: 'static>(
    targets: usize,
    limit: impl Fn(&Node),
    work: impl AsyncFnOnce(&SimEnv, Files) -> Result<R, FsError> + 'static,
) -> Result<R, Stopped> {
    let system = System::new(1, &vec![1; targets], 0);
    system.format(targets as u64 * (16 << 30), async |_| Ok(()))?;
    system.engines.iter().for_each(limit);
    let door = system.door();
    system.sim.block_on(&system.sim.add_node(1), async move |env| {
        work(&env, door.open(&env).await.expect("mounted")).await.expect("nothing fails")
    })
}

/// The times to write a file, and to read it.
async fn stream(
    env: &SimEnv,
    files: Files,
    class: Option<ObjectClass>,
    bytes: u64,
) -> Result<[Duration; 2], FsError> {
    let (mount, data, clock) = (mount(files, true), vec![7; TRANSFER_BYTES], env.clock());
    let mut new = NewEntry::new(Kind::File, attributes());
    new.attributes.options.class = class;
    let (file, ..) = mount.create(&mount.root(), b"stream", new).await?;
    let begun = clock.now();
    for offset in (0..bytes).step_by(TRANSFER_BYTES) {
        mount.write(&file, offset, &data).await?;
    }
    mount.sync(&file, false).await?;
    let written = clock.now();
    for offset in (0..bytes).step_by(TRANSFER_BYTES) {
        assert!(mount.read(&file, offset, TRANSFER_BYTES).await? == data, "the stream differs at {offset}");
    }
    Ok([written.since(begun), clock.now().since(written)])
}

async fn create(env: &SimEnv, files: Files, callers: usize) -> Result<Duration, FsError> {
    let (folder, next, mut begun) =
        (files.mkdir("/many", attributes()).await?, Cell::new(0), env.clock().now());
    for count in CREATES {
        let end = next.get() + count;
        let call = async |_| {
            while next.get() < end {
                let name = format!("file.{}", next.replace(next.get() + 1));
                folder.create(name.as_bytes(), attributes()).await?.close().await?;
            }
            Ok::<_, FsError>(())
        };
        begun = env.clock().now();
        join_all((0..callers).map(call)).await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(env.clock().now().since(begun))
}
