//! What the target of a primary does in another way than the target of an xstream.

use std::{cell::Cell, rc::Rc};

use daos_dsm::rpc::hosting::VpoolName;
use daos_xstream::Env;

use super::backlog::Backlog;
use crate::Target;

/// What makes a target that of a primary.
pub(crate) struct Guest {
    pub vpool: VpoolName,
    term: u64,
    rd_fac: Cell<u8>,
    takes_requests: Cell<bool>,
    pub(super) may_have_fork: Cell<bool>,
    /// It is closing. Its responders know this flag.
    pub is_withdrawn: Rc<Cell<bool>>,
    pub(super) backlog: Backlog,
}

impl Guest {
    pub(super) fn new(vpool: VpoolName, term: u64, rd_fac: u8) -> Self {
        Self {
            vpool,
            term,
            rd_fac: Cell::new(rd_fac),
            takes_requests: Cell::new(false),
            may_have_fork: Cell::new(true),
            is_withdrawn: Rc::default(),
            backlog: Backlog::default(),
        }
    }

    pub(super) fn set_rd_fac(&self, rd_fac: u8) {
        self.rd_fac.set(rd_fac);
    }

    pub(super) fn begin_taking_requests(&self) {
        assert!(!self.is_withdrawn.get(), "term {} of vpool {} has begun again", self.term, self.vpool);
        self.takes_requests.set(true);
    }

    pub(super) fn stop_taking_requests(&self) {
        self.takes_requests.set(false);
    }

    /// Whether clients are served.
    #[inline]
    pub fn takes_requests(&self) -> bool {
        self.takes_requests.get()
    }
}

impl<E: Env> Target<E> {
    #[inline]
    pub(crate) fn takes_requests(&self) -> bool {
        self.guest.as_ref().is_none_or(|guest| guest.takes_requests())
    }

    /// Its vpool and term, if this is the target of a primary.
    pub fn term(&self) -> Option<(VpoolName, u64)> {
        self.guest.as_ref().map(|guest| (guest.vpool, guest.term))
    }

    /// Whether another replica may have writes that this primary lacks. That holds until the leader says otherwise.
    pub fn may_have_fork(&self) -> bool {
        self.guest.as_ref().is_some_and(|guest| guest.may_have_fork.get())
    }

    /// The `rd_fac` of its pool or its level, if this is the target of a primary.
    pub fn rd_fac(&self) -> Option<u8> {
        self.guest.as_ref().map(|guest| guest.rd_fac.get().max(self.id.level()))
    }
}
