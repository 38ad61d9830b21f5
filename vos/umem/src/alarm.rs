//! How those who write tell whoever watches the disk that it may be full or failing.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use daos_xstream::{Env, MediaError, sync::Notify};

/// The alarm of one xstream.
#[derive(Default)]
pub struct DiskAlarm {
    raised: Notify,
    /// The last error of each write that is being repeated, by heap and task.
    stalls: RefCell<BTreeMap<String, MediaError>>,
}

impl DiskAlarm {
    /// That of `env`'s xstream.
    pub fn of<E: Env>(env: &E) -> Rc<Self> {
        env.locals().get().unwrap_or_else(|| {
            let alarm = Rc::new(Self::default());
            env.locals().insert(alarm.clone());
            alarm
        })
    }

    /// Says that the disk may have refused a write. A false alarm costs a test of the disk.
    pub fn raise(&self) {
        self.raised.notify_one();
    }

    /// Returns when it has been raised since the last return.
    pub async fn raised(&self) {
        self.raised.notified().await;
    }

    /// The error for which a heap of this xstream is stalled, if one is.
    pub fn stall(&self) -> Option<MediaError> {
        self.stalls.borrow().values().next().cloned()
    }

    pub(crate) fn note_stall(&self, name: &str, error: MediaError) {
        self.stalls.borrow_mut().insert(name.to_owned(), error);
        self.raise();
    }

    pub(crate) fn end_stall(&self, name: &str) {
        self.stalls.borrow_mut().remove(name);
    }
}
