//! The containers of a vpool: how they are made, found, listed and destroyed.

use std::mem::offset_of;

use daos_umem::{Heap, Sealed, Transaction};
use daos_xstream::Env;
use uuid::Uuid;
use zerocopy::IntoBytes;

use super::Pool;
use crate::{
    Container, Error, memory,
    records::{ContainerRecord, Containers, Counts, PoolRoot},
    tree::{self, Bound, Probe},
};

impl<E: Env> Pool<E> {
    /// Makes a container. [`Error::Exists`] if there is one with this UUID.
    pub fn container_create(&self, uuid: Uuid) -> Result<Sealed, Error> {
        let probe = Probe::number(uuid.as_u128());
        let root_place = self.containers_place();
        self.transaction(|tx| {
            if tree::get(tx.heap(), Containers, *memory::read(tx.heap(), root_place)?, &probe)?.is_some() {
                return Err(Error::Exists("container"));
            }
            let record = ContainerRecord {
                uuid: *uuid.as_bytes(),
                objects: 0,
                by_epoch: 0,
                by_cookie: 0,
                discards: 0,
                counts: Counts::default(),
                destroying: 0,
                boundaries: 0,
            };
            let place = memory::allocate_with(tx, &[record.as_bytes()])?;
            tree::insert(tx, Containers, root_place, &probe, place)?;
            self.count_containers(tx, 1)
        })
        .map(|((), sealed)| sealed)
    }

    /// Opens a container.
    pub fn container_open(&self, uuid: Uuid) -> Result<Container<E>, Error> {
        let heap = self.0.store.heap();
        let record = self.find_container(&heap, uuid)?.ok_or(Error::NotFound("container"))?;
        if memory::read::<ContainerRecord>(&heap, record)?.destroying != 0 {
            return Err(Error::NotFound("container"));
        }
        self.check_usable(record)?;
        drop(heap);
        Container::new(self.clone(), uuid, record)
    }

    /// Destroys a container with all it holds, in slices. What is not there is no error. Once this has begun (its first
    /// slice is durable) the container is gone; a crash does not bring it back.
    pub async fn container_destroy(&self, uuid: Uuid) -> Result<Sealed, Error> {
        let _ = self.destroy_records(uuid).await?;
        // A journal that is damaged keeps its space.
        let _ = Box::pin(crate::container::Journal::of(self, uuid).remove()).await;
        Ok(self.0.store.heap().sealed())
    }

    async fn destroy_records(&self, uuid: Uuid) -> Result<Sealed, Error> {
        let Some(record) = self.paged(|| self.find_container(&self.0.store.heap(), uuid)).await? else {
            return Ok(self.0.store.heap().sealed());
        };
        let mark = |tx: &mut Transaction<'_>| match self.find_container(tx.heap(), uuid)? {
            Some(found) if found == record => {
                memory::write(tx, record + offset_of!(ContainerRecord, destroying) as u64, &1u64)
            }
            _ => Ok(()),
        };
        let marked = self.cold_with_room(|| self.transaction(mark)).await;
        self.0.generation.set(self.0.generation.get() + 1);
        let is_lost = marked.as_ref().is_err_and(|error| self.is_lost(error));
        // Somebody else may destroy it too, and be done at any moment; its record is another's then.
        let is_there = || match is_lost {
            true => Ok(self.find_container(&self.0.store.heap(), uuid)? == Some(record)),
            false => self.is_being_destroyed(uuid, record),
        };
        if !is_lost {
            let _ = self.persisted(marked?.1).await?;
            Container::to_destroy(self.clone(), uuid, record).empty(is_there).await?;
        }
        let remove = || match is_there()? {
            true => self.remove_container(uuid, record),
            false => Ok(self.changed()),
        };
        self.cold_with_room(remove).await
    }

    /// Refuses a container that a damaged page has made unusable.
    pub(crate) fn check_usable(&self, record: u64) -> Result<(), Error> {
        self.0.unusable.borrow().get(&record).map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Takes a container out of the pool. What its record still leads to stays allocated.
    fn remove_container(&self, uuid: Uuid, record: u64) -> Result<Sealed, Error> {
        self.0.cache.borrow_mut().group = None;
        let ((), sealed) = self.transaction(|tx| {
            let _ = tree::remove(tx, Containers, self.containers_place(), &Probe::number(uuid.as_u128()))?;
            memory::free(tx, record)?;
            self.count_containers(tx, -1)
        })?;
        self.0.unusable.borrow_mut().remove(&record);
        self.0.generation.set(self.0.generation.get() + 1);
        Ok(sealed)
    }

    /// Whether `record` still is the container's, and marked to be destroyed.
    fn is_being_destroyed(&self, uuid: Uuid, record: u64) -> Result<bool, Error> {
        let heap = self.0.store.heap();
        if self.find_container(&heap, uuid)? != Some(record) {
            return Ok(false);
        }
        Ok(memory::read::<ContainerRecord>(&heap, record)?.destroying != 0)
    }

    /// The UUIDs of all containers, in order, without that of the bookmarks.
    pub fn containers(&self) -> Result<Vec<Uuid>, Error> {
        let heap = self.0.store.heap();
        let mut found = Vec::new();
        for record in self.container_records()? {
            if self.0.unusable.borrow().contains_key(&record) {
                continue;
            }
            match memory::read::<ContainerRecord>(&heap, record) {
                Ok(record) if record.destroying == 0 => found.push(Uuid::from_bytes(record.uuid)),
                Err(error) if !self.is_lost(&error) => return Err(error),
                _ => {}
            }
        }
        found.retain(|uuid| *uuid != crate::BOOKMARKS);
        Ok(found)
    }

    pub(crate) fn containers_place(&self) -> u64 {
        self.0.root + offset_of!(PoolRoot, containers) as u64
    }

    pub(crate) fn find_container(&self, heap: &Heap, uuid: Uuid) -> Result<Option<u64>, Error> {
        let root: u64 = *memory::read(heap, self.containers_place())?;
        tree::get(heap, Containers, root, &Probe::number(uuid.as_u128()))
    }

    pub(crate) fn container_records(&self) -> Result<Vec<u64>, Error> {
        let heap = self.0.store.heap();
        let root: u64 = *memory::read(&heap, self.containers_place())?;
        if let tree::Root::Record(only) = tree::Root::decode(root)? {
            // A scan would read it, and it may be damaged.
            return Ok(vec![only]);
        }
        let (mut found, damage) = (Vec::new(), tree::Damage::default());
        let _ = tree::scan_past(Some(&damage), &heap, (Containers, root), Bound::First, &mut |record| {
            found.push(record);
            Ok(std::ops::ControlFlow::Continue(()))
        })?;
        damage.into_errors().into_iter().find(|error| !self.is_lost(error)).map_or(Ok(found), Err)
    }

    fn count_containers(&self, tx: &mut Transaction<'_>, change: i64) -> Result<(), Error> {
        let place = self.0.root + offset_of!(PoolRoot, container_count) as u64;
        let count: u64 = *memory::read(tx.heap(), place)?;
        memory::write(tx, place, &count.wrapping_add_signed(change))
    }
}
