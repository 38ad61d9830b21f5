//! Object IDs of 128 bits.
//!
//! An object whose own ID does not fit gets an **alias**: its type, a class that does not exist, and a hash.
//!
//! # Invariant
//!
//! * An object has the same alias in all processes. One that meets an unknown alias looks for it among the container's objects.

use std::{
    collections::BTreeMap,
    ffi::{c_char, c_int},
    rc::Rc,
    sync::{Mutex, PoisonError},
};

use daos::{
    At, ObjectClass, ObjectId, ObjectType, ShortId,
    class::{S1, SX},
};

use crate::{
    calls::{begin, guarded, wait},
    classes::{class_of, number_of},
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    memory::{self, Out},
    world::World,
};

/// In place of the redundancy.
const ALIAS: u8 = 0xff;
/// `DAOS_OCH_SHD_TINY`, and the hints that ask for more.
const ONE_GROUP: u16 = 1 << 5;
const MANY_GROUPS: u16 = 0xf << 6;

/// The aliases that this process has given out or looked for.
static ALIASES: Mutex<BTreeMap<ShortId, ObjectId>> = Mutex::new(BTreeMap::new());

fn alias_of(id: ObjectId) -> ShortId {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let (high, middle, lo) = id.to_parts();
    let hash = (high.wrapping_mul(ODD).rotate_left(32) ^ middle).wrapping_mul(ODD) >> 16;
    ShortId { lo, hi: u64::from(ShortId::type_number_of(id)) << 56 | u64::from(ALIAS) << 48 | hash }
}

/// What a program calls an object.
pub fn short_id(id: ObjectId) -> ShortId {
    ShortId::of(id).unwrap_or_else(|| {
        ALIASES.lock().unwrap_or_else(PoisonError::into_inner).insert(alias_of(id), id);
        alias_of(id)
    })
}

/// The object that a program means.
pub async fn resolve(container: &Container, short: ShortId) -> Result<ObjectId, Fault> {
    if (short.hi >> 48) as u8 != ALIAS {
        return short.object_id().ok_or(Fault::INVAL);
    }
    let known = || ALIASES.lock().unwrap_or_else(PoisonError::into_inner).get(&short).copied();
    let mut objects = container.open.list_objects(At::Auto, None);
    loop {
        if let Some(id) = known() {
            return Ok(id);
        }
        // All that it passes are noted: the program is likely to ask for them next.
        if objects.next(usize::MAX).await?.into_iter().map(short_id).collect::<Vec<_>>().is_empty() {
            return Err(Fault::NONEXIST);
        }
    }
}

/// The class of an object for which the program names none.
fn usual_class(container: &Container, object_type: ObjectType, hints: u16) -> u32 {
    let own = number_of(ObjectClass(container.open.handle().properties().object_class));
    match (hints & ONE_GROUP != 0, hints & MANY_GROUPS != 0) {
        (false, false) if own != 0 => own,
        (false, false) if object_type == ObjectType::Document => number_of(S1),
        (true, _) => number_of(S1),
        (false, _) => number_of(SX),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_generate_oid2(
    container: u64,
    id: *mut ShortId,
    object_type: u32,
    class: u32,
    hints: u16,
    _reserved: u32,
) -> c_int {
    wait(Style::Daos, || {
        // SAFETY: C says that it is there.
        let (given, id) = unsafe { memory::in_and_out(id) }?;
        let (number, named) = (u8::try_from(object_type).map_err(|_| Fault::INVAL)?, class_of(class)?);
        let object_type = given.with(number, number_of(S1)).object_id().ok_or(Fault::INVAL)?.object_type();
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Container>(container)?;
            id.set(
                given.with(
                    number,
                    named.map_or_else(|| usual_class(&container, object_type, hints), number_of),
                ),
            );
            Ok(())
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_id_parse(text: *const c_char, id: *mut ShortId) -> c_int {
    guarded(Style::Daos, || {
        // SAFETY: C says that it is a string.
        let parsed = daos::parse_object_id(&unsafe { memory::text(text) }?).map_err(|_| Fault::INVAL)?;
        Out::needed(id)?.set(short_id(parsed));
        Ok(())
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_cont_alloc_oids(
    container: u64,
    count: u64,
    first: *mut u64,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let first = Out::needed(first).ok().filter(|_| count > 0).ok_or(Fault::INVAL)?;
        Ok(async move |world: Rc<World>| {
            let container = world.get::<Container>(container)?;
            container.check_changes()?;
            first.set(container.open.objects().allocate_numbers(count).await?);
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
