//! The tables of each open vpool. The vpool owns them, and the module finds them by its pool.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use daos_dsm_base::refusal::Refusal;
use daos_dsm_target::UseTable;
use daos_types::ObjectId;
use daos_xstream::{Env, rpc::Status};
use uuid::Uuid;

use super::{OpenFiles, UNNOTICED_READER, table::Users, unread::Unread};

pub(super) type Vpools = RefCell<BTreeMap<Uuid, Weak<Tables>>>;

/// Those of one opening.
pub(super) struct Tables {
    pub users: Rc<Users>,
    pub unread: Unread,
    notices_readers: Box<dyn Fn() -> bool>,
    vpools: Rc<Vpools>,
}

impl UseTable for Tables {
    fn serve(self: Rc<Self>, pool: Uuid) {
        let mut vpools = self.vpools.borrow_mut();
        vpools.retain(|_, tables| tables.strong_count() > 0);
        vpools.insert(pool, Rc::downgrade(&self));
    }

    fn before_read(&self, container: Uuid, document: ObjectId, dkey: &[u8]) {
        if !self.unread.is_empty() && (self.notices_readers)() {
            self.unread.disarm(container, document, dkey);
        }
    }
}

impl<E: Env> OpenFiles<E> {
    pub(super) fn new_tables(&self, users: Users) -> Rc<dyn UseTable> {
        let (users, env, vpools) = (Rc::new(users), self.env.clone(), self.vpools.clone());
        let notices_readers = Box::new(move || !env.has_defect(UNNOTICED_READER));
        Rc::new(Tables { users, unread: Unread::default(), notices_readers, vpools })
    }

    pub(super) fn tables_of(&self, pool: Uuid) -> Result<Rc<Tables>, Refusal> {
        let tables = self.vpools.borrow().get(&pool).and_then(Weak::upgrade);
        // A vpool that is being closed still has its tables.
        tables
            .filter(|_| self.host.is_open(pool))
            .ok_or_else(|| Refusal::new(Status::SHUTTING_DOWN, "the pool is being closed"))
    }

    pub(super) fn users_of(&self, pool: Uuid) -> Result<Rc<Users>, Refusal> {
        self.tables_of(pool).map(|tables| tables.users.clone())
    }
}
