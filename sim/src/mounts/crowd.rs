//! Very many mounts read one folder, and one more changes a file in it.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsp::{FsError, mount::Mount};
use daos_xstream::{Clock, Env};
use daos_xstream_sim::{SimEnv, Stopped};

use super::system::{System, attributes, mount};

const OLD: &[u8] = b"old";
const NEW: &[u8] = b"new";
const READ_EVERY: Duration = Duration::from_millis(500);
const STEP_MAX: Duration = Duration::from_secs(60);

/// What the readers and the writer know of each other.
#[derive(Default)]
struct Board {
    reading: Cell<usize>,
    is_changed: Cell<bool>,
    ended: Cell<usize>,
}

/// How long the change waits for so many readers. Panics if one of them reads the old bytes after it.
pub fn wait_of_a_change(readers: usize) -> Result<Duration, Stopped> {
    let (system, board) = (System::new(1, &[2], 0), Rc::new(Board::default()));
    system.format(1 << 30, async |files| {
        let file = files.mkdir("/set", attributes()).await?.create(b"file", attributes()).await?;
        file.write_at(0, OLD).await?;
        file.close().await
    })?;
    for _ in 0..readers {
        let (door, board) = (system.door(), board.clone());
        system.sim.add_node(1).start(move |env| {
            let (door, board) = (door.clone(), board.clone());
            async move {
                read(&env, &mount(door.open(&env).await.expect("mounted"), false), &board)
                    .await
                    .expect("read")
            }
        });
    }
    system.sim.run_until(STEP_MAX, || board.reading.get() == readers)?;
    let door = system.door();
    let wait = system.sim.block_on(&system.sim.add_node(1), async move |env| {
        change(&env, &mount(door.open(&env).await.expect("mounted"), false)).await.expect("changed")
    })?;
    board.is_changed.set(true);
    system.sim.run_until(STEP_MAX, || board.ended.get() == readers)?;
    Ok(wait)
}

async fn read(env: &SimEnv, mount: &Mount<SimEnv>, board: &Board) -> Result<(), FsError> {
    let (folder, _) = mount.lookup(&mount.root(), b"set").await?.0.expect("it stays");
    let (found, until) = mount.lookup(&folder, b"file").await?;
    let (file, _) = found.expect("it stays");
    assert!(until > env.clock().now(), "each reader gets a lease");
    board.reading.update(|reading| reading + 1);
    loop {
        let is_changed = board.is_changed.get();
        mount.open(&file).await?;
        let bytes = mount.read(&file, 0, 100).await?;
        mount.close(&file).await?;
        if is_changed {
            assert_eq!(bytes, NEW);
            board.ended.update(|ended| ended + 1);
            return Ok(());
        }
        env.clock().sleep_until(env.clock().now() + READ_EVERY).await;
    }
}

async fn change(env: &SimEnv, mount: &Mount<SimEnv>) -> Result<Duration, FsError> {
    let (folder, _) = mount.lookup(&mount.root(), b"set").await?.0.expect("it stays");
    let (file, _) = mount.lookup(&folder, b"file").await?.0.expect("it stays");
    let begun = env.clock().now();
    mount.open(&file).await?;
    mount.write(&file, 0, NEW).await?;
    mount.close(&file).await?;
    Ok(env.clock().now().since(begun))
}
