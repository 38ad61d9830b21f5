//! Open files and folders, by the numbers that the kernel has for them.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    io,
    rc::Rc,
};

use crate::errors::{EBADF, Refused};

pub struct Handles<T> {
    open: RefCell<HashMap<u64, Rc<T>>>,
    next: Cell<u64>,
}

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Self { open: RefCell::default(), next: Cell::new(1) }
    }
}

impl<T> Handles<T> {
    /// Returns a number that this table has never given.
    pub fn insert(&self, value: T) -> u64 {
        let handle = self.next.replace(self.next.get() + 1);
        self.open.borrow_mut().insert(handle, Rc::new(value));
        handle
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

    /// The image of each with its number, and the next number.
    pub fn image<I>(&self, mut image_of: impl FnMut(&T) -> I) -> (Vec<(u64, I)>, u64) {
        (
            self.open.borrow().iter().map(|(handle, value)| (*handle, image_of(value))).collect(),
            self.next.get(),
        )
    }

    pub fn restore<I>(
        &self,
        images: Vec<(u64, I)>,
        next: u64,
        restore: impl Fn(I) -> io::Result<T>,
    ) -> io::Result<()> {
        for (handle, image) in images {
            self.open.borrow_mut().insert(handle, Rc::new(restore(image)?));
        }
        self.next.set(next);
        Ok(())
    }
}
