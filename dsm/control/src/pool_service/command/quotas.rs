//! Commands that change hard quotas, debts, credits and budgets.

use daos_dsm::rpc::quotas::{QuotaLimit, QuotaSubject};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::Table;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use crate::{
    pool_service::{
        credits::{Book, CreditRecord},
        quotas::{Debt, Ledger, QuotaRecord},
        state::{PoolState, Tables},
    },
    records::{self, Kind},
};

impl<E: Env> PoolState<E> {
    pub(super) fn set_quota(
        &self,
        tables: &mut Tables,
        subject: QuotaSubject,
        record: QuotaRecord,
    ) -> Result<(), Refusal> {
        if let QuotaSubject::Container(container) = subject {
            tables.container(container)?;
        }
        assert!(tables.ledger.is_changing, "allowances are recalled before a quota changes");
        self.store(|batch| tables.ledger.put_record(subject, record, batch))?;
        tables.ledger.set_record(subject, record);
        Ok(())
    }

    pub(super) fn set_debt(
        &self,
        tables: &mut Tables,
        subject: QuotaSubject,
        debt: Debt,
    ) -> Result<(), Refusal> {
        self.store(|batch| Ledger::put_debt(subject, debt, batch))?;
        tables.ledger.debts.insert(subject, debt);
        Ok(())
    }

    pub(super) fn set_credit(
        &self,
        tables: &mut Tables,
        handle: Uuid,
        record: Option<CreditRecord>,
    ) -> Result<(), Refusal> {
        let Some(record) = record else { return self.end_credit(tables, handle) };
        // Clients choose the UUIDs of handles. While the request waited, this one may have been closed and opened elsewhere.
        let open = tables.info(self.uuid, handle)?;
        if (open.container, open.uid) != (record.container, Some(record.uid)) {
            return Err(Refusal::new(Status::BAD_HANDLE, "the container handle was closed meanwhile"));
        }
        self.store(|batch| Book::put(handle, Some(record), batch))?;
        tables.credits.grant(handle, record);
        Ok(())
    }

    pub(super) fn end_credit(&self, tables: &mut Tables, handle: Uuid) -> Result<(), Refusal> {
        if tables.credits.bytes_of(handle) > 0 {
            self.store(|batch| Book::put(handle, None, batch))?;
            tables.end_credit(handle);
        }
        Ok(())
    }

    pub(super) fn set_budget(
        &self,
        tables: &mut Tables,
        subject: QuotaSubject,
        limit: QuotaLimit,
    ) -> Result<(), Refusal> {
        let own = (limit != QuotaLimit::Inherited).then_some((subject, limit));
        let key = records::key(Kind::Budget, &[&records::encode(&subject)]);
        self.store(|batch| match &own {
            Some(own) => batch.put(Table::Main, key, records::encode(own)),
            None => batch.remove(Table::Main, key),
        })?;
        tables.budgets.remove(&subject);
        tables.budgets.extend(own);
        Ok(())
    }
}
