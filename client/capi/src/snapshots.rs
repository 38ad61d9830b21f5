//! Snapshots of containers.

use std::{
    ffi::{c_char, c_int},
    rc::Rc,
    time::Duration,
};

use daos::{Container as Open, Label, SnapshotEntry};
use daos_xstream::{Clock, Env, timeout};

use crate::{
    calls::begin,
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    listings::{AT_END, Position, WITHIN},
    memory::{self, Memory, Out, Outs},
    object_tables::forget_marks,
    world::World,
};

/// `DAOS_SNAP_OPT_CR`.
const CREATE: u32 = 1;
/// `DAOS_SNAP_OPT_OIT`. Objects can be listed in every snapshot.
const WITH_OBJECT_TABLE: u32 = 2;
/// Room that a program has for a name.
const NAME_BYTES: usize = 128;
/// Names in one answer, at most.
const NAMES_MAX: usize = 1 << 16;
/// How long the marks of destroyed snapshots are waited for.
const FORGETTING_MAX: Duration = Duration::from_secs(2);

fn name_of(snapshot: &SnapshotEntry) -> Option<&str> {
    snapshot.name.as_ref().map(Label::as_str)
}

/// The epoch of the snapshot that has this epoch, or with 0 this name.
pub async fn find(open: &Open, epoch: u64, name: Option<&str>) -> Result<u64, Fault> {
    if epoch == 0 && name.is_none() {
        return Err(Fault::INVAL);
    }
    let is_it = |snapshot: &&SnapshotEntry| {
        if epoch == 0 { name_of(snapshot) == name } else { snapshot.epoch.0 == epoch }
    };
    open.snapshot_list().await?.iter().find(is_it).map(|snapshot| snapshot.epoch.0).ok_or(Fault::NONEXIST)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_create_snap(
    container: u64,
    epoch: *mut u64,
    name: *const c_char,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { daos_cont_create_snap_opt(container, epoch, name, CREATE, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_create_snap_opt(
    container: u64,
    epoch: *mut u64,
    name: *const c_char,
    options: u32,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        if options & !WITH_OBJECT_TABLE != CREATE {
            return Err(Fault::INVAL);
        }
        // SAFETY: C says that it is a string.
        let (name, epoch) = (unsafe { memory::optional_text(name) }?, Out::needed(epoch)?);
        Ok(async move |world: Rc<World>| {
            let open = &world.get::<Container>(container)?.open;
            let taken = match name.filter(|name| !name.is_empty()) {
                Some(name) => open.snapshot_create_named(None, &name).await?,
                None => open.snapshot_create(None).await?,
            };
            epoch.set(taken.0);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_list_snap(
    container: u64,
    count: *mut c_int,
    epochs: *mut u64,
    names: *const *mut c_char,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are there.
        let ((room, count), (from, anchor)) =
            unsafe { (memory::in_and_out(count)?, memory::in_and_out(anchor)?) };
        let room = if epochs.is_null() {
            0
        } else {
            usize::try_from(room).map_err(|_| Fault::INVAL)?.min(NAMES_MAX)
        };
        // SAFETY: C says that each of so many names is null, or has room.
        let names = unsafe {
            let places = memory::array(names, if names.is_null() { 0 } else { room })?;
            places
                .into_iter()
                .map(|place| Memory::room(place.cast(), NAME_BYTES))
                .collect::<Result<Vec<_>, _>>()?
        };
        let epochs = Outs::at(epochs, room);
        Ok(async move |world: Rc<World>| {
            let mut snapshots = world.get::<Container>(container)?.open.snapshot_list().await?;
            // Without room the caller asks how many there are.
            if room == 0 {
                count.set(snapshots.len() as c_int);
                anchor.set(Position::new(AT_END, 0));
                return Ok(());
            }
            snapshots.retain(|snapshot| from.kind != WITHIN || snapshot.epoch.0 > from.number);
            let last = snapshots.get(room - 1).filter(|_| snapshots.len() > room);
            anchor.set(last.map_or(Position::new(AT_END, 0), |last| Position::new(WITHIN, last.epoch.0)));
            count.set(snapshots.len().min(room) as c_int);
            epochs.set(snapshots.iter().map(|snapshot| snapshot.epoch.0));
            for (place, snapshot) in names.iter().zip(&snapshots) {
                place.write_names([name_of(snapshot).unwrap_or_default().as_bytes()]);
            }
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// `daos_epoch_range_t`.
#[repr(C)]
struct Epochs {
    first: u64,
    last: u64,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_destroy_snap(container: u64, epochs: Epochs, event: *mut Event) -> c_int {
    let prepare = || {
        let Epochs { first, last } = epochs;
        if first > last {
            return Err(Fault::INVAL);
        }
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Container>(container)?;
            let open = &container.open;
            let mut snapshots = open.snapshots().await?;
            snapshots.retain(|epoch| (first..=last).contains(&epoch.0));
            if snapshots.is_empty() && first == last {
                return Err(Fault::NONEXIST);
            }
            for epoch in &snapshots {
                open.snapshot_destroy(*epoch).await?;
            }
            let forget = async {
                for epoch in snapshots {
                    forget_marks(&container, epoch).await?;
                }
                Ok::<(), Fault>(())
            };
            // The snapshots are gone, and marks that stay only take space.
            let clock = world.client.env().clock();
            let _ = timeout(clock, clock.now() + FORGETTING_MAX, forget).await;
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
