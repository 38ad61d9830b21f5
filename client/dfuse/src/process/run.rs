//! A server from its beginning to the end of its mount.

use std::{
    env, fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::{
        Path, {self},
    },
    process::ExitCode,
    rc::Rc,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use daos::{Client, DataThreads, FabricChoice, System};
use daos_program::output::Failure;
use daos_xstream::{Class, Clock, Either, Env, Spawn, join_all, race, spawn_joined, timeout};
use signal_hook::iterator::Signals;

use crate::{
    calls::{files, kernel::Kernel, locks, usage},
    fuse::{
        Device, Features, Invalidator,
        abi::feature,
        mounting, {self},
    },
    log::warn,
    process::{
        addresses,
        arguments::{Dfuse, Mount},
        background,
        ending::{
            END_SIGNALS, FAREWELL, {self},
        },
        handover::{giving, image::damaged, taking},
        homes,
        keeper::{
            link::{Order, Report},
            program::as_typed,
        },
        orders::{Orders, RELEASE},
        relay::Relay,
        restart, trust,
    },
    state::{ledger::Ledger, originals::Originals, session::Session, tree::Tree},
};

/// How often the services hear that the mount lives.
const HELLO_EVERY: Duration = Duration::from_secs(10);
/// How long one attempt at that may take.
const HELLO_MAX: Duration = Duration::from_secs(5);
/// How often an engine is looked for that does not run yet.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often, and after what pause, the lock of the mount point is tried.
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(10);
/// For tests: with this variable set, the mount does without what Linux 6.1 lacks.
const OLD_KERNEL: &str = "DFUSE_OLD_KERNEL";

/// Mounts or takes a mount over, serves until the mount ends, and cleans up.
pub fn run(arguments: &Dfuse, mount: &Mount) -> Result<ExitCode, Failure> {
    let orders = Rc::new(Orders::attach()?);
    // `ulimit -f` also bounds files in memory. A write beyond it is to fail, and not to end the process.
    signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default())?;
    let (order, descriptors) = orders.wait();
    let begun = match order {
        Order::Prepare => succeed(arguments, mount, &orders, descriptors.into_iter().next()),
        Order::Restart => succeed_killed(arguments, mount, &orders, descriptors),
        _ => Ok(begin(arguments, mount, &orders, descriptors.into_iter().next())?),
    };
    let kernel = match begun {
        Ok(kernel) => kernel,
        Err(Failure { message, .. }) => {
            orders.report(&Report::Failed { reason: message })?;
            return Ok(ExitCode::FAILURE);
        }
    };
    let (client, scheduler) = (kernel.tree.client.clone(), kernel.tree.env.scheduler());
    scheduler.spawn(
        Class::Background,
        "keep buffers",
        keep_buffers(kernel.relay.clone(), kernel.tree.originals.clone(), client.env().clone()),
    );
    scheduler.spawn(Class::Foreground, "hello", say_hello(kernel.clone()));
    scheduler.spawn(Class::Foreground, "report", usage::report(kernel.clone()));
    scheduler.spawn(Class::Foreground, "signals", ending::obey_signals(kernel.tree.clone(), orders.clone()));
    let ended = loop {
        match client.block_on(race(kernel.unmounted(), orders.next())) {
            Either::First(ended) => break ended,
            Either::Second(Order::Pause { attempt, versions }) => {
                giving::give(&kernel, &orders, attempt, &versions)
            }
            Either::Second(_) => {}
        }
    };
    let _ = orders.report(&Report::Unmounted);
    client.block_on(finish(kernel.clone(), kernel.tree.clone()))?;
    ended?;
    Ok(ExitCode::SUCCESS)
}

/// The beginning of the first server. `premounted` is the device of a mount that root has made for it.
fn begin(
    arguments: &Dfuse,
    mount: &Mount,
    orders: &Rc<Orders>,
    premounted: Option<OwnedFd>,
) -> Result<Rc<Kernel>, Failure> {
    let (place, residents) = match premounted {
        // A look into that mount would wait for this process.
        Some(_) => (path::absolute(&mount.mountpoint)?, Vec::new()),
        None => {
            unless_mounted(&mount.mountpoint)?;
            (fs::canonicalize(&mount.mountpoint)?, homes::residents(mount)?)
        }
    };
    let mount = &Mount { residents, ..mount.clone() };
    let (system, client) = connect(arguments, mount, None)?;
    let addresses = addresses::save(&system)?;
    let session = client.block_on(Session::open(&client, mount))?;
    if mount.is_for_all {
        client.block_on(trust::warn_of_others(&session.container, mount));
    }
    let signals = Signals::new(END_SIGNALS)?;
    let attached = match premounted {
        Some(descriptor) => {
            greet(descriptor, wishes(mount).1, &place).map_err(|error| cannot_mount(mount, &error))
        }
        None => attach_alone(mount, &place),
    };
    let (mut device, features, invalidator) = match attached {
        Ok(attached) => attached,
        Err(failure) => {
            let _ = client.block_on(session.close());
            return Err(failure);
        }
    };
    orders.pass_on(signals)?;
    let ledger = Ledger::of_mount(mount, orders, &mut device, features, None)?;
    let kernel = Kernel::serve(
        device,
        Rc::new(Tree::new(client, session, mount.clone(), features, (invalidator, ledger))),
    )?;
    kernel.tree.ledger.leave(&kernel.tree.will());
    let (device, release) = (mounting::device_at(&place).unwrap_or_default(), RELEASE.to_owned());
    if background::is_inside() {
        background::detach()?;
    }
    orders.report_with(&Report::Mounted { place: place.into(), device, release }, &[addresses.as_fd()])?;
    Ok(kernel)
}

/// The beginning of a later server. `saved` has the [`addresses`] that the first one has read.
fn succeed(
    arguments: &Dfuse,
    mount: &Mount,
    orders: &Rc<Orders>,
    saved: Option<OwnedFd>,
) -> Result<Rc<Kernel>, Failure> {
    let client = connect_again(arguments, mount, orders, saved)?;
    // The present server can work with older engines, and this one cannot.
    client.block_on(client.check_feature_level())?;
    taking::take(&client, mount, orders)
}

/// The beginning of the successor of a killed server.
fn succeed_killed(
    arguments: &Dfuse,
    mount: &Mount,
    orders: &Rc<Orders>,
    descriptors: Vec<OwnedFd>,
) -> Result<Rc<Kernel>, Failure> {
    let [_program, device, will, ledger, originals, heads, saved] =
        descriptors.try_into().map_err(|_| damaged())?;
    restart::restart(
        &connect_again(arguments, mount, orders, Some(saved))?,
        mount,
        orders,
        [device, will],
        [ledger, originals, heads],
    )
}

fn connect_again(
    arguments: &Dfuse,
    mount: &Mount,
    orders: &Orders,
    saved: Option<OwnedFd>,
) -> Result<Client, Failure> {
    orders.pass_on(Signals::new(END_SIGNALS)?)?;
    let earlier = saved.and_then(|file| addresses::load(file).ok());
    // It does not wait for an engine that may come later.
    Ok(connect(arguments, &Mount { is_from_table: false, ..mount.clone() }, earlier.as_ref())?.1)
}

/// A second mount in the same place would hide the first, and who ends it would find that one.
fn unless_mounted(place: &Path) -> Result<(), Failure> {
    let wrong = |what: &str| Failure::new(16, format!("{}: {what}", place.display()));
    let here = match fs::metadata(place) {
        Ok(here) if here.is_dir() => here,
        Ok(_) => return Err(wrong("not a folder")),
        Err(error) if error.raw_os_error() == Some(107) => {
            return Err(wrong(&format!("a mount that has died is still there: umount {}", place.display())));
        }
        Err(error) => return Err(wrong(&error.to_string())),
    };
    let above = fs::canonicalize(place).ok().and_then(|path| fs::metadata(path.parent()?).ok());
    let is_mount = above.is_some_and(|above| above.dev() != here.dev());
    let table = fs::read("/proc/self/mounts").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let mut here = fs::canonicalize(place).unwrap_or_else(|_| place.to_owned()).display().to_string();
    // As the table writes them.
    for special in ['\\', ' ', '\t', '\n'] {
        here = here.replace(special, &format!("\\{:03o}", u32::from(special)));
    }
    let mut points = table.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        Some((words.next()?, words.next()?))
    });
    match points.find(|(point, kind)| *point == here && kind.starts_with("fuse")) {
        Some(_) if is_mount => {
            Err(wrong("something is mounted there already; unmount it, or take another folder"))
        }
        _ => Ok(()),
    }
}

/// All servers of one keeper are one client. A mount for all users belongs to no job, wherever it was started.
fn client_config(mount: &Mount) -> Result<daos::ClientConfig, Failure> {
    let mut config = daos::client_config(Some(mount.timeout))?;
    if let Some(own) = &mut config.description {
        let keeper = format!(
            "{} {} {}",
            own.process.host,
            std::os::unix::process::parent_id(),
            mount.mountpoint.display()
        );
        own.identify_by(keeper.as_bytes());
        own.process.job.take_if(|_| mount.is_for_all);
    }
    Ok(config)
}

/// The path of the command line may have newer addresses than `earlier`. It may also have gone, or lead to another system.
fn connect(arguments: &Dfuse, mount: &Mount, earlier: Option<&System>) -> Result<(System, Client), Failure> {
    let named = arguments.system.dir.as_deref().or(arguments.system.agent_file.as_deref());
    let named = mount.directory.as_deref().or(named).map(as_typed);
    daos::set_warning_handler(|text| warn(&format!("dfuse: {text}")));
    let config = client_config(mount)?;
    #[allow(clippy::disallowed_methods, reason = "the mount lives in the real world")]
    let begun = Instant::now();
    let may_come = mount.is_from_table && mount.directory.as_ref().is_none_or(|folder| folder.is_dir());
    loop {
        let found = match (System::find(named.as_deref()), earlier) {
            (Ok(found), Some(earlier)) if found.system == earlier.system => Ok(found),
            (_, Some(earlier)) => Ok(earlier.clone()),
            (found, None) => found,
        };
        let connect = |system| {
            Client::connect_with(&system, FabricChoice::Nearest, config.clone())
                .map(|client| (system, client))
        };
        match found.and_then(connect) {
            // When the machine starts, the engine may come later.
            Err(_) if may_come && begun.elapsed() < mount.timeout => {
                #[allow(clippy::disallowed_methods, reason = "nothing else happens here yet")]
                thread::sleep(LOOK_EVERY);
            }
            connected => {
                let (system, client) = connected?;
                client.caller().traffic().time_engines();
                client.use_data_threads(mount.data_threads.map_or_else(DataThreads::from_environment, Ok)?);
                return Ok((system, client));
            }
        }
    }
}

/// Mounts, unless another `dfuse` has done so meanwhile. A lock of the folder makes that one step.
fn attach_alone(mount: &Mount, place: &Path) -> Result<(Device, Features, Invalidator), Failure> {
    let folder = fs::File::open(place);
    // Whoever can read the folder can hold its lock, and must not prevent the mount.
    for _ in 0..LOCK_ATTEMPTS {
        if !matches!(folder.as_ref().map(fs::File::try_lock), Ok(Err(fs::TryLockError::WouldBlock))) {
            break;
        }
        #[allow(clippy::disallowed_methods, reason = "nothing else happens here yet")]
        thread::sleep(LOCK_PAUSE);
    }
    unless_mounted(&mount.mountpoint)?;
    attach(mount, place).map_err(|error| cannot_mount(mount, &error))
}

fn cannot_mount(mount: &Mount, error: &io::Error) -> Failure {
    let message = format!("cannot mount at {}: {error}", mount.mountpoint.display());
    Failure::new(error.raw_os_error().unwrap_or(5), message)
}

/// Mounts, and agrees with the kernel on features.
fn attach(mount: &Mount, place: &Path) -> io::Result<(Device, Features, Invalidator)> {
    let (words, wanted) = wishes(mount);
    let descriptor =
        mounting::mount(place, &mounting::Options { source: &mount.name(), subtype: "dfuse", words })?;
    let device = mounting::device_at(place);
    greet(descriptor, wanted, place)
        .inspect_err(|_| drop(device.and_then(|device| mounting::unmount(&device))))
}

/// The kernel's options for a mount, and the features to ask for.
fn wishes(mount: &Mount) -> (Vec<&str>, u64) {
    let mut words: Vec<&str> = mount.options.iter().map(String::as_str).collect();
    let mut wanted = feature::ASYNC_READ
        | feature::ASYNC_DIO
        | feature::PARALLEL_DIROPS
        | feature::DO_READDIRPLUS
        | feature::EXPORT_SUPPORT
        | feature::AUTO_INVAL_DATA
        | feature::CACHE_SYMLINKS
        | feature::DONT_MASK
        | feature::HAS_IOCTL_DIR
        | feature::HANDLE_KILLPRIV_V2
        | feature::SETXATTR_EXT;
    if env::var_os(OLD_KERNEL).is_none() {
        wanted |= feature::DIRECT_IO_ALLOW_MMAP | feature::HAS_RESEND;
    }
    match mount.is_read_only {
        // The kernel keeps its locks to itself.
        true => words.push("ro"),
        false => wanted |= feature::POSIX_LOCKS | feature::FLOCK_LOCKS,
    }
    words.extend(mount.is_for_all.then_some("allow_other"));
    // Root may do everything in any case, and is spared a look at the permissions of each folder.
    if mount.is_for_all || !rustix::process::getuid().is_root() {
        words.push("default_permissions");
        wanted |= feature::POSIX_ACL;
    }
    (words, wanted)
}

fn greet(descriptor: OwnedFd, wanted: u64, place: &Path) -> io::Result<(Device, Features, Invalidator)> {
    let device = Device::new(descriptor)?;
    let (features, invalidator) = (fuse::handshake(&device, wanted)?, Invalidator::start(&device)?);
    // Other users' mounts keep the kernel's default.
    let _ = mounting::widen_read_ahead(place);
    Ok((device, features, invalidator))
}

/// Keeps the memory of large requests and of reading ahead while they go on, because fresh memory costs more than filling it.
async fn keep_buffers(relay: Rc<Relay>, originals: Rc<Originals>, env: daos::ClientEnv) {
    const KEPT_BYTES: usize = 240 << 20;
    const IDLE: Duration = Duration::from_secs(5);
    daos_xstream::keep_further_buffers(KEPT_BYTES);
    loop {
        env.clock().sleep_until(env.clock().now() + IDLE).await;
        daos_xstream::free_idle_buffers();
        relay.device.free_idle_buffers();
        originals.free_spare();
    }
}

/// Tells the services that the mount lives. Otherwise they would close its handle, some time after a restart of the engine.
async fn say_hello(kernel: Rc<Kernel>) {
    let (tree, clock) = (&kernel.tree, kernel.tree.env.clock());
    loop {
        clock.sleep_until(clock.now() + HELLO_EVERY).await;
        if kernel.has_ended() {
            return;
        }
        // The next call that needs an engine hears of trouble.
        let session = tree.session();
        if let Ok(Ok(true)) = timeout(clock, clock.now() + HELLO_MAX, session.say_hello()).await {
            locks::end_owed(tree).await;
        }
        // Its user may have lost access, and the kernel would never ask.
        if tree.is_without_opens && session.is_lost() && !session.is_uncached.replace(true) {
            for number in tree.nodes.numbers().into_iter().take_while(|_| tree.session().is_lost()) {
                tree.invalidator.drop_pages(number).await;
            }
        }
    }
}

/// Stores what was gathered, and gives everything back.
async fn finish(kernel: Rc<Kernel>, tree: Rc<Tree>) -> Result<(), Failure> {
    let (env, session, settings) = (tree.env.clone(), tree.session(), tree.settings.clone());
    let has_lost_changes = tree.has_lost_changes.get();
    let work = spawn_joined(env.scheduler(), Class::Foreground, "end", async move {
        let tree = &kernel.tree;
        kernel.drained().await;
        // The kernel drops the releases that it had not sent. The engines find out by themselves what they cannot be told.
        join_all(tree.files.all().into_iter().map(|handle| files::close(tree, handle))).await;
        tree.session().top.fs.end().await
    });
    let (clock, name) = (env.clock(), settings.name());
    let ended = match ending::while_storing(&tree, work).await {
        Some(Ok(_)) if has_lost_changes => {
            Err(Failure::new(5, format!("{name}: changes that were not synced were lost in an eviction")))
        }
        Some(Ok(ended)) => ended.map_err(|error| Failure::new(error.errno(), format!("{name}: {error}"))),
        _ if settings.writes_back => return Err(Failure::new(5, ending::silence(&tree))),
        // Nothing that was acknowledged depends on it.
        _ => return Ok(()),
    };
    let closed = timeout(clock, clock.now() + FAREWELL, session.close()).await.unwrap_or(Ok(()));
    ended.and(closed.map_err(Failure::from))
}
