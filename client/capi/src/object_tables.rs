//! The objects of a snapshot. DAOS writes a table of them; here the targets are asked.
//!
//! Only marks are stored: in a key-value store for each snapshot, by object ID. Tables do not list those stores.

use std::{
    cell::RefCell,
    ffi::{c_char, c_int},
    ptr,
    rc::Rc,
};

use daos::{ClientEnv, Epoch, ObjectId, ObjectList, ObjectType, Objects, ShortId};
use daos_dsr::class::{S1, object_id};
use daos_xstream::join_all;

use crate::{
    calls::begin,
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    listings::{AT_BEGINNING, AT_END, Position, WITHIN},
    memory::{self, Out, Outs, Piece},
    object_ids::{resolve, short_id},
    objects::Kv,
    snapshots,
    world::World,
};

/// `DAOS_OIT_MARKER_MAX_LEN`.
const MARK_BYTES_MAX: usize = 32;
/// The only key of a table that was destroyed.
const DESTROYED: &[u8] = b"destroyed";
/// Objects whose marks are read at the same time.
const MARKS_AT_ONCE: usize = 256;

/// `daos_oit_filter_cb`.
type Callback = unsafe extern "C" fn(ShortId, *mut Piece) -> c_int;

/// Which objects a listing gives.
#[derive(Clone, Copy)]
enum Filter {
    All,
    Unmarked,
    Chosen(Callback),
}

/// Programs in C cannot make such an ID.
fn marks_id(epoch: u64) -> ObjectId {
    object_id(ObjectType::KeyValue, S1, (u32::MAX, u64::MAX, epoch))
}

fn marks(container: &Container, epoch: Epoch) -> Result<Kv, Fault> {
    Ok(Kv::open(container.open.objects(), marks_id(epoch.0))?)
}

async fn stored(container: &Container, epoch: Epoch, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
    match container.open.handle().is_timed() {
        true => Ok(marks(container, epoch)?.get(Epoch::MAX, key).await?.value()),
        false => Ok(None),
    }
}

/// Frees the marks of a snapshot, if it has some.
pub async fn forget_marks(container: &Container, epoch: Epoch) -> Result<(), Fault> {
    let marks = marks(container, epoch)?;
    if container.open.handle().is_timed()
        && !marks.list(Epoch::MAX, &Default::default(), 1).await?.items.is_empty()
    {
        marks.punch(Epoch::MAX).await?;
    }
    Ok(())
}

struct Table {
    container: Rc<Container>,
    epoch: Epoch,
    rest: RefCell<Option<Rest>>,
}

impl Table {
    async fn filtered(&self, mut objects: Vec<ObjectId>, filter: Filter) -> Result<Vec<ObjectId>, Fault> {
        objects.retain(|id| *id != marks_id(id.to_parts().2));
        if matches!(filter, Filter::All) {
            return Ok(objects);
        }
        let mut kept = Vec::new();
        for objects in objects.chunks(MARKS_AT_ONCE) {
            let read = async |id: &ObjectId| stored(&self.container, self.epoch, &id.to_bytes()).await;
            for (id, mark) in objects.iter().zip(join_all(objects.iter().map(read)).await) {
                let mut mark = mark?;
                let mut piece = mark.as_mut().map(|mark| Piece {
                    start: mark.as_mut_ptr().cast(),
                    capacity: mark.len(),
                    length: mark.len(),
                });
                let verdict = match filter {
                    // SAFETY: C says that it is such a function. The mark outlives the call.
                    Filter::Chosen(choose) => unsafe {
                        choose(short_id(*id), piece.as_mut().map_or(ptr::null_mut(), ptr::from_mut))
                    },
                    _ => piece.is_none().into(),
                };
                match verdict {
                    ..0 => return Err(Fault::Daos(verdict.saturating_neg())),
                    0 => {}
                    _ => kept.push(*id),
                }
            }
        }
        Ok(kept)
    }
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
            if stored(&container, epoch, DESTROYED).await?.is_some() {
                return Err(Fault::NONEXIST);
            }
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
unsafe extern "C" fn daos_cont_snap_oit_create(
    number: u64,
    epoch: u64,
    _name: *const c_char,
    event: *mut Event,
) -> c_int {
    let create = async move |world: Rc<World>| {
        let container = world.get::<Container>(number)?;
        let epoch = Epoch(snapshots::find(&container.open, epoch, None).await?);
        match stored(&container, epoch, DESTROYED).await? {
            Some(_) => forget_marks(&container, epoch).await,
            None => Ok(()),
        }
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, || Ok(create)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_snap_oit_destroy(number: u64, table: u64, event: *mut Event) -> c_int {
    let destroy = async move |world: Rc<World>| {
        let (container, table) = (world.get::<Container>(number)?, world.get::<Table>(table)?);
        if container.open.handle().container() != table.container.open.handle().container() {
            return Err(Fault::INVAL);
        }
        container.check_changes()?;
        forget_marks(&container, table.epoch).await?;
        Ok(marks(&container, table.epoch)?.put(Epoch::MAX, DESTROYED, &[1]).await?)
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, || Ok(destroy)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_mark(table: u64, id: ShortId, mark: *const Piece, event: *mut Event) -> c_int {
    let prepare = || {
        // SAFETY: C says that it is there.
        let mark =
            (!mark.is_null()).then(|| unsafe { memory::key(mark) }.map_err(|_| Fault::INVAL)).transpose()?;
        if mark.as_ref().is_some_and(|mark| !(1..=MARK_BYTES_MAX).contains(&mark.len())) {
            return Err(Fault::INVAL);
        }
        Ok(async move |world: Rc<World>| {
            let Table { container, epoch, .. } = &*world.get::<Table>(table)?;
            container.check_changes()?;
            let (id, marks) = (resolve(container, id).await?, marks(container, *epoch)?);
            if container.open.objects().newest_change(*epoch, id).await? == Epoch::ZERO {
                return Err(Fault::NONEXIST);
            }
            Ok(match mark {
                Some(mark) => marks.put(Epoch::MAX, &id.to_bytes(), &mark).await,
                None => marks.remove(Epoch::MAX, &[&id.to_bytes()]).await,
            }?)
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_list(
    table: u64,
    ids: *mut ShortId,
    count: *mut u32,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { list(Filter::All, table, ids, count, anchor, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_list_unmarked(
    table: u64,
    ids: *mut ShortId,
    count: *mut u32,
    anchor: *mut Position,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { list(Filter::Unmarked, table, ids, count, anchor, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_oit_list_filter(
    table: u64,
    ids: *mut ShortId,
    count: *mut u32,
    anchor: *mut Position,
    choose: Option<Callback>,
    event: *mut Event,
) -> c_int {
    // SAFETY: C says what they are.
    unsafe { list(choose.map_or(Filter::All, Filter::Chosen), table, ids, count, anchor, event) }
}

/// # Safety
///
/// All is null, or there until the call is done.
unsafe fn list(
    filter: Filter,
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
                // Marks may have changed since.
                Some(rest) if Some(rest.last) == after && matches!(filter, Filter::All) => {
                    (rest.ahead, rest.list)
                }
                _ => (Vec::new(), table.container.open.list_objects(table.epoch, after)),
            };
            let mut skipped = 0;
            // One more than fits, so that the last IDs come with the end: mpifileutils takes a call without any for an empty container.
            while page.len() <= ids.count() {
                let more = list.next(ids.count() + 1 - page.len() + skipped).await?;
                if more.is_empty() {
                    break;
                }
                let (listed, kept) = (more.len(), table.filtered(more, filter).await?);
                skipped = (skipped + listed - kept.len()).min(MARKS_AT_ONCE);
                page.extend(kept);
            }
            let ahead = page.split_off(page.len().min(ids.count()));
            let last = page.last().copied().filter(|_| !ahead.is_empty());
            let next = last.and_then(|last| Position::holding(&last.to_bytes()));
            anchor.set(next.unwrap_or(Position::new(AT_END, 0)));
            table.rest.replace(last.filter(|_| matches!(filter, Filter::All)).map(|last| Rest {
                last,
                ahead,
                list,
            }));
            count.set(page.len() as u32);
            ids.set(page.into_iter().map(short_id));
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
