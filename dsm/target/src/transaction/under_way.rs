//! Transactions that have an epoch and are not done: who wants a whole state of that epoch waits for them. Aggregations are waited for in the same way.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_types::Epoch;
use daos_xstream::sync::Notify;

/// The transactions that a target leads in one pool.
#[derive(Default)]
pub(crate) struct UnderWay {
    epochs: RefCell<BTreeMap<Epoch, usize>>,
    ended: Notify,
}

/// A transaction under way, until this is dropped.
pub(crate) struct Turn {
    under_way: Rc<UnderWay>,
    epoch: Epoch,
}

impl UnderWay {
    /// A transaction has this epoch. To be called in the step that decides it.
    pub fn begin(self: &Rc<Self>, epoch: Epoch) -> Turn {
        *self.epochs.borrow_mut().entry(epoch).or_insert(0) += 1;
        Turn { under_way: self.clone(), epoch }
    }

    /// Whether none is under way.
    pub fn is_idle(&self) -> bool {
        self.epochs.borrow().is_empty()
    }

    /// Waits until all with this epoch or an earlier one are done.
    pub async fn wait(&self, epoch: Epoch) {
        while self.epochs.borrow().keys().next().is_some_and(|first| *first <= epoch) {
            self.ended.notified().await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut epochs = self.under_way.epochs.borrow_mut();
        if let Some(count) = epochs.get_mut(&self.epoch) {
            *count -= 1;
            if *count == 0 {
                epochs.remove(&self.epoch);
            }
        }
        drop(epochs);
        self.under_way.ended.notify_all();
    }
}
