//! `paging_perf`: an engine that holds more files than its memory, with real processes and kills.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "a benchmark runs on the real machine")]

use std::{
    cell::Cell,
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Parser;
use daos::{
    Anchor, Client, ClientEnv, FabricChoice, FormatOptions, Objects, OpenOptions, PoolSpec, System,
    fs::{Attributes, Directory},
};
use daos_xstream::{SplitMix64, join_all};
use serde_json::json;

const FILE_BYTES: usize = 3901;
/// What such a file is counted as, with its name and attributes.
const COUNTED_BYTES: f64 = 4600.0;
const CALLERS: u64 = 64;
const FOLDER_FILES: u64 = 10_000;
const KILLS: u64 = 5;
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Fills a development engine with small files, far beyond its memory budget, kills it, and reads them again.
///
/// It prints one line for each figure, with its goal. The engine has one target, and lives in a temporary folder that
/// needs 5 KB for each file. fio measures the disk beside it.
///
/// Examples:
///   paging_perf --scratch /var/tmp                     2 million files in 256 MiB
///   paging_perf --files 200000 --memory 32MiB -j       a tenth of that, as JSON
#[derive(Parser)]
#[command(version, verbatim_doc_comment)]
struct Arguments {
    /// Files of 3,901 bytes to store.
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    files: u64,
    /// The engine's memory budget.
    #[arg(long, default_value = "256MiB")]
    memory: String,
    /// Where the engine's folder is made: on the disk to be measured.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    /// Print one JSON object per figure and line.
    #[arg(short, long)]
    json: bool,
}

/// An engine's process. Dropping it kills the engine.
struct Engine {
    process: Child,
    client: Client,
}

impl Engine {
    fn start(folder: &Path, memory: &str, bytes: u64) -> anyhow::Result<Self> {
        let (program, began) = (std::env::current_exe()?.with_file_name("daos_engine"), Instant::now());
        let _ = std::fs::remove_file(folder.join("daos.json"));
        let mut process = Command::new(&program)
            .args(["--dev", "--targets", "1", "--log", "error", "--memory", memory])
            .args(["--size", &bytes.to_string(), "--dir"])
            .arg(folder)
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("starting {}: build it beside this program", program.display()))?;
        loop {
            let system = System::read(folder).ok();
            if let Some(Ok(client)) = system.map(|system| Client::connect_to(&system, FabricChoice::Nearest))
            {
                return Ok(Self { process, client });
            }
            if process.try_wait()?.is_some() || began.elapsed() > START_TIMEOUT {
                let _ = process.kill();
                anyhow::bail!("the engine did not start: {}", process.wait()?);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// A number from a file about the process.
    fn number(&self, file: &str, name: &str) -> anyhow::Result<f64> {
        let text = std::fs::read_to_string(format!("/proc/{}/{file}", self.process.id()))?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        Ok(value.with_context(|| format!("no {name} in {file}"))?.parse()?)
    }

    fn peak_mib(&self) -> anyhow::Result<f64> {
        Ok(self.number("status", "VmHWM:")? / 1024.0)
    }

    fn blocks_read(&self) -> anyhow::Result<f64> {
        Ok(self.number("io", "read_bytes:")? / 4096.0)
    }

    fn misses(&self) -> anyhow::Result<f64> {
        Ok(self.client.block_on(self.client.cache_query())?.iter().map(|cache| cache.misses as f64).sum())
    }

    fn make_pool(&self, label: &str, bytes: u64) -> anyhow::Result<()> {
        self.client.block_on(async {
            self.client
                .pool_create(&PoolSpec { label: Some(label.parse()?), bytes, ..PoolSpec::default() })
                .await?;
            let pool = self.client.pool_connect(label).await?;
            pool.container_create_posix(Some("files"), FormatOptions::default()).await?;
            Ok(pool.disconnect().await?)
        })
    }

    /// The folders of a pool that hold the files with these numbers; they are made if they are not there.
    fn tree(&self, pool: &str, files: Range<u64>) -> anyhow::Result<Tree> {
        self.client.block_on(async {
            let container =
                self.client.pool_connect(pool).await?.container_open("files", OpenOptions::WRITE).await?;
            let (fs, mut folders) = (container.mount().await?, Vec::new());
            for number in files.start / FOLDER_FILES..files.end.div_ceil(FOLDER_FILES) {
                folders.push(match fs.open_directory(format!("/{number}")).await {
                    Ok(folder) => folder,
                    Err(_) => fs.mkdir(format!("/{number}"), Attributes::new(0o755, 0, 0)).await?,
                });
            }
            Ok(Tree { first: files.start / FOLDER_FILES, folders, _container: container })
        })
    }

    fn read_first_file(&self) -> anyhow::Result<()> {
        self.client.block_on(async {
            let pool = self.client.pool_connect("large").await?;
            let container = pool.container_open("files", OpenOptions::READ).await?;
            ensure!(
                container.mount().await?.read_file("/0/0").await? == content(0),
                "file 0 has other bytes"
            );
            Ok(())
        })
    }

    /// Has many callers do `work` for each of these numbers. Gives how many a second.
    fn rate(
        &self,
        numbers: Range<u64>,
        work: impl AsyncFn(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        let (next, began) = (Cell::new(numbers.start), Instant::now());
        let caller = async |_| {
            while next.get() < numbers.end {
                work(next.replace(next.get() + 1)).await?;
            }
            anyhow::Ok(())
        };
        self.client
            .block_on(join_all((0..CALLERS).map(caller)))
            .into_iter()
            .collect::<anyhow::Result<()>>()?;
        Ok((numbers.end - numbers.start) as f64 / began.elapsed().as_secs_f64())
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Open folders.
struct Tree {
    first: u64,
    folders: Vec<Directory<Objects<ClientEnv>>>,
    _container: daos::Container,
}

impl Tree {
    fn folder(&self, file: u64) -> &Directory<Objects<ClientEnv>> {
        &self.folders[(file / FOLDER_FILES - self.first) as usize]
    }

    async fn write(&self, file: u64) -> anyhow::Result<()> {
        let (name, attributes) = (file.to_string(), Attributes::new(0o644, 0, 0));
        let made = self
            .folder(file)
            .create_with(name.as_bytes(), attributes, &content(file), FILE_BYTES as u64, true)
            .await?;
        Ok(made.close().await?)
    }

    async fn stat(&self, file: u64) -> anyhow::Result<()> {
        let inode = self.folder(file).stat(file.to_string().as_bytes()).await?;
        ensure!(inode.size == FILE_BYTES as u64, "file {file} has another size");
        Ok(())
    }

    async fn read(&self, file: u64) -> anyhow::Result<()> {
        let bytes = self.folder(file).read_file(file.to_string().as_bytes()).await?;
        ensure!(bytes == content(file), "file {file} has other bytes");
        Ok(())
    }
}

fn content(file: u64) -> Vec<u8> {
    let random = SplitMix64::new(file);
    let mut bytes: Vec<u8> = (0..FILE_BYTES.div_ceil(8)).flat_map(|_| random.next().to_le_bytes()).collect();
    bytes.truncate(FILE_BYTES);
    bytes
}

/// Random reads of 4 KiB a second that the disk does with as many at a time as there are callers.
fn disk_rate(folder: &Path) -> anyhow::Result<f64> {
    let output = Command::new("fio")
        .args([
            "--name=limit",
            "--rw=randread",
            "--bs=4k",
            "--size=512m",
            "--direct=1",
            "--ioengine=io_uring",
        ])
        .args(["--iodepth=64", "--runtime=3", "--time_based", "--unlink=1", "--output-format=json"])
        .current_dir(folder)
        .output()
        .context("starting fio: install it")?;
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).context("reading fio's report")?;
    report["jobs"][0]["read"]["iops"].as_f64().context("fio reports no rate")
}

struct Bench {
    arguments: Arguments,
    folder: tempfile::TempDir,
    /// The most that any of the engine's processes has had resident, in MiB.
    peak_mib: Cell<f64>,
}

impl Bench {
    fn print(&self, figure: &str, value: f64, unit: &str, goal: &str) {
        match self.arguments.json {
            true => println!("{}", json!({ "figure": figure, "value": value, "unit": unit, "goal": goal })),
            false => println!("{figure:<52} {value:>10.2} {unit:<10} {goal}"),
        }
    }

    /// Bytes of the large pool, and of the small one that is filled to the end.
    fn pool_bytes(&self) -> (u64, u64) {
        (self.arguments.files * 6000 + (1 << 30), (self.arguments.files * 500).max(64 << 20))
    }

    fn start(&self) -> anyhow::Result<Engine> {
        let (large, small) = self.pool_bytes();
        Engine::start(self.folder.path(), &self.arguments.memory, large + small + (64 << 20))
    }

    fn kill(&self, engine: Engine) -> anyhow::Result<()> {
        self.peak_mib.set(self.peak_mib.get().max(engine.peak_mib()?));
        Ok(())
    }

    /// Stores these files, and kills the engine several times meanwhile. Gives the rate, and the median of the seconds from a start to the first read.
    fn store_with_kills(&self, files: Range<u64>) -> anyhow::Result<(f64, f64)> {
        let (mut seconds, mut restarts, count) = (0.0, Vec::new(), files.end - files.start);
        let mut engine = self.start()?;
        for part in 0..KILLS {
            let some = files.start + count * part / KILLS..files.start + count * (part + 1) / KILLS;
            let tree = engine.tree("large", some.clone())?;
            seconds +=
                (some.end - some.start) as f64 / engine.rate(some, async |file| tree.write(file).await)?;
            drop(tree);
            self.kill(engine)?;
            let began = Instant::now();
            engine = self.start()?;
            engine.read_first_file()?;
            restarts.push(began.elapsed().as_secs_f64());
        }
        self.kill(engine)?;
        restarts.sort_by(f64::total_cmp);
        Ok((count as f64 / seconds, restarts[restarts.len() / 2]))
    }

    fn store(&self) -> anyhow::Result<()> {
        let (files, tenth) = (self.arguments.files, self.arguments.files / 10);
        self.start()?.make_pool("large", self.pool_bytes().0)?;
        let (first_rate, first_restart) = self.store_with_kills(0..tenth)?;
        self.print("storing the first tenth", first_rate, "files/s", "");
        self.print("first read after SIGKILL, in the first tenth", first_restart, "s", "");
        let engine = self.start()?;
        let tree = engine.tree("large", tenth..files - tenth)?;
        let rate = engine.rate(tenth..files - tenth, async |file| tree.write(file).await)?;
        self.print("storing the eight tenths between", rate, "files/s", "");
        drop(tree);
        self.kill(engine)?;
        let (last_rate, last_restart) = self.store_with_kills(files - tenth..files)?;
        self.print("storing the last tenth, beside the first", last_rate / first_rate, "x", ">= 0.6");
        self.print("first read after SIGKILL, in the last tenth", last_restart, "s", "<= 1.5");
        self.print("the same beside the first tenth", last_restart / first_restart, "x", "<= 1.3");
        Ok(())
    }

    fn read(&self) -> anyhow::Result<()> {
        let (files, engine, random) = (self.arguments.files, self.start()?, SplitMix64::new(1));
        let (tree, cold) = (engine.tree("large", 0..files)?, 0..files / 50);
        let before = engine.blocks_read()?;
        engine.rate(cold.clone(), async |_| tree.stat(random.below(files)).await)?;
        let between = engine.blocks_read()?;
        self.print("cold stat", (between - before) / cold.end as f64, "blocks", "<= 4");
        let rate = engine.rate(cold.clone(), async |_| tree.read(random.below(files)).await)?;
        self.print("cold read", (engine.blocks_read()? - between) / cold.end as f64, "blocks", "<= 6");
        self.print("random cold reads, 64 callers", rate, "files/s", "");
        self.print(
            "the same beside the disk's random reads",
            rate / disk_rate(self.folder.path())?,
            "x",
            ">= 0.12",
        );

        // Each folder is listed and read, and then the hot set. The scrubber runs meanwhile.
        let (hot, mut missed, mut seconds) = (0..files / 200, 0.0, 0.0);
        for _ in 0..3 {
            engine.rate(hot.clone(), async |file| tree.read(file).await)?;
        }
        for (index, folder) in (0..).zip(&tree.folders) {
            let (mut anchor, mut listed) = (Some(Anchor::default()), 0);
            while let Some(from) = anchor {
                let page = engine.client.block_on(folder.list(&from, 1000))?;
                (anchor, listed) = (page.next, listed + page.items.len() as u64);
            }
            let own = index * FOLDER_FILES..files.min((index + 1) * FOLDER_FILES);
            ensure!(listed == own.end - own.start, "folder {index} lists {listed} files");
            seconds += listed as f64 / engine.rate(own, async |file| tree.read(file).await)?;
            let before = engine.misses()?;
            engine.rate(hot.clone(), async |file| tree.read(file).await)?;
            missed += engine.misses()? - before;
        }
        let hit_rate = 1.0 - missed / (hot.end * tree.folders.len() as u64) as f64;
        self.print("reading and comparing every file", files as f64 / seconds, "files/s", "");
        self.print("hit rate of a hot set meanwhile", hit_rate * 100.0, "%", ">= 95");
        drop(tree);
        self.kill(engine)
    }

    fn fill(&self) -> anyhow::Result<()> {
        let (engine, bytes, stored) = (self.start()?, self.pool_bytes().1, Cell::new(0u64));
        engine.make_pool("small", bytes)?;
        let all = 0..bytes / FILE_BYTES as u64;
        let tree = engine.tree("small", all.clone())?;
        let full =
            engine.rate(all, async |file| tree.write(file).await.map(|()| stored.update(|count| count + 1)));
        let error = format!("{:#}", full.err().context("the pool has taken more than its size")?);
        ensure!(error.to_lowercase().contains("space"), "{error}");
        self.print(
            "part of a pool that files fill",
            stored.get() as f64 * COUNTED_BYTES / bytes as f64 * 100.0,
            "%",
            ">= 85",
        );
        drop(tree);
        self.kill(engine)
    }
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let folder = tempfile::Builder::new().prefix("paging_perf-").tempdir_in(&arguments.scratch)?;
    let bench = Bench { arguments, folder, peak_mib: Cell::new(0.0) };
    bench.store()?;
    bench.read()?;
    bench.fill()?;
    bench.print(
        "resident memory of the engine, at its peak",
        bench.peak_mib.get(),
        "MiB",
        "<= 400 with 256 MiB",
    );
    Ok(())
}
