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
    /// The last object that was given, and the listing that goes on behind it.
    rest: RefCell<Option<(ObjectId, ObjectList<Objects<ClientEnv>>)>>,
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
            let mut list = match table.rest.take() {
                Some((last, list)) if Some(last) == after => list,
                _ => table.container.open.list_objects(table.epoch, after),
            };
            let page = list.next(ids.count()).await?;
            let next = page.last().and_then(|last| Position::holding(&last.to_bytes()));
            anchor.set(next.unwrap_or(Position::new(AT_END, 0)));
            table.rest.replace(page.last().map(|last| (*last, list)));
            count.set(page.len() as u32);
            ids.set(page.into_iter().map(short_id));
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
