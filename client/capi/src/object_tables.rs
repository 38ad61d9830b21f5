//! The objects of a snapshot. DAOS writes a table of them; here the targets are asked.

use std::{cell::RefCell, ffi::c_int, rc::Rc};

use daos::{ClientEnv, Epoch, ObjectId, ObjectList, Objects, ShortId};

use crate::{
    calls::begin,
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    listings::{AT_BEGINNING, AT_END, Position, WITHIN},
    memory::{self, Out, Outs},
    object_ids::short_id,
    snapshots,
    world::World,
};

struct Table {
    container: Rc<Container>,
    epoch: Epoch,
    rest: RefCell<Option<Rest>>,
}

/// A listing between two calls.
struct Rest {
    /// The last object that was given.
    last: ObjectId,
    /// Those that were listed, and not given yet.
    ahead: Vec<ObjectId>,
    list: ObjectList<Objects<ClientEnv>>,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_open(number: u64, epoch: u64, handle: *mut u64, event: *mut Event) -> c_int {
    let prepare = || {
        let handle = Out::needed(handle)?;
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Container>(number)?;
            let epoch = Epoch(snapshots::find(&container.open, epoch, None).await?);
            handle.set(world.keep(number, Table { container, epoch, rest: RefCell::default() })?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_close(table: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe {
        begin(Style::Daos, event, || {
            Ok(async move |world: Rc<World>| world.release::<Table>(table).map(drop))
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_list(
    table: u64,
    ids: *mut ShortId,
    count: *mut u32,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: C says that they are there.
        let ((room, count), (from, anchor)) =
            unsafe { (memory::in_and_out(count)?, memory::in_and_out(anchor)?) };
        let ids = Some(Outs::at(ids, room as usize)).filter(|ids| ids.count() > 0).ok_or(Fault::INVAL)?;
        Ok(async move |world: Rc<World>| {
            let table = world.get::<Table>(table)?;
            let after = match from.kind {
                AT_BEGINNING => None,
                WITHIN => Some(ObjectId::from_bytes(from.held()?).ok_or(Fault::INVAL)?),
                _ => {
                    count.set(0);
                    return Ok(());
                }
            };
            let (mut page, mut list) = match table.rest.take() {
                Some(rest) if Some(rest.last) == after => (rest.ahead, rest.list),
                _ => (Vec::new(), table.container.open.list_objects(table.epoch, after)),
            };
            // One more than fits, so that the last IDs come with the end: mpifileutils takes a call without any for an empty container.
            while page.len() <= ids.count() {
                let more = list.next(ids.count() + 1 - page.len()).await?;
                if more.is_empty() {
                    break;
                }
                page.extend(more);
            }
            let ahead = page.split_off(page.len().min(ids.count()));
            let last = page.last().copied().filter(|_| !ahead.is_empty());
            let next = last.and_then(|last| Position::holding(&last.to_bytes()));
            anchor.set(next.unwrap_or(Position::new(AT_END, 0)));
            table.rest.replace(last.map(|last| Rest { last, ahead, list }));
            count.set(page.len() as u32);
            ids.set(page.into_iter().map(short_id));
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
