//! Threads of a library, within a program that has signal handlers of its own.

use std::{
    io, mem, ptr,
    thread::{self, JoinHandle},
};

/// Starts a thread that gets no signals: those are for the program's threads. Only its own faults reach the program's handlers.
pub fn spawn_without_signals(
    name: String,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    // SAFETY: both are sets of signals, which these functions fill.
    let mask = unsafe {
        let (mut all, mut mask) = (mem::zeroed(), mem::zeroed());
        libc::sigfillset(&mut all);
        libc::sigdelset(&mut all, libc::SIGSEGV);
        libc::sigdelset(&mut all, libc::SIGBUS);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, &mut mask);
        mask
    };
    let begun = thread::Builder::new().name(name).spawn(work);
    // SAFETY: it is the mask that was there.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &mask, ptr::null_mut()) };
    begun
}
