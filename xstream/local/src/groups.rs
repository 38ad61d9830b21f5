//! The supplementary groups of the process at the other end of a socket.

use std::{
    ffi::c_void,
    io,
    os::fd::{AsFd, AsRawFd},
};

/// The groups that the peer had when it connected (`SO_PEERGROUPS`). The kernel keeps them with the socket.
pub fn peer_groups(socket: impl AsFd) -> io::Result<Vec<u32>> {
    const GID_BYTES: usize = size_of::<libc::gid_t>();
    let mut groups: Vec<libc::gid_t> = vec![0; 64];
    loop {
        let mut length = (groups.len() * GID_BYTES) as libc::socklen_t;
        // SAFETY: the descriptor is open, and `groups` has room for the `length` bytes that the kernel may write.
        let status = unsafe {
            libc::getsockopt(
                socket.as_fd().as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                groups.as_mut_ptr().cast::<c_void>(),
                &raw mut length,
            )
        };
        let count = length as usize / GID_BYTES;
        if status == 0 {
            groups.truncate(count);
            return Ok(groups);
        }
        // With ERANGE the kernel reports the length that it needs, at most 65,536 groups.
        let error = io::Error::last_os_error();
        if error.raw_os_error() != Some(libc::ERANGE) || count <= groups.len() {
            return Err(error);
        }
        groups.resize(count, 0);
    }
}
