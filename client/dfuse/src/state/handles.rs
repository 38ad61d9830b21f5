//! Open files and folders, by the numbers that the kernel has for them. Each has the number of the request that has opened it.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use crate::errors::{EBADF, Refused};

pub struct Handles<T> {
    open: RefCell<HashMap<u64, Rc<T>>>,
}

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Self { open: RefCell::default() }
    }
}

impl<T> Handles<T> {
    pub fn insert(&self, handle: u64, value: T) -> Rc<T> {
        let value = Rc::new(value);
        self.open.borrow_mut().insert(handle, value.clone());
        value
    }

    pub fn get(&self, handle: u64) -> Result<Rc<T>, Refused> {
        self.open.borrow().get(&handle).cloned().ok_or(EBADF)
    }

    pub fn remove(&self, handle: u64) -> Option<Rc<T>> {
        self.open.borrow_mut().remove(&handle)
    }

    pub fn all(&self) -> Vec<u64> {
        self.open.borrow().keys().copied().collect()
    }

    /// The image of each with its number.
    pub fn image<I>(&self, mut image_of: impl FnMut(&T) -> I) -> Vec<(u64, I)> {
        self.open.borrow().iter().map(|(handle, value)| (*handle, image_of(value))).collect()
    }
}
