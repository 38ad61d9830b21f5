//! Memory of the caller. C's rules are all that says that it is there: whoever makes one of these has them from a call that lasts.

use std::{
    borrow::Cow,
    ffi::{CStr, c_char, c_void},
    ptr::NonNull,
    slice,
};

use daos::IoBuffer;
use daos_memory::Loan;

use crate::fault::Fault;

/// The longest key.
const KEY_BYTES_MAX: usize = 64 << 10;
/// The longest key that is stored. A page of a listing holds its last key twice, and has 16 KiB.
const NEW_KEY_BYTES_MAX: usize = 8000;

/// Less memory is copied, which costs no more than its loan.
const LENT_BYTES_MIN: usize = 16 << 10;

/// `d_iov_t`.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Piece {
    pub start: *mut c_void,
    pub capacity: usize,
    pub length: usize,
}

/// `d_sg_list_t`.
#[repr(C)]
pub struct Pieces {
    pub count: u32,
    pub count_out: u32,
    pub pieces: *mut Piece,
}

/// Where a result goes.
pub struct Out<T>(*mut T);

// SAFETY: the caller gives the place to one call, and does not look at it before that is done. What is put there is plain data of C's.
unsafe impl<T> Send for Out<T> {}

impl<T> Out<T> {
    /// A place that has to be there.
    pub fn needed(place: *mut T) -> Result<Self, Fault> {
        if place.is_null() { Err(Fault::INVAL) } else { Ok(Self(place)) }
    }

    /// A place that the caller may leave out.
    pub fn wanted(place: *mut T) -> Self {
        Self(place)
    }

    pub fn is_wanted(&self) -> bool {
        !self.0.is_null()
    }

    pub fn set(&self, value: T) {
        if self.is_wanted() {
            // SAFETY: it is not null, and the caller has room for a `T` there until his call is done. He may have packed it.
            unsafe { self.0.write_unaligned(value) };
        }
    }
}

/// Where an array of results goes.
pub struct Outs<T> {
    start: *mut T,
    count: usize,
}

// SAFETY: as for `Out`.
unsafe impl<T> Send for Outs<T> {}

impl<T> Outs<T> {
    /// Room for so many; null has none.
    pub fn at(start: *mut T, count: usize) -> Self {
        Self { start, count: if start.is_null() { 0 } else { count } }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Sets the first ones, as far as there is room.
    pub fn set(&self, values: impl IntoIterator<Item = T>) {
        for (index, value) in values.into_iter().take(self.count).enumerate() {
            Out(self.start.wrapping_add(index)).set(value);
        }
    }
}

/// An argument that the call reads and later sets: its value, and its place.
///
/// # Safety
///
/// It is null, or there until the call is done.
pub unsafe fn in_and_out<T: Copy>(place: *mut T) -> Result<(T, Out<T>), Fault> {
    let out = Out::needed(place)?;
    // SAFETY: the caller says so. It may be packed.
    Ok((unsafe { place.read_unaligned() }, out))
}

/// A copy of an array.
///
/// # Safety
///
/// It is null, or so many are there.
pub unsafe fn array<T: Copy>(start: *const T, count: usize) -> Result<Vec<T>, Fault> {
    if start.is_null() && count > 0 {
        return Err(Fault::INVAL);
    }
    // SAFETY: the caller says so.
    Ok((0..count).map(|index| unsafe { start.add(index).read_unaligned() }).collect())
}

/// The bytes of a string.
///
/// # Safety
///
/// It is null, or ends with a zero.
pub unsafe fn bytes(string: *const c_char) -> Result<Vec<u8>, Fault> {
    if string.is_null() {
        return Err(Fault::INVAL);
    }
    // SAFETY: the caller says so.
    Ok(unsafe { CStr::from_ptr(string) }.to_bytes().to_vec())
}

/// The same, of text.
///
/// # Safety
///
/// As for [`bytes`].
pub unsafe fn text(string: *const c_char) -> Result<String, Fault> {
    // SAFETY: the caller says so.
    String::from_utf8(unsafe { bytes(string) }?).map_err(|_| Fault::INVAL)
}

/// The same where null is none.
///
/// # Safety
///
/// As for [`bytes`].
pub unsafe fn optional_text(string: *const c_char) -> Result<Option<String>, Fault> {
    // SAFETY: the caller says so.
    (!string.is_null()).then(|| unsafe { text(string) }).transpose()
}

/// The pieces of a list.
///
/// # Safety
///
/// The list is null, or there with its pieces while they are used.
unsafe fn pieces_of<'a>(list: *const Pieces) -> Result<&'a [Piece], Fault> {
    // SAFETY: the caller says so.
    let list = unsafe { list.as_ref() }.ok_or(Fault::INVAL)?;
    match list.count {
        0 => Ok(&[]),
        _ if list.pieces.is_null() => Err(Fault::INVAL),
        // SAFETY: so many are there.
        count => Ok(unsafe { slice::from_raw_parts(list.pieces, count as usize) }),
    }
}

/// A copy of a key.
///
/// # Safety
///
/// It is null, or there with its bytes.
pub unsafe fn key(piece: *const Piece) -> Result<Vec<u8>, Fault> {
    // SAFETY: the caller says so.
    let piece = unsafe { piece.as_ref() }.filter(|piece| !piece.start.is_null()).ok_or(Fault::INVAL)?;
    if piece.length > KEY_BYTES_MAX {
        return Err(Fault::KEY2BIG);
    }
    // SAFETY: the caller says so.
    Ok(unsafe { Memory::at(piece.start, piece.length) }?.to_vec())
}

/// Refuses a key that could be stored, and never listed.
pub fn check_new_key(key: &[u8]) -> Result<(), Fault> {
    if key.len() > NEW_KEY_BYTES_MAX { Err(Fault::KEY2BIG) } else { Ok(()) }
}

/// A list whose pieces get a result as far as their capacity goes, and then say how much they hold.
pub struct Room {
    pub memory: Memory,
    /// Of each piece, its capacity and the place of its length.
    lengths: Vec<(usize, Out<usize>)>,
    count_out: Out<u32>,
}

impl Room {
    /// # Safety
    ///
    /// As for [`Memory::of`].
    pub unsafe fn of(list: *mut Pieces) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        let pieces = unsafe { pieces_of(list) }?;
        let whole: Vec<_> = pieces.iter().map(|piece| Piece { length: piece.capacity, ..*piece }).collect();
        // SAFETY: the list and so many pieces are there.
        let length_of = |(index, piece): (usize, &Piece)| unsafe {
            (piece.capacity, Out(&raw mut (*(*list).pieces.add(index)).length))
        };
        let lengths = whole.iter().enumerate().map(length_of).collect();
        Ok(Self {
            memory: Memory::of_pieces(&whole)?,
            lengths,
            // SAFETY: the list is there.
            count_out: Out(unsafe { &raw mut (*list).count_out }),
        })
    }

    /// Tells the caller that the result ends after so many bytes.
    pub fn filled(&self, mut bytes: usize) {
        let mut count = 0;
        for (capacity, length) in &self.lengths {
            count += u32::from(bytes > 0);
            length.set(bytes.min(*capacity));
            bytes = bytes.saturating_sub(*capacity);
        }
        self.count_out.set(count);
    }
}

/// A loan of the caller's memory. If a panic would end the call while a data thread has that memory, the process ends instead.
struct Outstanding(Option<Loan>);

impl Outstanding {
    async fn end(self) {
        if let Some(loan) = &self.0 {
            loan.ended().await;
        }
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        if std::thread::panicking() && self.0.as_ref().is_some_and(|loan| !loan.has_ended()) {
            std::process::abort();
        }
    }
}

/// Memory that a call reads from or writes to: pieces, from the first byte to the last.
pub struct Memory(Vec<(*mut u8, usize)>);

// SAFETY: the caller leaves this memory to one call until that is done.
unsafe impl Send for Memory {}

impl Memory {
    /// The memory that a list says.
    ///
    /// # Safety
    ///
    /// The list is null, or it and its pieces are there until the call is done.
    pub unsafe fn of(list: *const Pieces) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        Self::of_pieces(unsafe { pieces_of(list) }?)
    }

    fn of_pieces(pieces: &[Piece]) -> Result<Self, Fault> {
        let mut memory = Vec::with_capacity(pieces.len());
        let mut length = 0usize;
        for piece in pieces.iter().filter(|piece| piece.length > 0) {
            length = length.checked_add(piece.length).ok_or(Fault::INVAL)?;
            if piece.start.is_null() || piece.length > piece.capacity {
                return Err(Fault::INVAL);
            }
            memory.push((piece.start.cast(), piece.length));
        }
        Ok(Self(memory))
    }

    /// One piece.
    ///
    /// # Safety
    ///
    /// It is null, or there until the call is done.
    pub unsafe fn at(start: *const c_void, length: usize) -> Result<Self, Fault> {
        match length {
            0 => Ok(Self(Vec::new())),
            _ if start.is_null() || length > isize::MAX as usize => Err(Fault::INVAL),
            _ => Ok(Self(vec![(start.cast_mut().cast(), length)])),
        }
    }

    /// The same for a result. Null has no room: the caller asks for the size only.
    ///
    /// # Safety
    ///
    /// As for [`at`](Self::at).
    pub unsafe fn room(start: *const c_void, length: usize) -> Result<Self, Fault> {
        // SAFETY: the caller says so.
        unsafe { Self::at(start, if start.is_null() { 0 } else { length }) }
    }

    /// A copy of its bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length() as usize];
        self.read(&mut bytes);
        bytes
    }

    /// Its bytes, copied only if they are in several pieces.
    pub fn contents(&self) -> Cow<'_, [u8]> {
        match self.0[..] {
            // SAFETY: the caller has filled so many bytes there and leaves them alone.
            [(start, length)] => Cow::Borrowed(unsafe { slice::from_raw_parts(start, length) }),
            _ => Cow::Owned(self.to_vec()),
        }
    }

    /// Fills it with as many whole names as fit, each with a zero behind it. Returns the room that all of them take.
    pub fn write_names<'a>(&self, names: impl IntoIterator<Item = &'a [u8]>) -> u64 {
        let (mut all, mut fitting) = (Vec::new(), 0);
        for name in names {
            all.extend(name.iter().chain(&[0]));
            if all.len() as u64 <= self.length() {
                fitting = all.len();
            }
        }
        self.write(&all[..fitting]);
        all.len() as u64
    }

    /// Its bytes.
    pub fn length(&self) -> u64 {
        self.0.iter().map(|piece| piece.1 as u64).sum()
    }

    /// Cuts it into parts of these lengths. What they do not take is left out.
    pub fn divide(self, lengths: impl IntoIterator<Item = usize>) -> Vec<Self> {
        let (mut pieces, mut left) = (self.0.into_iter(), None);
        let mut part = |mut wanted: usize| {
            let mut part = Vec::new();
            while wanted > 0 {
                let Some((start, length)) = left.take().or_else(|| pieces.next()) else { break };
                let taken = length.min(wanted);
                part.push((start, taken));
                wanted -= taken;
                if taken < length {
                    // Within the piece, so that the sum does not overflow.
                    left = Some((start.wrapping_add(taken), length - taken));
                }
            }
            Self(part)
        };
        lengths.into_iter().map(&mut part).collect()
    }

    /// The one piece that several memories are together, if they are one and it is worth lending.
    fn piece_to_lend<'a>(memories: impl IntoIterator<Item = &'a Self>) -> Option<(NonNull<u8>, usize)> {
        let mut pieces = memories.into_iter().flat_map(|memory| &memory.0);
        let (start, first) = *pieces.next()?;
        let length = pieces.try_fold(first, |sum, (next, length)| {
            (start.wrapping_add(sum) == *next).then_some(sum + length)
        })?;
        NonNull::new(start).filter(|_| length >= LENT_BYTES_MIN).map(|start| (start, length))
    }

    /// Runs `write` on the bytes of several memories, in a row. They are copied only if they are small or scattered.
    pub async fn as_data<'a, T>(
        memories: impl IntoIterator<Item = &'a Self> + Clone,
        write: impl AsyncFnOnce(IoBuffer) -> T,
    ) -> T {
        let (loan, data) = match Self::piece_to_lend(memories.clone()) {
            Some((start, length)) => {
                // SAFETY: the caller leaves the bytes alone until the call is done, which waits for the loan.
                let (loan, bytes) = unsafe { Loan::of_bytes(start, length) };
                (Some(loan), IoBuffer::lent_bytes(bytes))
            }
            None => {
                let mut data = IoBuffer::for_overwrite(
                    memories.clone().into_iter().map(Self::length).sum::<u64>() as usize,
                );
                let mut rest = data.as_mut_slice();
                for memory in memories {
                    memory.read(
                        rest.split_off_mut(..memory.length() as usize).expect("there is room for each"),
                    );
                }
                (None, data)
            }
        };
        let outstanding = Outstanding(loan);
        let result = write(data).await;
        outstanding.end().await;
        result
    }

    /// Has `read` fill it, which says how many bytes count. It gets the memory itself if that is allowed, large and in one piece.
    ///
    /// Lent memory is zero beyond those bytes, and after an error: it may have held bytes that were not verified.
    pub async fn fill<E>(
        &self,
        may_lend: bool,
        read: impl AsyncFnOnce(IoBuffer) -> (IoBuffer, Result<usize, E>),
    ) -> Result<usize, E> {
        let piece = Self::piece_to_lend([self]).filter(|_| may_lend);
        let (loan, room) = match piece {
            Some((start, length)) => {
                // SAFETY: the caller leaves the room alone until the call is done, which waits for the loan.
                let (loan, window) = unsafe { Loan::of_room(start, length) };
                (Some(loan), IoBuffer::of_window(window))
            }
            None => (None, IoBuffer::for_overwrite(self.length() as usize)),
        };
        let outstanding = Outstanding(loan);
        let (room, result) = read(room).await;
        let copy = (!room.is_lent()).then_some(room);
        outstanding.end().await;
        match (&result, copy, piece) {
            (Ok(bytes), Some(copy), _) => self.write(&copy.as_slice()[..*bytes]),
            // SAFETY: the caller has so much room there, and the loan has ended.
            (Err(_), _, Some((start, length))) => unsafe { start.write_bytes(0, length) },
            _ => {}
        }
        result
    }

    /// Copies what it holds; `to` is as long.
    pub fn read(&self, mut to: &mut [u8]) {
        for (start, length) in &self.0 {
            let (now, rest) = to.split_at_mut(*length);
            // SAFETY: the caller has filled so many bytes there and leaves them alone. What is ours does not lie within.
            unsafe { start.copy_to_nonoverlapping(now.as_mut_ptr(), *length) };
            to = rest;
        }
    }

    /// Fills its beginning with these bytes: at most as many as it has.
    pub fn write(&self, from: &[u8]) {
        self.write_runs([(0, from)]);
    }

    /// Puts each run of bytes at its offset, as far as there is room. The offsets ascend, and what lies between stays.
    pub fn write_runs<'a>(&self, runs: impl IntoIterator<Item = (usize, &'a [u8])>) {
        let (mut pieces, mut passed) = (&self.0[..], 0);
        for (mut offset, mut from) in runs {
            while let ([(start, length), rest @ ..], [_, ..]) = (pieces, from) {
                let within = offset.checked_sub(passed).expect("runs come in order");
                if within >= *length {
                    (pieces, passed) = (rest, passed + length);
                    continue;
                }
                let now;
                (now, from) = from.split_at(from.len().min(length - within));
                // SAFETY: the caller has so much room there and leaves it alone. What is ours does not lie within.
                unsafe { start.add(within).copy_from_nonoverlapping(now.as_ptr(), now.len()) };
                offset += now.len();
            }
        }
    }
}

/// Memory of the C library with these bytes and a zero behind them; null if there is none. The program frees it.
pub fn given(bytes: &[u8]) -> *mut c_char {
    // SAFETY: any size may be asked for.
    let place = unsafe { libc::malloc(bytes.len() + 1) }.cast::<u8>();
    if !place.is_null() {
        // SAFETY: there is room for the bytes and the zero, and it is new.
        unsafe {
            place.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
            place.add(bytes.len()).write(0);
        }
    }
    place.cast()
}

/// The same, but a lack of memory is an error.
pub fn allocated(bytes: &[u8]) -> Result<*mut c_char, Fault> {
    Some(given(bytes)).filter(|place| !place.is_null()).ok_or(Fault::NOMEM)
}
