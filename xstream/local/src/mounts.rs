//! Exchanges a frame with a mount of this node, by an `ioctl` on one of its open folders.

use std::os::fd::AsFd;

use rustix::{
    io::Errno,
    ioctl::{Opcode, Updater, ioctl, opcode},
};

/// The argument of the `ioctl`. The kernel takes no longer one.
pub type Frame = [u8; (1 << 14) - 8];
/// The command of the `ioctl`.
pub const COMMAND: Opcode = opcode::read_write::<Frame>(b'D', 0x75);

/// Gives the frame to the mount that has the folder, which answers in it.
pub fn exchange(folder: impl AsFd, frame: &mut Frame) -> Result<(), Errno> {
    // SAFETY: the command has the size of the frame, and FUSE moves no more than a command says. Any bytes are a frame.
    unsafe { ioctl(folder, Updater::<COMMAND, Frame>::new(frame)) }
}
