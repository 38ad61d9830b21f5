//! Parts of one buffer for several requests, without a copy.

use std::{
    mem,
    ops::{Deref, Range},
    sync::Arc,
};

use bytes::Bytes;
use daos_memory::{Blocks, Window};

use super::{IoBuffer, Memory};

/// Up to this length a copy costs no more than sharing does.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// A buffer whose [parts](IoBuffer::part) cost no copy, until it is [given back](Self::end).
pub struct Sharing {
    shown: IoBuffer,
    owner: Option<Arc<IoBuffer>>,
}

struct Owner(Arc<IoBuffer>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        self.0.as_slice()
    }
}

impl Deref for Sharing {
    type Target = IoBuffer;

    #[inline]
    fn deref(&self) -> &IoBuffer {
        &self.shown
    }
}

impl Sharing {
    /// The buffer as it was. If a part is still in use, such as by a peer that has not answered, it is a copy.
    #[inline]
    pub fn end(self) -> IoBuffer {
        let Self { shown, owner } = self;
        let Some(owner) = owner else { return shown };
        drop(shown);
        Arc::try_unwrap(owner).unwrap_or_else(|owner| {
            let mut copy = IoBuffer::copy_of(owner.memory.bytes());
            copy.set_len(owner.len());
            copy
        })
    }
}

/// What lies before and behind a [window](IoBuffer::window).
pub struct Around(Option<Box<(IoBuffer, IoBuffer)>>);

impl Around {
    /// The whole buffer again.
    #[inline]
    pub fn join(self, window: IoBuffer) -> IoBuffer {
        match self.0.map(|parts| *parts) {
            None => window,
            Some((before, behind)) => IoBuffer::rejoined(vec![before, window, behind]),
        }
    }
}

impl IoBuffer {
    /// A range of the bytes in use, as a buffer of its own.
    #[inline]
    pub fn window(mut self, range: Range<usize>) -> (Self, Around) {
        if range == (0..self.length) {
            return (self, Around(None));
        }
        let behind = self.split_off(range.end);
        (self.split_off(range.start), Around(Some(Box::new((self, behind)))))
    }

    /// Lets requests read parts of it.
    #[inline]
    pub fn sharing(self) -> Sharing {
        if self.length <= COPIED_BYTES_MAX || matches!(self.memory, Memory::Shared { .. }) {
            return Sharing { shown: self, owner: None };
        }
        let (is_lent, owner) = (self.is_lent(), Arc::new(self));
        Sharing { shown: Self::shared(Bytes::from_owner(Owner(owner.clone())), is_lent), owner: Some(owner) }
    }

    /// Keeps the first `at` bytes, and returns the rest with the unused capacity. Both stay where they are, and can be written apart.
    ///
    /// # Panics
    ///
    /// If fewer bytes are in use.
    #[must_use]
    pub fn split_off(&mut self, at: usize) -> Self {
        let length = self.length.checked_sub(at).expect("a buffer is split within its bytes in use");
        if let Memory::Own(blocks) = &mut self.memory {
            self.memory = Memory::Window(mem::take(blocks).into());
        }
        let memory = match &mut self.memory {
            Memory::Window(window) => Memory::Window(window.split_off(at)),
            Memory::Shared { bytes, is_lent } => {
                Memory::Shared { bytes: bytes.split_off(at), is_lent: *is_lent }
            }
            Memory::Own(_) => unreachable!("it has just become a window"),
        };
        self.length = at;
        Self { memory, length }
    }

    /// The bytes in use of `parts`, in a row. If they were [split](Self::split_off) from one buffer, it is that buffer again.
    /// Otherwise they are copied.
    pub fn rejoined(parts: Vec<Self>) -> Self {
        let touch = |pair: &[Self]| match (&pair[0].memory, &pair[1].memory) {
            (Memory::Window(one), Memory::Window(next)) => {
                pair[0].length == one.as_slice().len() && one.is_followed_by(next)
            }
            _ => false,
        };
        if parts.len() < 2 || !parts.windows(2).all(touch) {
            return Self::joined(parts.iter().map(Self::as_slice));
        }
        let length = parts.iter().map(Self::len).sum();
        let mut windows = parts.into_iter().filter_map(Self::into_window);
        let mut whole = windows.next().expect("there are several");
        windows.for_each(|next| whole.join(next));
        Self { memory: whole.into_blocks().map_or_else(Memory::Window, Memory::Own), length }
    }

    fn into_window(mut self) -> Option<Window> {
        match mem::replace(&mut self.memory, Memory::Own(Blocks::default())) {
            Memory::Window(window) => Some(window),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_filled_in_place_and_join_to_the_same_buffer() {
        let mut first = IoBuffer::zeroed(10_000);
        let (address, serial, capacity) =
            (first.as_slice().as_ptr(), first.memory_serial(), first.capacity());
        let mut second = first.split_off(3);
        let third = second.split_off(5000);
        second.as_mut_slice().fill(2);
        let whole = IoBuffer::rejoined(vec![first, second, third]);
        assert_eq!(
            (whole.as_slice().as_ptr(), whole.memory_serial(), whole.capacity()),
            (address, serial, capacity)
        );
        assert_eq!(whole.as_slice(), [&[0; 3][..], &[2; 5000], &[0; 4997]].concat());
    }

    #[test]
    fn a_window_may_touch_either_end() {
        for range in [0..4, 0..1, 1..3, 3..4] {
            let buffer = IoBuffer::copy_of(b"abcd");
            let address = buffer.as_slice().as_ptr();
            let (window, around) = buffer.window(range.clone());
            assert_eq!(window.as_slice(), &b"abcd"[range]);
            let buffer = around.join(window);
            assert_eq!((buffer.as_slice(), buffer.as_slice().as_ptr()), (&b"abcd"[..], address));
        }
    }

    #[test]
    fn a_part_that_was_replaced_or_shortened_is_copied() {
        let halves = || {
            let mut first = IoBuffer::copy_of(b"abcd");
            let second = first.split_off(2);
            (first, second)
        };
        let (first, _kept) = halves();
        assert_eq!(IoBuffer::rejoined(vec![first, IoBuffer::copy_of(b"xy")]).as_slice(), b"abxy");
        let (mut first, second) = halves();
        first.set_len(1);
        assert_eq!(IoBuffer::rejoined(vec![first, second]).as_slice(), b"acd");
    }

    #[test]
    fn a_shared_buffer_comes_back_unless_a_part_is_in_use() {
        let buffer = IoBuffer::copy_of(&[7; 100_000]);
        let (address, sharing) = (buffer.as_slice().as_ptr(), buffer.sharing());
        assert_eq!(sharing.part(0..50_000).as_slice().as_ptr(), address);
        let buffer = sharing.end();
        assert_eq!(buffer.as_slice().as_ptr(), address);

        let sharing = buffer.sharing();
        let part = sharing.part(0..50_000);
        let mut copy = sharing.end();
        assert_eq!(copy.as_slice(), [7; 100_000]);
        copy.as_mut_slice().fill(8);
        assert_eq!(part.as_slice(), [7; 50_000]);
    }
}
