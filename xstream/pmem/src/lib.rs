//! libpmem, loaded when it is first wanted. So an engine without persistent memory runs on a machine without that library.
//!
//! # Invariants
//!
//! * The library stays loaded until the process ends.

use std::{
    ffi::{c_char, c_int, c_void},
    sync::OnceLock,
};

use libloading::Library;

/// The functions of libpmem, without their prefix `pmem_`. Its manual says what each needs.
#[allow(missing_docs)]
pub struct LibPmem {
    pub map_file:
        unsafe extern "C" fn(*const c_char, usize, c_int, u32, *mut usize, *mut c_int) -> *mut c_void,
    pub unmap: unsafe extern "C" fn(*mut c_void, usize) -> c_int,
    pub errormsg: extern "C" fn() -> *const c_char,
    pub flush: unsafe extern "C" fn(*const u8, usize),
    pub drain: extern "C" fn(),
    pub memcpy_nodrain: unsafe extern "C" fn(*mut u8, *const u8, usize) -> *mut u8,
    pub memset_nodrain: unsafe extern "C" fn(*mut u8, c_int, usize) -> *mut u8,
    _library: Library,
}

impl LibPmem {
    /// The library, or what to do to get it.
    pub fn load() -> Result<&'static Self, String> {
        static LOADED: OnceLock<Result<LibPmem, String>> = OnceLock::new();
        let explain =
            |error| format!("persistent memory needs libpmem (Debian: apt-get install libpmem1): {error}");
        LOADED.get_or_init(|| Self::open().map_err(explain)).as_ref().map_err(String::clone)
    }

    fn open() -> Result<Self, libloading::Error> {
        // SAFETY: its initialisers only look at the processor and the environment. The types are those of libpmem.h, and the pointers
        // are kept together with the library.
        unsafe {
            let library = Library::new("libpmem.so.1")?;
            Ok(Self {
                map_file: *library.get(b"pmem_map_file")?,
                unmap: *library.get(b"pmem_unmap")?,
                errormsg: *library.get(b"pmem_errormsg")?,
                flush: *library.get(b"pmem_flush")?,
                drain: *library.get(b"pmem_drain")?,
                memcpy_nodrain: *library.get(b"pmem_memcpy_nodrain")?,
                memset_nodrain: *library.get(b"pmem_memset_nodrain")?,
                _library: library,
            })
        }
    }
}
