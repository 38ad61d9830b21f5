//! Mounts that open their pool and container by themselves.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
};

use daos::System;
use serde::{Deserialize, Serialize};

use crate::{
    calls::{Call, begin, wait},
    container_properties::NewContainer,
    containers::{self, Container},
    events::Event,
    fault::{Fault, Style},
    global::{Parcel, unpack},
    library,
    memory::{self, Out, Piece},
    mounts::{self, Attributes, Mount, View, mount_open, new_container, unmount, with_sys_flags},
    pools::{self, Pool},
    world::{NOBODY, World},
};

/// What to connect to.
struct Connection {
    system: System,
    pool: String,
    container: String,
    view: View,
    /// What is made if there is no such container, or why that cannot be.
    new: Option<Result<NewContainer, Fault>>,
}

/// Starts the client. Without `dfs_init` DAOS says `EACCES`.
fn started(system: Result<System, Fault>) -> Result<System, Fault> {
    system.map_err(|fault| if fault == Fault::UNINIT { Fault::Posix(libc::EACCES) } else { fault })
}

impl Connection {
    /// # Safety
    ///
    /// The names are null, or end with a zero.
    unsafe fn new([pool, system, container]: [*const c_char; 3], view: View) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let (pool, system, container) =
            unsafe { (memory::text(pool)?, memory::optional_text(system)?, memory::text(container)?) };
        Ok(Self { system: started(library::start(system.as_deref()))?, pool, container, view, new: None })
    }

    fn connect(self, mounted: *mut u64) -> Result<impl Call, Fault> {
        let mounted = Out::needed(mounted)?;
        Ok(async move |world: Rc<World>| {
            let connect = async |is_writable| {
                pools::connect(&world, self.system.clone(), &self.pool, is_writable).await
            };
            let pool = match connect(self.view.is_writable() || self.new.is_some()).await {
                // The list of a container decides who may write to it.
                Err(Fault::Posix(libc::EACCES)) => connect(false).await?,
                pool => pool?,
            };
            let pool = world.keep(NOBODY, pool)?;
            let mount = self.mount(&world, pool).await;
            if mount.is_err() {
                let _ = world.release::<Pool>(pool)?.close().await;
            }
            mounted.set(mount?);
            Ok(())
        })
    }

    async fn mount(&self, world: &World, pool: u64) -> Result<u64, Fault> {
        let open =
            async || containers::open(world, pool, &self.container, self.view.is_writable(), None).await;
        let opened = match (open().await, &self.new) {
            (Err(Fault::Posix(libc::ENOENT)), Some(new)) => {
                match new.as_ref().map_err(|fault| *fault)?.create(world, pool).await {
                    // Another process may have been faster.
                    Ok(_) | Err(Fault::Posix(libc::EEXIST)) => open().await?,
                    Err(fault) => return Err(fault),
                }
            }
            (opened, _) => opened?,
        };
        let container = world.keep(pool, opened)?;
        match mount_open(world, container, self.view.clone()).await {
            Ok(mount) => {
                world.get::<Mount>(mount)?.is_connected.set(true);
                Ok(mount)
            }
            failed => world.release::<Container>(container)?.or_close(failed).await,
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_connect(
    pool: *const c_char,
    system: *const c_char,
    container: *const c_char,
    flags: c_int,
    attributes: *const Attributes,
    mounted: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that they are strings.
        let mut connection = unsafe { Connection::new([pool, system, container], View::of(flags)) }?;
        if flags & libc::O_CREAT != 0 {
            // SAFETY: C says that they are null, or there.
            connection.new = Some(unsafe { new_container(Some(connection.container.clone()), attributes) });
        }
        connection.connect(mounted)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_connect_snap(
    pool: *const c_char,
    system: *const c_char,
    container: *const c_char,
    _flags: c_int,
    epoch: u64,
    name: *const c_char,
    mounted: *mut u64,
) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: C says that they are strings.
        unsafe {
            Connection::new([pool, system, container], View::Snapshot(epoch, memory::optional_text(name)?))
        }?
        .connect(mounted)
    })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_disconnect(mount: u64) -> c_int {
    wait(Style::Posix, || {
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Mount>(mount)?.container;
            let (pool, unmounted) = (world.owner_of(container)?, unmount(&world, mount, true).await);
            // With the mount or open files left, the last `dfs_fini` closes both.
            let Ok(container) = world.release::<Container>(container) else { return unmounted };
            let closed = unmounted.and(container.close().await);
            match world.release::<Pool>(pool) {
                Ok(pool) => closed.and(pool.close().await),
                Err(_) => closed,
            }
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_destroy(
    pool: *const c_char,
    system: *const c_char,
    container: *const c_char,
    force: c_int,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are strings.
        let Connection { pool, container, .. } =
            unsafe { Connection::new([pool, system, container], View::of(libc::O_RDWR)) }?;
        Ok(async move |world: Rc<World>| {
            let pool = world.client.pool_connect(&pool).await?;
            let destroyed = pool.container_destroy(&container, force != 0).await;
            Ok(destroyed.and(pool.disconnect().await)?)
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Posix, event, prepare) }
}

/// What other processes need for the same mount, if they have nothing open.
#[derive(Serialize, Deserialize)]
struct Global {
    pool: pools::Global,
    mount: mounts::Global,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_local2global_all(mount: u64, global: *mut Piece) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: it is there while this lasts.
        let parcel = unsafe { Parcel::at(global) }?;
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            let pool = pools::Global::of(&*world.get::<Pool>(world.owner_of(mount.container)?)?);
            parcel.fill(&Global { pool, mount: mounts::Global::of(&world, &mount)? })
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_global2local_all(flags: c_int, global: Piece, mounted: *mut u64) -> c_int {
    wait(Style::Posix, || {
        // SAFETY: it is there while this lasts.
        let Global { pool, mount } = unsafe { unpack(global) }?;
        let (system, view) = (started(library::start_described(pool.system))?, mount.view(flags));
        Connection {
            system,
            pool: pool.pool.to_string(),
            container: mount.container.to_string(),
            view,
            new: None,
        }
        .connect(mounted)
    })
}

/// The handles that a mount lends.
#[derive(Clone, Copy)]
enum Lent {
    Pool,
    Container,
}

/// A handle goes to the program, or comes back.
enum Loan {
    Out(Out<u64>),
    Back(u64),
}

fn lend(mount: u64, which: Lent, loan: Result<Loan, Fault>) -> c_int {
    wait(Style::Posix, || {
        let loan = loan?;
        Ok(async move |world: Rc<World>| {
            let mount = world.get::<Mount>(mount)?;
            let (count, number) = match which {
                Lent::Pool => (&mount.lent[0], world.owner_of(mount.container)?),
                Lent::Container => (&mount.lent[1], mount.container),
            };
            match loan {
                Loan::Out(place) => {
                    count.set(count.get().checked_add(1).ok_or(Fault::OVERFLOW)?);
                    place.set(number);
                }
                Loan::Back(returned) => {
                    count.set(count.get().checked_sub(1).filter(|_| returned == number).ok_or(Fault::INVAL)?)
                }
            }
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_pool_get(mount: u64, pool: *mut u64) -> c_int {
    lend(mount, Lent::Pool, Out::needed(pool).map(Loan::Out))
}

#[unsafe(no_mangle)]
extern "C" fn dfs_pool_put(mount: u64, pool: u64) -> c_int {
    lend(mount, Lent::Pool, Ok(Loan::Back(pool)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_cont_get(mount: u64, container: *mut u64) -> c_int {
    lend(mount, Lent::Container, Out::needed(container).map(Loan::Out))
}

#[unsafe(no_mangle)]
extern "C" fn dfs_cont_put(mount: u64, container: u64) -> c_int {
    lend(mount, Lent::Container, Ok(Loan::Back(container)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_connect(
    pool: *const c_char,
    system: *const c_char,
    container: *const c_char,
    flags: c_int,
    sys_flags: c_int,
    attributes: *const Attributes,
    mounted: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    with_sys_flags(sys_flags, || unsafe { dfs_connect(pool, system, container, flags, attributes, mounted) })
}

#[unsafe(no_mangle)]
extern "C" fn dfs_sys_disconnect(mount: u64) -> c_int {
    dfs_disconnect(mount)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_local2global_all(mount: u64, global: *mut Piece) -> c_int {
    // SAFETY: C says that it is there.
    unsafe { dfs_local2global_all(mount, global) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dfs_sys_global2local_all(
    flags: c_int,
    sys_flags: c_int,
    global: Piece,
    mounted: *mut u64,
) -> c_int {
    // SAFETY: C says what they are.
    with_sys_flags(sys_flags, || unsafe { dfs_global2local_all(flags, global, mounted) })
}
