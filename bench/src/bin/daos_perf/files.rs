//! Files and keys of timed containers: every change is on media when its call returns.

use std::{cell::Cell, rc::Rc};

use anyhow::ensure;
use daos::{
    At, Client, Container, ContainerProperties, FormatOptions, History, IoBuffer, ObjectType, OpenOptions,
    PoolSpec, fs::Attributes, random_uuid,
};
use daos_bench::{limits::durable_write_us, report::Row};
use daos_xstream::join_all;

use crate::{Bench, FabricName, load};

/// Files: made, asked about and removed.
pub const FILES: [&str; 3] = ["file-create", "file-stat", "file-remove"];
/// One key, and one file, that are written again and again in a pool that holds some twenty versions.
pub const OVERWRITES: [&str; 2] = ["kv-overwrite", "file-overwrite"];

/// Callers at a time, besides one.
const CALLERS: u32 = 64;
/// Creates, stats and removes a second that one core of an engine should reach.
const PER_CORE: f64 = 40_000.0;
/// Bytes of the pool that is too small for history.
const SMALL_POOL_BYTES: u64 = 16 << 20;
/// Writers whose history is aggregated meanwhile. A pass comes every five seconds, so shorter runs show nothing.
pub const AGED: &str = "kv-update-aged";
/// Keys that they write, again and again.
const AGED_KEYS: u64 = 20_000;
/// Parts of the time of which the first and the last are compared.
const PARTS: u32 = 5;

/// A single caller removes fewer files in a second, and many callers no more than by the root of their number. They have a third of
/// the time for it.
const REMOVED_PER_S: f64 = 4000.0;

/// Who measures what, over which fabric.
pub struct Place<'a> {
    pub bench: &'a Bench,
    pub client: &'a Client,
    /// Of the engine.
    pub pid: u32,
    pub fabric: FabricName,
}

impl Place<'_> {
    fn row(&self, case: &str, value_bytes: u64, depth: u32) -> Row {
        let fabric = Some(format!("{:?}", self.fabric).to_lowercase());
        Row { case: case.to_owned(), fabric, durable: true, value_bytes, depth, ..Row::default() }
    }

    /// Measures files in a container of their own.
    pub fn files(&self, pool: &str) -> anyhow::Result<()> {
        let label = format!("files-{}", random_uuid(self.client).simple());
        let fs = self.client.block_on(async {
            let pool = self.client.pool_connect(pool).await?;
            pool.container_create_posix(Some(&label), FormatOptions::default()).await?;
            let container = pool.container_open(&label, OpenOptions::WRITE).await?;
            anyhow::Ok((container.mount().await?, container, pool))
        })?;
        let (fs, container, pool) = fs;
        for depth in [1, CALLERS] {
            let folder = format!("/{depth}");
            let directory = self.client.block_on(fs.mkdir(&folder, Attributes::new(0o755, 0, 0)))?;
            let (made, parent) = (Rc::new(Cell::new(0)), directory.clone());
            let count = made.clone();
            let create = move |number: u64| {
                let (parent, count) = (parent.clone(), count.clone());
                async move {
                    let name = number.to_string();
                    let file = parent.create(name.as_bytes(), Attributes::new(0o644, 0, 0)).await?;
                    file.close().await?;
                    count.set(count.get() + 1);
                    Ok(())
                }
            };
            self.calls(FILES[0], depth, create.clone())?;
            // If the disk stood still just then, there are too few to remove.
            let wanted =
                (REMOVED_PER_S * f64::from(depth).sqrt() * self.bench.seconds) as u64 + 2 * u64::from(depth);
            while made.get() < wanted {
                let some = made.get()..wanted.min(made.get() + u64::from(CALLERS));
                let more: Vec<anyhow::Result<()>> = self.client.block_on(join_all(some.map(&create)));
                more.into_iter().collect::<anyhow::Result<()>>()?;
            }
            let made = made.get();
            if self.bench.wants(FILES[1]) {
                let parent = directory.clone();
                let stat = Rc::new(move |number: u64| {
                    let (parent, name) = (parent.clone(), (number % made).to_string());
                    async move { Ok(parent.stat(name.as_bytes()).await.map(drop)?) }
                });
                let (numbers, seconds) = (Rc::default(), self.bench.seconds);
                let measured = load::run(self.client, self.pid, seconds, depth, &numbers, &stat)?;
                let row = self.row(FILES[1], 0, depth).measured(&measured);
                self.bench.print(&match depth {
                    1 => row.rate_beside("the goal for many callers", PER_CORE),
                    _ => row.rate_limit("the goal for one core", PER_CORE, 1.0),
                });
            }
            self.calls(FILES[2], depth, move |number| {
                let parent = directory.clone();
                async move {
                    ensure!(number < made, "files are removed faster than they were made");
                    Ok(parent.unlink(number.to_string().as_bytes()).await?)
                }
            })?;
        }
        self.client.block_on(async {
            container.close().await?;
            pool.container_destroy(&label, true).await?;
            anyhow::Ok(pool.disconnect().await?)
        })
    }

    /// Measures a change: one at a time beside a raw write, or many beside the goal. Removing gets less time than making, so
    /// that there is enough to remove.
    fn calls<F: Future<Output = anyhow::Result<()>> + 'static>(
        &self,
        case: &str,
        depth: u32,
        operation: impl Fn(u64) -> F + 'static,
    ) -> anyhow::Result<()> {
        let (client, pid) = (self.client, self.pid);
        let seconds = if case == FILES[2] { self.bench.seconds / 4.0 } else { self.bench.seconds };
        let row = self.row(case, 0, depth);
        let row = match depth {
            1 => {
                let raw = || Ok(durable_write_us(&self.bench.scratch, 150)?);
                let (measured, limit_us, ratio) = load::in_turns(client, pid, seconds, operation, raw)?;
                row.measured(&measured).latency_ratio("raw 4 KiB write + fdatasync", (limit_us, ratio), 1.5)
            }
            _ => {
                let operation = Rc::new(operation);
                let measured = load::run(client, pid, seconds, depth, &Rc::default(), &operation)?;
                row.measured(&measured).rate_limit("the goal for one core", PER_CORE, 1.0)
            }
        };
        if self.bench.wants(case) {
            self.bench.print(&row);
        }
        Ok(())
    }

    /// Measures overwrites in a small pool: whether they go on, and as fast as in the beginning.
    pub fn overwrites(&self) -> anyhow::Result<()> {
        let label = format!("small-{}", random_uuid(self.client).simple());
        let spec = PoolSpec { label: label.parse().ok(), bytes: SMALL_POOL_BYTES, ..PoolSpec::default() };
        let (pool, container) = self.client.block_on(async {
            self.client.pool_create(&spec).await?;
            let pool = self.client.pool_connect(&label).await?;
            pool.container_create_posix(Some("all"), FormatOptions::default()).await?;
            let container = pool.container_open("all", OpenOptions::WRITE).await?;
            anyhow::Ok((pool, container))
        })?;
        let room: u64 =
            self.client.block_on(pool.query(true))?.space.iter().map(|target| target.block_bytes_free).sum();
        let bytes = ((room / 20) & !4095) as usize;
        for case in OVERWRITES.into_iter().filter(|case| self.bench.wants(case)) {
            self.overwrite(case, bytes, &container)?;
        }
        self.client.block_on(async {
            container.close().await?;
            pool.disconnect().await?;
            anyhow::Ok(self.client.pool_destroy(&label, true).await?)
        })
    }

    /// Measures writers beside the aggregation of what they overwrite, and writers whose whole history is kept.
    pub fn aged(&self, pool: &str) -> anyhow::Result<()> {
        let mut kept = None;
        for history in [History::All, History::None] {
            let label = format!("aged-{}", random_uuid(self.client).simple());
            let properties = ContainerProperties { history, ..ContainerProperties::default() };
            let (pool, container) = self.client.block_on(async {
                let pool = self.client.pool_connect(pool).await?;
                pool.container_create(Some(&label), properties, None).await?;
                anyhow::Ok((pool.clone(), pool.container_open(&label, OpenOptions::WRITE).await?))
            })?;
            let kv = Rc::new(container.kv(container.new_object_id(ObjectType::KeyValue, Some("S1"))?)?);
            let write = Rc::new(move |number: u64| {
                let kv = kv.clone();
                async move { Ok(kv.put(At::Auto, &(number % AGED_KEYS).to_le_bytes(), &[7; 64]).await?) }
            });
            let measured =
                load::run(self.client, self.pid, self.bench.seconds, CALLERS, &Rc::default(), &write)?;
            match kept {
                None => kept = Some(measured.per_s()),
                Some(kept) => self.bench.print(&self.row(AGED, 64, CALLERS).measured(&measured).rate_limit(
                    "the same with all history kept",
                    kept,
                    0.85,
                )),
            }
            self.client.block_on(async {
                container.close().await?;
                pool.container_destroy(&label, true).await?;
                anyhow::Ok(pool.disconnect().await?)
            })?;
        }
        Ok(())
    }

    fn overwrite(&self, case: &str, bytes: usize, container: &Container) -> anyhow::Result<()> {
        let kv = Rc::new(container.kv(container.new_object_id(ObjectType::KeyValue, Some("S1"))?)?);
        let file = match case == OVERWRITES[1] {
            true => Some(self.client.block_on(async {
                anyhow::Ok(container.mount().await?.create("/file", Attributes::new(0o644, 0, 0)).await?)
            })?),
            false => None,
        };
        let write = Rc::new(move |number: u64| {
            let (kv, file) = (kv.clone(), file.clone());
            async move {
                let value = vec![number as u8; bytes];
                match file {
                    Some(file) => Ok(file.write(0, IoBuffer::copy_of(&value)).await.1?),
                    None => Ok(kv.put(At::Auto, b"key", &value).await?),
                }
            }
        });
        let (numbers, mut rates, mut all) = (Rc::default(), Vec::new(), None);
        for _ in 0..PARTS {
            let seconds = self.bench.seconds / f64::from(PARTS);
            let part = load::run(self.client, self.pid, seconds, 1, &numbers, &write)?;
            rates.push(part.per_s());
            all = Some(part);
        }
        if let (Some(last), [first, ..]) = (all, rates.as_slice()) {
            let row = self.row(case, bytes as u64, 1).measured(&last);
            self.bench.print(&row.rate_limit("the same in the beginning", *first, 0.8));
            if !self.bench.printer.json {
                println!("    {} overwrites", numbers.get());
            }
        }
        Ok(())
    }
}
