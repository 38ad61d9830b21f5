//! One flush for all files of an xstream that wait for the same drive.
//!
//! # Invariants
//!
//! * One flush is under way at a time.
//! * A caller gets the outcome of a flush that began after its call. So all callers of a failed flush fail.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use daos_xstream::{Env, MediaError, sync::Semaphore};

use crate::canaries::{EARLIER_FLUSH, UNSHARED_ERROR};

pub struct FlushGate {
    /// It is fair. So all callers of one flush have seen its outcome before the next one begins.
    turn: Rc<Semaphore>,
    /// How many flushes have begun.
    begun: Cell<u64>,
    /// The number and outcome of the last one that has ended.
    ended: RefCell<(u64, Result<(), MediaError>)>,
}

impl Default for FlushGate {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), begun: Cell::new(0), ended: RefCell::new((0, Ok(()))) }
    }
}

impl FlushGate {
    /// Runs `flush`, unless that of another caller serves. If that caller gives up, the next one flushes.
    pub async fn pass(
        &self,
        env: &impl Env,
        flush: impl Future<Output = Result<(), MediaError>>,
    ) -> Result<(), MediaError> {
        let takes_earlier = self.turn.free() == 0 && env.has_defect(EARLIER_FLUSH);
        let needed = self.begun.get() + u64::from(!takes_earlier);
        let _turn = self.turn.acquire().await;
        if self.ended.borrow().0 < needed {
            let number = self.begun.get() + 1;
            self.begun.set(number);
            let outcome = flush.await;
            assert_eq!(self.begun.get(), number, "one flush is under way at a time");
            *self.ended.borrow_mut() = (number, outcome);
        } else if env.has_defect(UNSHARED_ERROR) {
            return Ok(());
        }
        self.ended.borrow().1.clone()
    }
}
