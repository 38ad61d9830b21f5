//! The thread that brings the pages of a mapping.

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use daos::{Array, Capabilities, Client, Container, DaosError, Epoch, IoBuffer, ObjectId, OpenOptions, Pool};
use daos_xstream::{Clock, Env, rpc::Status, timeout};

use crate::{invalid, memory::Memory};

/// Pages come in parts of this size. It is a multiple of any size of page.
const PART_BYTES: usize = 64 << 10;
/// Who reads from front to back gets twice as many parts each time, up to so many.
const PARTS_MAX: usize = 64;
/// How long an engine may take to close handles.
const CLOSE_MAX: Duration = Duration::from_secs(1);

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
        let client = match connect() {
            Ok(client) => client,
            Err(error) => return drop(ready.send(Err(error))),
        };
        let mut source = Source { client, pool, container, array, snapshot, connected: None };
        match source.open() {
            Ok(array) => {
                let _ = ready.send(Ok(()));
                serve(&mut source, array, bytes, &memory).expect("the kernel takes pages");
            }
            Err(error) => drop(ready.send(Err(error))),
        }
        source.close();
    };
    // Without this thread whoever touches a page would wait for ever.
    let guarded = move || catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| std::process::abort());
    let pager = thread::Builder::new().name("daos pager".to_owned()).spawn(guarded).map_err(invalid)?;
    outcome.recv().expect("it answers").map(|()| pager)
}

/// Where pages come from.
struct Source {
    client: Client,
    pool: String,
    container: String,
    array: ObjectId,
    snapshot: Epoch,
    connected: Option<Pool>,
}

impl Source {
    /// Opens the array, with new handles.
    fn open(&mut self) -> Result<Array, DaosError> {
        self.close();
        let (client, snapshot) = (&self.client, self.snapshot);
        let pool =
            self.connected.insert(client.block_on(client.pool_connect_as(&self.pool, Capabilities::READ))?);
        let container = client.block_on(pool.container_open(&self.container, OpenOptions::READ))?;
        if !client.block_on(container.snapshots())?.contains(&snapshot) {
            return Err(invalid(format!(
                "epoch {snapshot} is no snapshot, and its bytes may go away; take one, and map that"
            )));
        }
        container.array(self.array)
    }

    /// Whoever drops a mapping waits for this. The end of the client closes handles, too.
    fn close(&mut self) {
        if let Some(pool) = self.connected.take() {
            let clock = self.client.env().clock();
            let _ = self.client.block_on(timeout(clock, clock.now() + CLOSE_MAX, pool.disconnect()));
        }
    }

    /// Reads bytes. Handles that were idle since an engine has restarted are gone, and are opened anew.
    fn read(&mut self, array: &mut Array, offset: u64, bytes: IoBuffer) -> Result<IoBuffer, DaosError> {
        let (bytes, read) = self.client.block_on(array.read(self.snapshot, offset, bytes));
        match read {
            Err(error) if [Status::BAD_HANDLE, Status::STALE_HANDLE].contains(&Status(error.status())) => {
                *array = self.open()?;
                let (bytes, read) = self.client.block_on(array.read(self.snapshot, offset, bytes));
                read.map(|_| bytes)
            }
            read => read.map(|_| bytes),
        }
    }
}

fn serve(source: &mut Source, mut array: Array, bytes: Range<u64>, memory: &Memory) -> io::Result<()> {
    let id = array.id();
    let bytes_of = |parts: Range<usize>| parts.start * PART_BYTES..memory.length.min(parts.end * PART_BYTES);
    let mut read = |place: Range<usize>| {
        let offset = bytes.start + place.start as u64;
        let wanted = place.len().min((bytes.end - offset) as usize);
        let found = source.read(&mut array, offset, IoBuffer::for_overwrite(wanted))?;
        if wanted == place.len() {
            return Ok(found);
        }
        let mut pages = IoBuffer::zeroed(place.len());
        pages.as_mut_slice()[..wanted].copy_from_slice(found.as_slice());
        Ok::<_, DaosError>(pages)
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
                let why = format!("daos: a mapped page of array {id} cannot be read: {error}\n");
                let _ = rustix::io::write(io::stderr(), why.as_bytes());
                memory.spoil(bytes_of(last.clone()))?;
            }
        }
    }
    Ok(())
}
