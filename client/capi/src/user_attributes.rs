//! The attributes that users give to pools and containers.

use std::{
    collections::BTreeMap,
    ffi::{c_char, c_int, c_void},
    rc::Rc,
};

use crate::{
    calls::begin,
    containers::Container,
    events::Event,
    fault::{Fault, Style},
    memory::{self, Memory, Outs},
    pools::Pool,
    world::World,
};

/// Attributes of one call, at most.
const NAMES_MAX: c_int = 1 << 16;
/// Larger values are refused without a copy. The service has a lower limit.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// What has the attributes.
#[derive(Clone, Copy)]
enum Holder {
    Pool(u64),
    Container(u64),
}

impl Holder {
    /// Those of these names, or all without any. Fails if all are missing.
    async fn get(self, world: &World, names: &[String]) -> Result<BTreeMap<String, Vec<u8>>, Fault> {
        let found = match self {
            Self::Pool(pool) => world.get::<Pool>(pool)?.open.handle().attributes_get(names.to_vec()).await,
            Self::Container(container) => {
                world.get::<Container>(container)?.open.handle().attributes_get(names.to_vec()).await
            }
        };
        let found: BTreeMap<_, _> = found.map_err(Fault::of)?.into_iter().collect();
        if found.is_empty() && !names.is_empty() { Err(Fault::NONEXIST) } else { Ok(found) }
    }

    async fn set(self, world: &World, changes: Vec<(String, Option<Vec<u8>>)>) -> Result<(), Fault> {
        let done = match self {
            Self::Pool(pool) => world.get::<Pool>(pool)?.open.handle().attributes_set(changes).await,
            Self::Container(container) => {
                world.get::<Container>(container)?.open.handle().attributes_set(changes).await
            }
        };
        done.map_err(Fault::of)
    }
}

/// Names as a program passes them: how many, and where.
type Names = (c_int, *const *const c_char);

/// # Safety
///
/// They are null, or so many strings are there.
unsafe fn names_of((count, names): Names) -> Result<Vec<String>, Fault> {
    if !(1..=NAMES_MAX).contains(&count) {
        return Err(Fault::INVAL);
    }
    // SAFETY: the caller says so.
    unsafe { memory::array(names, count as usize)?.into_iter().map(|name| memory::text(name)).collect() }
}

/// # Safety
///
/// All pointers are null, or there until the call is done. The same holds for the next three functions.
unsafe fn list(holder: Holder, buffer: *mut c_void, size: *mut usize, event: *mut Event) -> c_int {
    let prepare = || {
        // SAFETY: the caller says so.
        let (length, size) = unsafe { memory::in_and_out(size) }?;
        // SAFETY: the caller says so.
        let room = unsafe { Memory::room(buffer, length) }?;
        Ok(async move |world: Rc<World>| {
            size.set(room.write_names(holder.get(&world, &[]).await?.keys().map(String::as_bytes)) as usize);
            Ok(())
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

unsafe fn get(
    holder: Holder,
    names: Names,
    buffers: *const *mut c_void,
    sizes: *mut usize,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        // SAFETY: the caller says so.
        let (names, rooms) = unsafe {
            let names = names_of(names)?;
            let buffers = memory::array(buffers, if buffers.is_null() { 0 } else { names.len() })?;
            let rooms = buffers.into_iter().zip(memory::array(sizes, names.len())?);
            (names, rooms.map(|(start, size)| Memory::room(start, size)).collect::<Result<Vec<_>, _>>()?)
        };
        let sizes = Outs::at(sizes, names.len());
        Ok(async move |world: Rc<World>| {
            let found = holder.get(&world, &names).await?;
            let values = names.iter().map(|name| found.get(name).map_or(&[][..], Vec::as_slice));
            rooms.iter().zip(values.clone()).for_each(|(room, value)| room.write(value));
            sizes.set(values.map(<[u8]>::len));
            Ok(())
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

unsafe fn set(
    holder: Holder,
    names: Names,
    values: *const *const c_void,
    sizes: *const usize,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        let mut changes = Vec::new();
        // SAFETY: the caller says so.
        unsafe {
            let names = names_of(names)?;
            let values =
                memory::array(values, names.len())?.into_iter().zip(memory::array(sizes, names.len())?);
            for (name, (start, size)) in names.into_iter().zip(values) {
                let value =
                    Memory::at(start, size).ok().filter(|_| size <= VALUE_BYTES_MAX).ok_or(Fault::INVAL)?;
                changes.push((name, Some(value.to_vec())));
            }
        }
        Ok(async move |world: Rc<World>| holder.set(&world, changes).await)
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

unsafe fn remove(holder: Holder, names: Names, event: *mut Event) -> c_int {
    let prepare = || {
        // SAFETY: the caller says so.
        let names = unsafe { names_of(names) }?;
        Ok(async move |world: Rc<World>| {
            let found = holder.get(&world, &names).await?;
            holder.set(&world, found.into_keys().map(|name| (name, None)).collect()).await
        })
    };
    // SAFETY: the caller says so.
    unsafe { begin(Style::Daos, event, prepare) }
}

/// The four functions of C for one kind of holder.
macro_rules! functions {
    ($holder:path: $list:ident $get:ident $set:ident $remove:ident) => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $list(
            handle: u64,
            buffer: *mut c_void,
            size: *mut usize,
            event: *mut Event,
        ) -> c_int {
            // SAFETY: C says what they are.
            unsafe { list($holder(handle), buffer, size, event) }
        }

        #[unsafe(no_mangle)]
        unsafe extern "C" fn $get(
            handle: u64,
            count: c_int,
            names: *const *const c_char,
            buffers: *const *mut c_void,
            sizes: *mut usize,
            event: *mut Event,
        ) -> c_int {
            // SAFETY: C says what they are.
            unsafe { get($holder(handle), (count, names), buffers, sizes, event) }
        }

        #[unsafe(no_mangle)]
        unsafe extern "C" fn $set(
            handle: u64,
            count: c_int,
            names: *const *const c_char,
            values: *const *const c_void,
            sizes: *const usize,
            event: *mut Event,
        ) -> c_int {
            // SAFETY: C says what they are.
            unsafe { set($holder(handle), (count, names), values, sizes, event) }
        }

        #[unsafe(no_mangle)]
        unsafe extern "C" fn $remove(
            handle: u64,
            count: c_int,
            names: *const *const c_char,
            event: *mut Event,
        ) -> c_int {
            // SAFETY: C says what they are.
            unsafe { remove($holder(handle), (count, names), event) }
        }
    };
}

functions!(Holder::Pool: daos_pool_list_attr daos_pool_get_attr daos_pool_set_attr daos_pool_del_attr);
functions!(Holder::Container: daos_cont_list_attr daos_cont_get_attr daos_cont_set_attr daos_cont_del_attr);
