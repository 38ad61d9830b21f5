//! The old server's steps.
//!
//! | Step | Calls | Ends when |
//! |---|---|---|
//! | probing | are served | the engines have answered |
//! | storing | are served without leases | all that was gathered is stored, and all leases are back |
//! | draining | are parked | no call is under way |
//! | frozen | wait in the kernel | the keeper says `Resume`, or kills the process |

use std::{os::fd::AsFd, rc::Rc, time::Duration};

use daos_program::output::Failure;
use daos_xstream::{Class, Clock, Env, Time, spawn_joined, timeout};

use super::{
    image::{Image, ParkedImage, VERSION},
    tables,
};
use crate::{
    calls::kernel::Kernel,
    process::{
        keeper::link::{Order, Report},
        orders::{Orders, RELEASE},
    },
    state::{parking::Parked, session::Session, tree::Tree},
};

const PROBING_MAX: Duration = Duration::from_secs(4);
/// Storing may take so long, as long as it makes progress within the shorter time.
const STORING_MAX: Duration = Duration::from_secs(60);
const STALL_MAX: Duration = Duration::from_secs(4);
const DRAINING_MAX: Duration = Duration::from_secs(3);
/// After so long with an invalidation under way, all parked requests are run. The kernel may hold its pages back for any of them.
const INVALIDATION_MAX: Duration = Duration::from_millis(250);
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// The time of the successor: a second more for each so many bytes of the image. The engines give up a silent client after 40 s.
const RESTORING_MIN: Duration = Duration::from_secs(5);
const RESTORING_MAX: Duration = Duration::from_secs(25);
const BYTES_PER_SECOND: usize = 16 << 20;

const ADVICE: &str = "dmg system check says what is wrong";

/// Carries out `Pause`. It returns only if the handover fails, and the mount goes on then.
pub fn give(kernel: &Rc<Kernel>, orders: &Orders, attempt: u64, versions: &[u32]) {
    let tree = &kernel.tree;
    let outcome = match versions.contains(&VERSION) {
        true => tree.client.block_on(pause(kernel)).and_then(|since| freeze(kernel, orders, attempt, since)),
        false => Err(format!(
            "the new program cannot read the state of release {RELEASE}; upgrade from one release to the next, and never back"
        )),
    };
    if let Err(reason) = outcome {
        let _ = orders.report(&Report::NotPaused { attempt, reason });
    }
    tree.resume_caching();
    kernel.relay.allow_readers(true);
    kernel.run(tree.parking.end());
}

/// Returns when nothing is under way, with the time since which requests are parked.
async fn pause(kernel: &Rc<Kernel>) -> Result<Time, String> {
    let tree = &kernel.tree;
    let probe =
        spawn_joined(tree.env.scheduler(), Class::Foreground, "probe the engines", probe(tree.clone()));
    let session = match timeout(tree.env.clock(), tree.now() + PROBING_MAX, probe).await {
        Ok(Ok(probed)) => probed?,
        _ => return Err(format!("no engine answers; {ADVICE}")),
    };
    store(tree, &session).await?;
    let since = tree.now();
    drain(kernel, &session).await?;
    Ok(since)
}

/// Returns a session whose handles are open.
async fn probe(tree: Rc<Tree>) -> Result<Rc<Session>, String> {
    tree.session().say_hello().await.map_err(|error| Failure::from(error).message)?;
    tree.reconnect().await.map_err(|_| "it was evicted, and cannot be opened again".to_owned())?;
    Ok(tree.session())
}

async fn store(tree: &Tree, session: &Session) -> Result<(), String> {
    let (fs, deadline) = (&session.top.fs, tree.now() + STORING_MAX);
    let (mut least, mut progress_at) = (u64::MAX, tree.now());
    fs.stop_caching();
    while let backlog @ 1.. = fs.backlog() {
        if backlog < least {
            (least, progress_at) = (backlog, tree.now());
        }
        if tree.now() >= deadline.min(progress_at + STALL_MAX) {
            return Err(format!(
                "it cannot store its changes and locks: an engine is away, or the pool is full; {ADVICE}"
            ));
        }
        tree.env.clock().sleep_until(tree.now() + LOOK_EVERY).await;
    }
    Ok(())
}

async fn drain(kernel: &Rc<Kernel>, session: &Session) -> Result<(), String> {
    let tree = &kernel.tree;
    let (deadline, mut unblocked_at) = (tree.now() + DRAINING_MAX, tree.now());
    tree.parking.begin();
    kernel.relay.allow_readers(false);
    while !is_still(kernel, session)? {
        if tree.now() >= deadline {
            return Err(format!(
                "a call has not ended within {} s; try again, and if it stays so, {ADVICE}",
                DRAINING_MAX.as_secs()
            ));
        }
        let is_stuck = tree.now() >= unblocked_at + INVALIDATION_MAX;
        if tree.invalidator.is_busy() {
            kernel.run(tree.parking.release(|parked| is_stuck || parked.holds_pages()));
        }
        if is_stuck || !tree.invalidator.is_busy() {
            unblocked_at = tree.now();
        }
        tree.env.clock().sleep_until(tree.now() + LOOK_EVERY).await;
    }
    Ok(())
}

fn is_still(kernel: &Kernel, session: &Session) -> Result<bool, String> {
    if kernel.has_ended() {
        return Err("the mount has ended".to_owned());
    }
    if session.is_lost() {
        return Err("it was evicted just now; try again".to_owned());
    }
    let is_busy = kernel.tree.invalidator.is_busy() || kernel.tree.unlocks.are_repeated.get();
    Ok(kernel.is_idle() && !is_busy && session.top.fs.is_still())
}

/// Sends the image, and does nothing until the keeper says `Resume`.
fn freeze(kernel: &Kernel, orders: &Orders, attempt: u64, since: Time) -> Result<(), String> {
    let (tree, failed) = (&kernel.tree, |error| format!("cannot write down the state of the mount: {error}"));
    assert!(kernel.is_idle(), "a call has begun since the drain");
    let image = image_of(tree);
    let (file, bytes) = image.write().map_err(failed)?;
    let patience = RESTORING_MAX.min(RESTORING_MIN + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64));
    let (paused_ms, patience_ms) = (tree.now().since(since).as_millis() as u64, patience.as_millis() as u64);
    let descriptors = [kernel.relay.device.as_fd(), file.as_fd(), tree.ledger.originals.as_fd()];
    orders.report_with(&Report::Image { attempt, paused_ms, patience_ms }, &descriptors).map_err(failed)?;
    drop((image, file));
    while !matches!(orders.wait().0, Order::Resume) {}
    super::claim(tree, async || {});
    Ok(())
}

fn image_of(tree: &Tree) -> Image {
    let (views, tables, later) = tables::image_of(tree);
    let image_of = |Parked { request, is_interrupted, had_no_locks }: &Parked| ParkedImage {
        request: request.bytes().to_vec(),
        is_interrupted: *is_interrupted,
        had_no_locks: *had_no_locks,
    };
    Image {
        handles: tree.session().container.to_bytes(),
        features: tree.features.0,
        residents: tree.settings.residents.clone(),
        handovers: tree.handovers,
        has_lost_changes: tree.has_lost_changes.get(),
        serves_handles: tree.exports.is_used.get(),
        views,
        tables,
        parked: tree.parking.0.borrow().iter().flatten().map(image_of).collect(),
        later,
    }
}
