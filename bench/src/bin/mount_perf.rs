//! `mount_perf`: mounted folders beside each other, and beside the disk below them.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "a benchmark measures the real machine")]

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Barrier,
    thread,
    time::Instant,
};

use anyhow::Context;
use clap::Parser;
use daos_bench::limits::durable_write_us;

/// Measures folders on mounts beside each other, and beside a folder on the disk that they all keep their files on.
///
/// In every round each kind of work is done in one folder after the other, so that all of them see the same hour of the machine. It
/// prints medians over the rounds in operations or MiB per second. Then come the medians of MOUNT's ratio to each other folder, taken
/// within a round, with their range.
///
/// Work: `create`, `stat`, `remove` (empty files), `create-4k`; `lookup` is a stat after the kernel has forgotten all names
/// (as root; for others it is left out). `fsync` writes 4 KiB to a file that exists, and syncs it; on the disk it is a raw write +
/// fdatasync. `x16` is done by so many callers at once, each in a folder or file of his own. `write` and `read` move 1 MiB at a
/// time: a new file with an fsync at the end, then the same file from a cold cache.
///
/// Example: mount_perf /var/tmp/raw ~/daos /mnt/gluster /mnt/passthrough
#[derive(Parser)]
#[command(version, verbatim_doc_comment)]
struct Arguments {
    /// A folder on the disk itself.
    disk: PathBuf,
    /// The mount that the others are held against.
    mount: PathBuf,
    /// Other mounts.
    others: Vec<PathBuf>,
    /// Rounds.
    #[arg(short, long, default_value_t = 5)]
    rounds: usize,
    /// Files of a round.
    #[arg(short = 'n', long, default_value_t = 1000)]
    files: usize,
    /// MiB of the large file; 0 leaves it out.
    #[arg(short, long, default_value_t = 256)]
    mib: usize,
    /// Callers of the rows with many.
    #[arg(short, long, default_value_t = 16)]
    callers: usize,
    /// Print one JSON object per folder, kind of work and line.
    #[arg(short, long)]
    json: bool,
}

/// Rates by kind of work.
type Rates = BTreeMap<String, f64>;
/// Works in a folder.
type Work<'a> = &'a dyn Fn(&Path) -> io::Result<Rates>;

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let folders: Vec<&Path> = [&arguments.disk, &arguments.mount]
        .into_iter()
        .chain(&arguments.others)
        .map(PathBuf::as_path)
        .collect();
    let works: [Work<'_>; 5] = [
        &|folder| names(folder, 1, arguments.files),
        &|folder| names(folder, arguments.callers, arguments.files),
        &|folder| synced(folder, 1, arguments.files, folder == arguments.disk),
        &|folder| synced(folder, arguments.callers, arguments.files, false),
        &|folder| streamed(folder, arguments.mib),
    ];
    let mut rounds: Vec<Vec<Rates>> = Vec::new();
    for _ in 0..arguments.rounds {
        let mut round = vec![Rates::new(); folders.len()];
        for work in works {
            for (folder, rates) in folders.iter().zip(&mut round) {
                let place = tempfile::Builder::new().prefix("mount_perf-").tempdir_in(folder);
                let place = place.with_context(|| format!("making a folder in {}", folder.display()))?;
                rates.extend(work(place.path()).with_context(|| format!("measuring {}", folder.display()))?);
                place.close().with_context(|| format!("cleaning up in {}", folder.display()))?;
            }
        }
        rounds.push(round);
    }
    for work in rounds[0][0].keys() {
        for (place, folder) in folders.iter().enumerate() {
            let rate = median(rounds.iter().map(|round| round[place][work]));
            let ratios = || rounds.iter().map(|round| round[1][work] / round[place][work]);
            let (ratio, least) = (median(ratios()), ratios().fold(f64::INFINITY, f64::min));
            let most = ratios().fold(0.0, f64::max);
            if arguments.json {
                let row = serde_json::json!({
                    "work": work, "folder": folder, "per_s": rate, "mount_to_this": ratio, "least": least, "most": most
                });
                println!("{row}");
            } else {
                let beside = if place == 1 {
                    String::new()
                } else {
                    format!("  the mount has {ratio:.2} ({least:.2}-{most:.2}) x this")
                };
                println!("{work:<14} {rate:>10.0}/s{beside}  {}", folder.display());
            }
        }
    }
    Ok(())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// How often `call` is done per second when `callers` share `calls` of them. It gets the caller's number and his own count.
fn rate(
    callers: usize,
    calls: usize,
    call: impl Fn(usize, usize) -> io::Result<()> + Sync,
) -> io::Result<f64> {
    let each = calls.div_ceil(callers);
    let (barrier, call) = (&Barrier::new(callers), &call);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..callers)
            .map(|caller| {
                scope.spawn(move || {
                    barrier.wait();
                    // Each caller reads the clock: a thread that only watches may get a CPU after the work is done.
                    let start = Instant::now();
                    (0..each).try_for_each(|count| call(caller, count)).map(|()| start..Instant::now())
                })
            })
            .collect();
        let spans = threads.into_iter().map(|thread| thread.join().expect("a caller does not panic"));
        let all = spans
            .reduce(|one, other| {
                let (one, other) = (one?, other?);
                Ok(one.start.min(other.start)..one.end.max(other.end))
            })
            .expect("there is a caller")?;
        Ok((each * callers) as f64 / (all.end - all.start).as_secs_f64())
    })
}

fn label(work: &str, callers: usize) -> String {
    if callers == 1 { work.to_owned() } else { format!("{work} x{callers}") }
}

/// Files that are made, looked at and removed.
fn names(place: &Path, callers: usize, files: usize) -> io::Result<Rates> {
    let path = |caller: usize, count: usize| place.join(format!("{caller}/file-{count}"));
    for caller in 0..callers {
        fs::create_dir(place.join(caller.to_string()))?;
    }
    let create = |caller, count| OpenOptions::new().write(true).create_new(true).open(path(caller, count));
    let stat = |caller, count| fs::symlink_metadata(path(caller, count)).map(drop);
    let remove = |caller, count| fs::remove_file(path(caller, count));
    let mut rates = Rates::new();
    rates.insert(
        label("create", callers),
        rate(callers, files, |caller, count| create(caller, count).map(drop))?,
    );
    rates.insert(label("stat", callers), rate(callers, files, stat)?);
    if forget(b"2") {
        rates.insert(label("lookup", callers), rate(callers, files, stat)?);
    }
    rates.insert(label("remove", callers), rate(callers, files, remove)?);
    let small = |caller, count| create(caller, count)?.write_all(&[0x5a; 4096]);
    rates.insert(label("create-4k", callers), rate(callers, files, small)?);
    rate(callers, files, remove)?;
    Ok(rates)
}

/// Blocks that are written to files that exist, and synced one by one.
fn synced(place: &Path, callers: usize, writes: usize, raw: bool) -> io::Result<Rates> {
    let files = (0..callers).map(|caller| {
        let file = File::create_new(place.join(caller.to_string()))?;
        file.write_all_at(&[0; 4096], 0)?;
        file.sync_all()?;
        Ok(file)
    });
    let files: Vec<File> = files.collect::<io::Result<_>>()?;
    let per_s = if raw {
        1e6 / durable_write_us(place, u32::try_from(writes).unwrap_or(u32::MAX))?
    } else {
        rate(callers, writes, |caller, count| {
            files[caller].write_all_at(&[count as u8; 4096], 0)?;
            files[caller].sync_all()
        })?
    };
    Ok(Rates::from([(label("fsync", callers), per_s)]))
}

/// One large file, in MiB per second.
fn streamed(place: &Path, mib: usize) -> io::Result<Rates> {
    if mib == 0 {
        return Ok(Rates::new());
    }
    let (path, mut block) = (place.join("large"), vec![0x5a; 1 << 20]);
    let start = Instant::now();
    let mut file = File::create_new(&path)?;
    for _ in 0..mib {
        file.write_all(&block)?;
    }
    file.sync_all()?;
    drop(file);
    let mut rates = Rates::from([("write MiB".to_owned(), mib as f64 / start.elapsed().as_secs_f64())]);
    if forget(b"3") {
        let mut file = File::open(&path)?;
        let start = Instant::now();
        for _ in 0..mib {
            file.read_exact(&mut block)?;
        }
        rates.insert("read MiB".to_owned(), mib as f64 / start.elapsed().as_secs_f64());
    }
    Ok(rates)
}

/// Has the kernel drop what it caches; only root may.
fn forget(what: &[u8]) -> bool {
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", what).is_ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// The clock once started after the callers had finished, which gave 200 million `stat`s a second.
    #[test]
    fn a_rate_covers_all_calls() {
        for _ in 0..200 {
            let times = Mutex::new(Vec::new());
            let note = |_, _| {
                times.lock().unwrap().push(Instant::now());
                Ok(())
            };
            let seconds = 64.0 / rate(16, 64, note).unwrap();
            let times = times.into_inner().unwrap();
            assert!(seconds >= (times[63] - times[0]).as_secs_f64() * 0.999);
        }
    }
}
