//! Requests that were read from the kernel, and wait for the end of a handover.

use std::cell::RefCell;

use crate::fuse::{
    Request,
    abi::{TRANSFER_LOCKOWNER, TransferIn, opcode},
};

pub struct Parked {
    pub request: Request,
    pub is_interrupted: bool,
    /// See [`Call::had_no_locks`](crate::calls::Call::had_no_locks).
    pub had_no_locks: bool,
}

/// The parked requests in their order, while new ones are parked.
#[derive(Default)]
pub struct Parking(pub RefCell<Option<Vec<Parked>>>);

impl Parked {
    /// Whether it is a read into the page cache, or a write from it. The kernel drops no such page before the answer.
    pub fn holds_pages(&self) -> bool {
        let transfer = self.request.arguments().take::<TransferIn>();
        matches!(self.request.header.opcode, opcode::READ | opcode::WRITE)
            && transfer.is_ok_and(|transfer| transfer.transfer_flags & TRANSFER_LOCKOWNER == 0)
    }
}

impl Parking {
    pub fn is_on(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub fn begin(&self) {
        self.0.borrow_mut().get_or_insert_default();
    }

    pub fn end(&self) -> Vec<Parked> {
        self.0.take().unwrap_or_default()
    }

    pub fn add(&self, request: Request, had_no_locks: bool) {
        let parked = Parked { request, is_interrupted: false, had_no_locks };
        self.0.borrow_mut().as_mut().expect("requests are parked only during a handover").push(parked);
    }

    pub fn numbers(&self) -> Vec<u64> {
        self.0.borrow().iter().flatten().map(|parked| parked.request.header.unique).collect()
    }

    /// Takes some out.
    pub fn release(&self, is_chosen: impl Fn(&Parked) -> bool) -> Vec<Parked> {
        let mut all = self.0.borrow_mut();
        all.as_mut().map(|all| all.extract_if(.., |parked| is_chosen(parked)).collect()).unwrap_or_default()
    }

    /// False if no parked request has this number.
    pub fn interrupt(&self, unique: u64) -> bool {
        let mut all = self.0.borrow_mut();
        let found = all.iter_mut().flatten().find(|parked| parked.request.header.unique == unique);
        found.map(|parked| parked.is_interrupted = true).is_some()
    }
}
