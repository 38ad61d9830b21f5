//! Updates and punches. Each is a transaction, or a part of the caller's; its conditions are reads of that.

use std::{ffi::c_int, rc::Rc};

use daos::{DsrError, Edit, Epoch, ReadScope, VALUE_BYTES_MAX};

use super::{Descriptor, Item, Kind, has_dkey, have_akeys};
use crate::{
    events::Event,
    fault::Fault,
    memory::{self, Memory, Piece, Pieces},
    objects::{Access, Document, check_demand, check_flags, condition, demand},
    transactions::{Transaction, begin_change},
    world::World,
};

const ON_AKEYS: u64 = condition::AKEY_INSERT | condition::AKEY_UPDATE;

/// What has to be there, and what not.
struct Demands<'a> {
    dkey: Option<bool>,
    akeys: Vec<(&'a [u8], bool)>,
}

impl Demands<'_> {
    async fn check(
        &self,
        transaction: &Transaction,
        document: &Document,
        dkey: &[u8],
    ) -> Result<Result<(), Fault>, DsrError> {
        if self.dkey.is_none() && self.akeys.is_empty() {
            return Ok(Ok(()));
        }
        let look = async {
            let mut met = Ok(());
            if self.dkey.is_some() {
                met = check_demand(self.dkey, has_dkey(document, Epoch::MAX, dkey).await?);
            }
            let akeys: Vec<_> = self.akeys.iter().map(|(akey, _)| *akey).collect();
            for ((_, demand), exists) in
                self.akeys.iter().zip(have_akeys(document, Epoch::MAX, dkey, &akeys).await?)
            {
                met = met.and(check_demand(Some(*demand), exists));
            }
            Ok(met)
        };
        transaction.read(document.id(), ReadScope::Key(dkey), look).await
    }
}

async fn edit(access: &Access, dkey: &[u8], demands: Demands<'_>, edits: &[Edit<'_>]) -> Result<(), Fault> {
    let document = access.object.document()?;
    let change = async |transaction: &Transaction| match demands.check(transaction, document, dkey).await? {
        Ok(()) => transaction.edit(document.id(), dkey, edits).await.map(Ok),
        unmet => Ok(unmet),
    };
    access.transact(change).await
}

/// What an item does with these bytes, which are as many as it says.
fn edits_of<'a>(item: &'a Item, mut data: &'a [u8]) -> Vec<Edit<'a>> {
    let (akey, record_bytes) = (&item.akey[..], item.size);
    match (item.kind, item.size) {
        (Kind::Array, 0) => item
            .runs
            .iter()
            .map(|run| Edit::RemoveRecords { akey, first: run.first, count: run.count })
            .collect(),
        (Kind::Array, _) => {
            let write = |run: &super::Run| {
                let own;
                (own, data) = data.split_at((run.count * record_bytes) as usize);
                Edit::Write { akey, record_bytes, first: run.first, data: own }
            };
            item.runs.iter().map(write).collect()
        }
        (_, 0) => vec![Edit::Remove { akey }],
        (_, _) => vec![Edit::Set { akey, value: data }],
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_update(
    object: u64,
    transaction: u64,
    flags: u64,
    dkey: *const Piece,
    count: u32,
    descriptors: *mut Descriptor,
    lists: *const Pieces,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::DKEY_INSERT | condition::DKEY_UPDATE | ON_AKEYS | condition::PER_AKEY)?;
        // SAFETY: C says that all of it is there until the call is done.
        let (dkey, items) = unsafe { (memory::key(dkey)?, Item::all(descriptors, count, flags, ON_AKEYS)?) };
        memory::check_new_key(&dkey)?;
        let (mut data, mut total) = (Vec::new(), 0u64);
        for (index, item) in items.iter().enumerate() {
            memory::check_new_key(&item.akey)?;
            let bytes = item.bytes(item.size);
            let memory = match bytes {
                _ if item.kind == Kind::Any || lists.is_null() && bytes > 0 => return Err(Fault::INVAL),
                // SAFETY: null is no memory.
                0 => unsafe { Memory::at(std::ptr::null(), 0) }?,
                // SAFETY: there is a list for each descriptor.
                _ => unsafe { Memory::of(lists.add(index)) }?,
            };
            total = total.saturating_add(bytes);
            if memory.length() < bytes || total > VALUE_BYTES_MAX {
                return Err(Fault::REC2BIG);
            }
            data.extend(memory.divide([bytes as usize]));
        }
        Ok(async move |world: Rc<World>| {
            let data: Vec<_> = data.iter().map(Memory::contents).collect();
            let edits: Vec<_> =
                items.iter().zip(&data).flat_map(|(item, data)| edits_of(item, data)).collect();
            let dkey_demand = demand(flags, condition::DKEY_INSERT, condition::DKEY_UPDATE)?;
            let mut demands = Demands { dkey: dkey_demand, akeys: Vec::new() };
            for item in &items {
                let demand = demand(item.flags, condition::AKEY_INSERT, condition::AKEY_UPDATE)?;
                demands.akeys.extend(demand.map(|demand| (&item.akey[..], demand)));
            }
            edit(&Access::to_change(&world, object, transaction)?, &dkey, demands, &edits).await
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}

/// Copies of some keys, at least one.
///
/// # Safety
///
/// They are null, or so many are there.
unsafe fn keys(keys: *const Piece, count: u32) -> Result<Vec<Vec<u8>>, Fault> {
    if keys.is_null() || count == 0 {
        return Err(Fault::INVAL);
    }
    // SAFETY: the caller says so.
    (0..count as usize).map(|index| unsafe { memory::key(keys.add(index)) }).collect()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_punch_dkeys(
    object: u64,
    transaction: u64,
    flags: u64,
    count: u32,
    dkeys: *const Piece,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::PUNCH)?;
        // SAFETY: C says that so many are there.
        let dkeys = unsafe { keys(dkeys, count) }?;
        Ok(async move |world: Rc<World>| {
            let access = Access::to_change(&world, object, transaction)?;
            let document = access.object.document()?;
            let demands = Demands { dkey: (flags != 0).then_some(true), akeys: Vec::new() };
            let punch = async |transaction: &Transaction| {
                for dkey in &dkeys {
                    if let unmet @ Err(_) = demands.check(transaction, document, dkey).await? {
                        return Ok(unmet);
                    }
                }
                dkeys.iter().try_for_each(|dkey| transaction.remove_dkey(document.id(), dkey)).map(Ok)
            };
            access.transact(punch).await
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn daos_obj_punch_akeys(
    object: u64,
    transaction: u64,
    flags: u64,
    dkey: *const Piece,
    count: u32,
    akeys: *const Piece,
    event: *mut Event,
) -> c_int {
    let prepare = || {
        check_flags(flags, condition::PUNCH)?;
        // SAFETY: C says that they are there.
        let (dkey, akeys) = unsafe { (memory::key(dkey)?, keys(akeys, count)?) };
        Ok(async move |world: Rc<World>| {
            let access = Access::to_change(&world, object, transaction)?;
            let akeys: Vec<&[u8]> = akeys.iter().map(Vec::as_slice).collect();
            let demanded = akeys.iter().filter(|_| flags != 0).map(|akey| (*akey, true)).collect();
            let edits: Vec<_> = akeys.iter().map(|akey| Edit::Remove { akey }).collect();
            edit(&access, &dkey, Demands { dkey: None, akeys: demanded }, &edits).await
        })
    };
    // SAFETY: the event is the caller's.
    unsafe { begin_change(transaction, event, prepare) }
}
