//! The thread that brings the pages of a mapping.

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use daos::{Array, Capabilities, Client, Container, DaosError, Epoch, IoBuffer, ObjectId, OpenOptions, Pool};

use crate::{invalid, memory::Memory};

/// Pages come in parts of this size. It is a multiple of any size of page.
const PART_BYTES: usize = 64 << 10;
/// Who reads from front to back gets twice as many parts each time, up to so many.
const PARTS_MAX: usize = 64;

/// Starts it, and returns when it is ready.
pub fn start(
    container: &Container,
    (array, bytes, snapshot): (ObjectId, Range<u64>, Epoch),
    memory: Arc<Memory>,
) -> Result<JoinHandle<()>, DaosError> {
    let (connect, handle) = (container.client().connector(), container.handle());
    let (pool, container) = (handle.pool().pool().to_string(), handle.container().to_string());
    let (ready, outcome) = mpsc::channel();
    let work = move || {
        let opened = connect().and_then(|client| {
            let pool = client.block_on(client.pool_connect_as(&pool, Capabilities::READ))?;
            Ok((client, pool))
        });
        let (client, pool) = match opened {
            Ok(opened) => opened,
            Err(error) => return drop(ready.send(Err(error))),
        };
        match client.block_on(open(&pool, &container, array, snapshot)) {
            Ok(array) => {
                let _ = ready.send(Ok(()));
                serve(&client, (&array, bytes, snapshot), &memory).expect("the kernel takes pages");
            }
            Err(error) => drop(ready.send(Err(error))),
        }
        // The end of the client closes them, too.
        let _ = client.block_on(pool.disconnect());
    };
    // Without this thread whoever touches a page would wait for ever.
    let guarded = move || catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| std::process::abort());
    let pager = thread::Builder::new().name("daos pager".to_owned()).spawn(guarded).map_err(invalid)?;
    outcome.recv().expect("it answers").map(|()| pager)
}

async fn open(pool: &Pool, container: &str, array: ObjectId, snapshot: Epoch) -> Result<Array, DaosError> {
    let container = pool.container_open(container, OpenOptions::READ).await?;
    if !container.snapshots().await?.contains(&snapshot) {
        return Err(invalid(format!(
            "epoch {snapshot} is no snapshot, and its bytes may go away; take one, and map that"
        )));
    }
    container.array(array)
}

fn serve(
    client: &Client,
    (array, bytes, snapshot): (&Array, Range<u64>, Epoch),
    memory: &Memory,
) -> io::Result<()> {
    let bytes_of = |parts: Range<usize>| parts.start * PART_BYTES..memory.length.min(parts.end * PART_BYTES);
    let read = |place: Range<usize>| {
        let (offset, mut pages) = (bytes.start + place.start as u64, IoBuffer::for_overwrite(place.len()));
        let wanted = place.len().min((bytes.end - offset) as usize);
        pages.as_mut_slice()[wanted..].fill(0);
        pages.set_len(wanted);
        let (mut pages, read) = client.block_on(array.read(snapshot, offset, pages));
        pages.set_len(place.len());
        read.map(|_| pages)
    };
    let (mut there, mut last) = (BTreeSet::new(), 0..0);
    while let Some(page) = memory.next_missing()? {
        let first = page / PART_BYTES;
        if there.contains(&first) {
            // Several threads have waited for it.
            memory.wake(bytes_of(first..first + 1))?;
            continue;
        }
        let count = if first == last.end { (2 * last.len()).clamp(1, PARTS_MAX) } else { 1 };
        let end = there.range(first..).next().map_or(memory.length.div_ceil(PART_BYTES), |next| *next);
        last = first..end.min(first + count);
        let mut pages = read(bytes_of(last.clone()));
        if pages.is_err() && last.len() > 1 {
            // Nobody has asked for the others.
            last = first..first + 1;
            pages = read(bytes_of(last.clone()));
        }
        there.extend(last.clone());
        match pages {
            Ok(pages) => memory.fill(first * PART_BYTES, pages.as_slice())?,
            Err(error) => {
                // The signal cannot say why. Who waits for the page may have locked the standard error.
                let why = format!("daos: a mapped page of array {} cannot be read: {error}\n", array.id());
                let _ = rustix::io::write(io::stderr(), why.as_bytes());
                memory.spoil(bytes_of(last.clone()))?;
            }
        }
    }
    Ok(())
}
