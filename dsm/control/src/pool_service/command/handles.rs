//! Commands that open and close pool handles and container handles.

use daos_dsm::{
    access::{Capabilities, Resource, Rights},
    rpc::{clients::ClientDescription, control::ContainerKind},
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Table;
use daos_types::Epoch;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::Open;
use crate::{
    pool_service::{
        Limits,
        budgets::weight_of_connection,
        limits::one_more,
        state::{OpenHandle, PoolState, Removal, Tables, access_denied, open_denied},
    },
    records::{self, Kind, PoolHandleRecord},
};

impl<E: Env> PoolState<E> {
    pub(super) fn connect(
        &self,
        tables: &mut Tables,
        handle: Uuid,
        record: &PoolHandleRecord,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        if tables.leaving.contains(&handle) {
            // The reply to an earlier attempt was lost, and its handle is being evicted. After that the client gets a new one.
            return Err(Refusal::new(Status::TRY_AGAIN, "the pool handle is being closed"));
        }
        if tables.handles.contains_key(&handle) {
            return Ok(());
        }
        let (count, remedy) = (tables.handles.len(), "close or evict some");
        one_more(count, limits.pool_handles, "connections to the pool", remedy)?;
        tables.ledger.check_connection(record.identity.uid, limits)?;
        let key = records::key(Kind::PoolHandle, &[handle.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, records::encode(record)))?;
        tables.add_pool_handle(handle, record.clone());
        Ok(())
    }

    pub(super) fn describe(
        &self,
        tables: &mut Tables,
        handle: Uuid,
        client: &ClientDescription,
    ) -> Result<(), Refusal> {
        let mut record = tables.pool_handle(handle, Capabilities::NONE)?.clone();
        let (uid, before) = (record.identity.uid, weight_of_connection(&record));
        record.client = Some(client.clone());
        let key = records::key(Kind::PoolHandle, &[handle.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, records::encode(&record)))?;
        tables.handle_bytes.add(uid, weight_of_connection(&record));
        tables.handle_bytes.subtract(uid, before);
        tables.handles.insert(handle, record);
        Ok(())
    }

    pub(super) fn disconnect(&self, tables: &mut Tables, handle: Uuid) -> Result<Removal, Refusal> {
        let key = records::key(Kind::PoolHandle, &[handle.as_bytes()]);
        self.store(|batch| batch.remove(Table::Main, key))?;
        Ok(tables.remove_pool_handle(handle))
    }

    pub(super) fn count_eviction(&self, tables: &mut Tables, container: Uuid) -> Result<(), Refusal> {
        let count = tables.evictions.get(&container).map_or(1, |count| count + 1);
        let key = records::key(Kind::Evictions, &[container.as_bytes()]);
        self.store(|batch| batch.put(Table::Main, key, records::encode(&count)))?;
        tables.evictions.insert(container, count);
        Ok(())
    }

    pub(super) fn open(&self, tables: &mut Tables, open: &Open, limits: &Limits) -> Result<(), Refusal> {
        let asking = tables.pool_handle(open.pool_handle, Capabilities::READ)?.clone();
        let known = tables.container_of.contains_key(&open.handle);
        if !known {
            let (count, max) = (tables.container_of.len(), limits.container_handles);
            one_more(count, max, "container handles in the pool", "close or evict some")?;
            tables.ledger.check_open(asking.identity.uid, limits)?;
        }
        let state = tables.container(open.container)?;
        let rights = Rights::of(asking.user(), Resource::Container, &state.record.ownership);
        rights.require(open.capabilities.without(open.exempt)).map_err(open_denied)?;
        if rights.granted().with(open.exempt) == Capabilities::NONE {
            // An open that asks for nothing is meant for the list.
            rights.require(Capabilities::GET_ACL).map_err(access_denied)?;
        }
        if let Some(known) = state.handles.get(&open.handle) {
            return match known.closing || known.revoked {
                true => Err(Refusal::new(Status::BAD_HANDLE, "the handle is being closed")),
                false => Ok(()),
            };
        }
        tables.check_exclusion(open)?;
        tables.check_claims(open)?;
        // A hold stops all commits, so only a writer has one.
        let is_reader = !open.capabilities.permits(Capabilities::WRITE)
            || tables.copies.contains_key(&open.container) && !open.flags.is_claimed();
        let state = tables.container(open.container)?;
        // Nobody holds an epoch of a container whose targets give them.
        let holds =
            open.flags.is_automatic() && !is_reader && state.settings.kind == ContainerKind::Transactional;
        let handle = OpenHandle::new(open.pool_handle, open.capabilities, open.flags);
        state.handles.insert(open.handle, handle);
        let opened = self.change_epochs(tables, open.container, open.handle, |epochs| {
            epochs.open(open.handle, open.cookie);
            if holds {
                epochs.hold(open.handle, Epoch::ZERO)?;
            }
            Ok(())
        });
        match opened {
            Ok(()) => tables.add_open(open.handle, open.container, open.pool_handle),
            Err(refusal) => {
                tables.container(open.container)?.handles.remove(&open.handle);
                return Err(refusal);
            }
        }
        tables.assert_sole_claim(open);
        tables.assert_exclusion(open);
        Ok(())
    }

    pub(super) fn leave(&self, tables: &mut Tables, container: Uuid, handle: Uuid) -> Result<(), Refusal> {
        let state = tables.container(container)?;
        let Some(open) = state.handles.get_mut(&handle) else { return Ok(()) };
        let before = open.clone();
        (open.flags, open.revoked, open.closing) = (open.flags.left(), true, false);
        let left = self.change_epochs(tables, container, handle, |epochs| Ok(epochs.leave(handle)?));
        if left.is_err() {
            tables.container(container)?.handles.insert(handle, before);
        }
        left
    }

    pub(super) fn close(
        &self,
        tables: &mut Tables,
        container: Uuid,
        handle: Uuid,
    ) -> Result<Removal, Refusal> {
        self.end_credit(tables, handle)?;
        self.change_epochs(tables, container, handle, |epochs| {
            epochs.close(handle);
            Ok(())
        })?;
        assert_eq!(
            tables.credits.bytes_of(handle),
            0,
            "the end of a credit is stored before that of its handle"
        );
        Ok(tables.remove_open(handle))
    }
}
