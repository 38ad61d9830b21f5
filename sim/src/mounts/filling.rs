//! Four mounts with write-back and a client of the library fill a pool or a quota. In some seeds the quota is set or lowered meanwhile,
//! and in most an engine loses power, so the leader and primaries change.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Capabilities,
    client::OpenOptions,
    rpc::{
        control::{Name, PropertiesSet},
        quotas::{QuotaChange, QuotaLimit, QuotaSubject, SubjectName},
    },
};
use daos_dsm_base::quota_canaries::FORGOTTEN_CREDIT;
use daos_dsp::{
    FsError, Kind, NewEntry,
    mount::{Mount, MountOptions, Node},
};
use daos_xstream::{Defect, Env, Rng, rpc::Status};
use daos_xstream_sim::{Loss, SimEnv, Stopped};

use super::{
    LIVENESS_MAX, Outcome, Promise,
    history::{below, pause},
    model::Model,
    system::{Door, Files, System, attributes},
};

/// Each planted bug, its name on the command line, and the promise that it must be seen to break.
pub const CANARIES: [(&str, Defect, Promise); 1] =
    [("forgotten-credit", FORGOTTEN_CREDIT, Promise::ClosedStays)];

const MOUNTS: usize = 4;
const POOL_BYTES: u64 = 96 << 20;
const QUOTA_BYTES: u64 = 20 << 20;
/// The largest size of a file, by dice.
const SIZES: [usize; 8] = [1, 4096, 9000, 40_000, 300_000, 300_000, 700_000, 1_500_000];
/// A writer ends after so many refusals.
const REFUSALS: u32 = 4;

/// What ends the writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Pool,
    Quota {
        is_hard: bool,
    },
    /// It is set, or lowered, to little more than what has been written by then.
    LateQuota {
        is_hard: bool,
    },
}

/// What all know.
struct Known {
    model: Model,
    /// The files whose close has succeeded, each with its length and the byte that fills it.
    closed: RefCell<BTreeMap<String, (usize, u8)>>,
    /// The bytes of all writes that have succeeded.
    written: Cell<u64>,
    /// Files that were closed before they were stored.
    gathered: Cell<u64>,
    ended: Cell<usize>,
}

impl Known {
    /// Has `write` make files until they are refused.
    async fn fill(&self, env: &SimEnv, write: impl AsyncFn(u64, &[u8]) -> Result<String, FsError>) {
        let mut refusals = 0;
        for number in 0.. {
            let (length, byte) = (below(env, SIZES[below(env, SIZES.len())]), env.rng().next_u64() as u8 | 1);
            let written = write(number, &vec![byte; length]).await;
            self.model.operations.update(|operations| operations + 1);
            self.model.log(|| format!("{length} bytes: {written:?}"));
            match written {
                Ok(path) => {
                    self.closed.borrow_mut().insert(path, (length, byte));
                    self.written.update(|written| written + length as u64);
                }
                Err(error) if error.errno() == Status::NO_SPACE.0 => refusals += 1,
                Err(error) => return self.model.breach(Promise::NoRefusal, error.to_string()),
            }
            if refusals == REFUSALS {
                return;
            }
            pause(env, below(env, 20)).await;
        }
    }
}

async fn write_file(
    mount: &Mount<SimEnv>,
    folder: &Node<SimEnv>,
    name: &str,
    data: &[u8],
) -> Result<(), FsError> {
    let (file, ..) = mount.create(folder, name.as_bytes(), NewEntry::new(Kind::File, attributes())).await?;
    let write = async {
        let mut done = 0;
        while done < data.len() {
            done += mount.write(&file, done as u64, &data[done..data.len().min(done + (256 << 10))]).await?;
        }
        Ok(())
    };
    write.await.and(mount.close(&file).await)
}

async fn through_mount(env: &SimEnv, files: Files, known: &Rc<Known>, home: usize) -> Result<(), FsError> {
    let told = known.clone();
    let options = MountOptions {
        write_back: true,
        warn: Rc::new(move |line| told.model.breach(Promise::ClosedStays, line.to_owned())),
    };
    let mount = Mount::new(files, options);
    let (top, _) =
        mount.lookup(&mount.root(), home.to_string().as_bytes()).await?.0.expect("it was prepared");
    let folder = RefCell::new((top.clone(), format!("/{home}")));
    let write = async |number: u64, data: &[u8]| {
        if number % 8 == 7 {
            let name = format!("d{number}");
            let (made, ..) =
                mount.make(&top, name.as_bytes(), NewEntry::new(Kind::Directory, attributes())).await?;
            folder.replace((made, format!("/{home}/{name}")));
        }
        let (node, path) = folder.borrow().clone();
        let before = number.saturating_sub(1).to_string();
        if number % 8 == 3 && known.closed.borrow_mut().remove(&format!("{path}/{before}")).is_some() {
            mount.unlink(&node, before.as_bytes()).await?;
        }
        write_file(&mount, &node, &number.to_string(), data).await?;
        known.gathered.update(|gathered| gathered + u64::from(mount.has_unsynced()));
        Ok(format!("{path}/{number}"))
    };
    known.fill(env, write).await;
    mount.end().await
}

async fn through_library(env: &SimEnv, files: Files, known: &Known) {
    let write = async |number, data: &[u8]| {
        let path = format!("/{MOUNTS}/{number}");
        let file = files.create(&path, attributes()).await?;
        let written = file.write_at(0, data).await;
        written.and(file.close().await).map(|()| path)
    };
    known.fill(env, write).await;
}

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

pub(super) async fn set_quota(env: &SimEnv, door: &Door, is_hard: bool, bytes: u64) -> Result<(), String> {
    let service = door.service(env);
    let set = async {
        if is_hard {
            let change =
                QuotaChange { bytes: Some(QuotaLimit::AtMost(bytes)), force: true, ..QuotaChange::default() };
            let owner = SubjectName::Subject(QuotaSubject::DefaultUser);
            return service.quota_set(name("tank"), owner, change).await.map(drop);
        }
        let pool = service.pool_connect(name("tank"), Capabilities::ALL).await?;
        let container = pool.container_open(name("home"), OpenOptions::WRITE).await?;
        // This kind cannot be set below the use, which still grows.
        let mut set = PropertiesSet { quota: Some(bytes), ..PropertiesSet::default() };
        while let Err(error) = container.properties_set(&set).await {
            if !error.to_string().contains("more than a quota") {
                return Err(error);
            }
            set.quota = set.quota.map(|quota| quota + quota / 2);
        }
        pool.disconnect().await
    };
    set.await.map_err(|error| error.to_string())
}

/// Runs a seed. With `log` every file and fault is printed.
pub fn run(seed: u64, planted: Option<Defect>, log: bool) -> Outcome {
    let system = System::of_seed(seed);
    planted.into_iter().for_each(|bug| system.sim.plant(bug));
    let (closed, written, gathered, ended) = Default::default();
    let known = Rc::new(Known { model: Model::new(log), closed, written, gathered, ended });
    let limit = match seed % 7 {
        0..=2 => Limit::Pool,
        kind @ (3 | 4) => Limit::Quota { is_hard: kind == 3 },
        kind => Limit::LateQuota { is_hard: kind == 5 },
    };
    if let Err(stopped) = play(&system, &known, limit) {
        known.model.breach(Promise::Liveness, stopped.to_string());
    }
    let (operations, breach) = (known.model.operations.get(), known.model.first_breach());
    Outcome {
        seed,
        hash: system.sim.hash(),
        operations,
        leased: 0,
        evictions: 0,
        answers: super::Answers::new(),
        breach,
    }
}

fn play(system: &System, known: &Rc<Known>, limit: Limit) -> Result<(), Stopped> {
    let (sim, model) = (&system.sim, &known.model);
    system.format(if limit == Limit::Pool { POOL_BYTES } else { 8 * POOL_BYTES }, async |files| {
        for home in 0..=MOUNTS {
            files.mkdir(format!("/{home}"), attributes()).await?;
        }
        Ok(())
    })?;
    let set = |is_hard, bytes| {
        let door = system.door();
        model.log(|| format!("a quota of {bytes} bytes"));
        let set =
            sim.block_on(&sim.add_node(1), async move |env| set_quota(&env, &door, is_hard, bytes).await)?;
        set.unwrap_or_else(|error| model.breach(Promise::NoRefusal, error));
        Ok::<_, Stopped>(())
    };
    match limit {
        Limit::Quota { is_hard } => set(is_hard, QUOTA_BYTES)?,
        Limit::LateQuota { is_hard } if sim.choose(2) == 0 => set(is_hard, 8 * QUOTA_BYTES)?,
        _ => {}
    }
    for home in 0..=MOUNTS {
        let (door, known) = (system.door(), known.clone());
        sim.add_node(1).start(move |env| {
            let (door, known) = (door.clone(), known.clone());
            async move {
                let files = door.open(&env).await.expect("mounted");
                if home == MOUNTS {
                    through_library(&env, files, &known).await;
                } else if let Err(error) = through_mount(&env, files, &known, home).await {
                    known.model.breach(Promise::ClosedStays, error.to_string());
                }
                known.ended.update(|ended| ended + 1);
            }
        });
    }
    let has_ended = || known.ended.get() > MOUNTS || model.first_breach().is_some();
    let until_written = |bytes| sim.run_until(LIVENESS_MAX, || known.written.get() >= bytes || has_ended());
    let expected = if limit == Limit::Pool { POOL_BYTES / 2 } else { QUOTA_BYTES };
    until_written(expected / 4 + sim.choose(expected / 2))?;
    if sim.choose(4) > 0 {
        let rank = sim.choose(system.engines.len() as u64) as usize;
        model.note_fault(|| format!("engine {rank} loses power"));
        system.engines[rank].kill(Loss::Power);
        sim.run_for(Duration::from_millis(sim.choose(3000)))?;
        system.restart(rank);
    }
    if let Limit::LateQuota { is_hard } = limit {
        set(is_hard, known.written.get() + sim.choose(2 << 20))?;
    }
    sim.run_until(LIVENESS_MAX, has_ended)?;
    audit(system, known, limit)
}

/// Reads all closed files, and checks that the refusals came at the limit.
fn audit(system: &System, known: &Rc<Known>, limit: Limit) -> Result<(), Stopped> {
    let (door, known) = (system.door(), known.clone());
    system.sim.block_on(&system.sim.add_node(1), async move |env| {
        let (files, model, closed) =
            (door.open(&env).await.expect("mounted"), &known.model, known.closed.take());
        for (path, (length, byte)) in closed {
            let read = files.read_file(&path).await;
            if read.as_ref() != Ok(&vec![byte; length]) {
                let found = read.map(|bytes| bytes.len());
                model.breach(Promise::ClosedStays, format!("{path} had {length} bytes, and now {found:?}"));
            }
        }
        let (written, gathered) = (known.written.get(), known.gathered.get());
        model.log(|| format!("{limit:?}: {written} bytes were written, and {gathered} files gathered"));
        let least = match limit {
            Limit::Pool => POOL_BYTES / 3,
            Limit::Quota { .. } => QUOTA_BYTES / 4 * 3,
            Limit::LateQuota { .. } => 0,
        };
        if written < least || gathered == 0 {
            model.breach(
                Promise::NoRefusal,
                format!("{written} bytes were written, and {gathered} files gathered"),
            );
        }
        if limit == (Limit::Quota { is_hard: true }) {
            let quotas = door.service(&env).quota_list(name("tank")).await.expect("listed");
            let used = quotas.iter().map(|quota| quota.bytes.used).max().unwrap_or(0);
            if used > QUOTA_BYTES + (640 << 10) {
                model.breach(Promise::QuotaHolds, format!("{used} bytes are used of {QUOTA_BYTES}"));
            }
        }
    })
}
