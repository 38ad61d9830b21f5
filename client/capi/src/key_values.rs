//! Key-value stores.

use std::{
    ffi::{c_char, c_int, c_void},
    rc::Rc,
};

use daos::{Epoch, ObjectType, ReadScope, ShortId, VALUE_BYTES_MAX};

use crate::{
    calls::begin,
    events::Event,
    fault::{Fault, Style},
    memory::{self, Memory},
    objects::{self, Access, check_demand, check_flags, condition, demand},
    transactions::{Transaction, begin_change},
    world::World,
};

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_open(
    container: u64,
    id: ShortId,
    mode: u32,
    handle: *mut u64,
    event: *mut Event,
) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { objects::open((container, id, mode), Some(ObjectType::KeyValue), handle, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_close(kv: u64, event: *mut Event) -> c_int {
    // SAFETY: the event is the caller's.
    unsafe { objects::daos_obj_close(kv, event) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_destroy(kv: u64, transaction: u64, event: *mut Event) -> c_int {
    let destroy = async move |world: Rc<World>| {
        let access = Access::to_change(&world, kv, transaction)?;
        access.object.kv()?;
        access.punch().await
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, || Ok(destroy)) }
}

/// A put of no bytes. It removes a value, but an insert leaves an empty one, which later conditions find.
async fn set_empty(access: Access, key: &[u8], demand: Option<bool>) -> Result<(), Fault> {
    let kv = access.object.kv()?;
    let change = async |transaction: &Transaction| {
        let found = transaction.read(kv.id(), ReadScope::Key(key), kv.get_bytes(Epoch::MAX, key)).await?;
        if let Err(fault) = check_demand(demand, found.is_some()) {
            return Ok(Err(fault));
        }
        let stays = demand == Some(false) || found.is_some_and(|value| value.is_empty());
        transaction.set(kv.id(), key, stays.then_some(&[])).map(Ok)
    };
    access.transact(change).await
}

/// Gives a key a value, or removes it.
async fn set(access: Access, key: &[u8], value: Option<&[u8]>, demand: Option<bool>) -> Result<(), Fault> {
    let kv = access.object.kv()?;
    if let (None, None, Some(value)) = (access.transaction(), demand, value) {
        return Ok(kv.put(Epoch::MAX, key, value).await?);
    }
    if let (None, None) = (access.transaction(), demand) {
        return Ok(Box::pin(kv.remove(Epoch::MAX, &[key])).await?);
    }
    let change = async |transaction: &Transaction| {
        if demand.is_some() {
            let found = transaction.read(kv.id(), ReadScope::Key(key), kv.get_bytes(Epoch::MAX, key)).await?;
            if let Err(fault) = check_demand(demand, found.is_some()) {
                return Ok(Err(fault));
            }
        }
        transaction.set(kv.id(), key, value).map(Ok)
    };
    Box::pin(access.transact(change)).await
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_put(
    kv: u64,
    transaction: u64,
    flags: u64,
    key: *const c_char,
    size: u64,
    value: *const c_void,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::DKEY_INSERT | condition::DKEY_UPDATE)?;
        let demand = demand(flags, condition::DKEY_INSERT, condition::DKEY_UPDATE)?;
        if size > VALUE_BYTES_MAX {
            return Err(Fault::REC2BIG);
        }
        // SAFETY: C says that the key is a string, and that the value is there until the call is done.
        let (key, value) = unsafe { (memory::bytes(key)?, Memory::at(value, size as usize)?) };
        memory::check_new_key(&key)?;
        Ok(async move |world: Rc<World>| {
            let access = Access::to_change(&world, kv, transaction)?;
            match size {
                0 => Box::pin(set_empty(access, &key, demand)).await,
                _ => set(access, &key, Some(&value.contents()), demand).await,
            }
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_remove(
    kv: u64,
    transaction: u64,
    flags: u64,
    key: *const c_char,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::PUNCH)?;
        // SAFETY: C says that it is a string.
        let (key, demand) = (unsafe { memory::bytes(key) }?, demand(flags, 0, condition::PUNCH)?);
        Ok(async move |world: Rc<World>| {
            set(Access::to_change(&world, kv, transaction)?, &key, None, demand).await
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_kv_get(
    kv: u64,
    transaction: u64,
    flags: u64,
    key: *const c_char,
    size: *mut u64,
    value: *mut c_void,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::DKEY_FETCH)?;
        // SAFETY: C says that the key is a string, and that size and value are there until the call is done.
        let (key, room, size) = unsafe {
            // Without a buffer the size need not be set.
            let capacity = if value.is_null() { 0 } else { memory::in_and_out(size)?.0 };
            (memory::bytes(key)?, Memory::room(value, capacity as usize)?, memory::Out::needed(size)?)
        };
        Ok(async move |world: Rc<World>| {
            let access = Access::to_read(&world, kv, transaction)?;
            let kv = access.object.kv()?;
            let found =
                access.read(ReadScope::Key(&key), async |epoch| Ok(kv.get_bytes(epoch, &key).await?)).await?;
            check_demand((flags != 0).then_some(true), found.is_some())?;
            let found = found.unwrap_or_default();
            size.set(found.len() as u64);
            match room.length() {
                0 => {}
                length if length < found.len() as u64 => return Err(Fault::REC2BIG),
                _ => room.write(&found),
            }
            Ok(())
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin(Style::Daos, event, prepare) }
}
