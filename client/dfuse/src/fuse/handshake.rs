//! `INIT`, the first request: the kernel and the mount agree on features and limits.

use std::io;

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::{Errno, retry_on_intr},
};
use zerocopy::IntoBytes;

use super::{
    Device, Malformed, Received, Request,
    abi::{InitIn, InitOut, VERSION_MAJOR, VERSION_MINOR, VERSION_MINOR_MIN, feature, opcode},
    device::TRANSFER_BYTES_MAX,
};

/// Requests that the kernel has under way without a waiting caller: read-ahead, asynchronous I/O and releases.
const BACKGROUND_MAX: u16 = 256;

/// The features that both sides have.
#[derive(Clone, Copy, Debug)]
pub struct Features(pub u64);

impl Features {
    pub fn has(self, feature: u64) -> bool {
        self.0 & feature != 0
    }
}

/// Waits for `INIT` and answers it. An older kernel does without the `wanted` features that it lacks.
pub fn handshake(device: &Device, wanted: u64) -> io::Result<Features> {
    let request = loop {
        retry_on_intr(|| poll(&mut [PollFd::new(device, PollFlags::IN)], None))?;
        match device.receive()? {
            Received::Request(request) => break request,
            Received::Nothing => {}
            Received::End => return Err(io::Error::other("it was unmounted at once")),
        }
    };
    let is_known = |init: &InitIn| init.major == VERSION_MAJOR && init.minor >= VERSION_MINOR_MIN;
    let Some((init, offered)) = offer(&request).ok().filter(|(init, _)| is_known(init)) else {
        device.answer(request.header.unique, Err(Errno::PROTO.raw_os_error()))?;
        return Err(io::Error::other("the kernel's version of FUSE is not supported"));
    };
    let agreed = offered & (wanted | feature::INIT_EXT | feature::BIG_WRITES | feature::MAX_PAGES);
    let answer = InitOut {
        major: VERSION_MAJOR,
        minor: VERSION_MINOR,
        max_readahead: init.max_readahead,
        flags: agreed as u32,
        flags2: (agreed >> 32) as u32,
        max_background: BACKGROUND_MAX,
        congestion_threshold: BACKGROUND_MAX / 4 * 3,
        max_write: TRANSFER_BYTES_MAX,
        time_gran: 1,
        max_pages: (TRANSFER_BYTES_MAX as usize / rustix::param::page_size()) as u16,
        ..InitOut::default()
    };
    device.answer(request.header.unique, Ok(answer.as_bytes()))?;
    Ok(Features(agreed))
}

fn offer(request: &Request) -> Result<(InitIn, u64), Malformed> {
    if request.header.opcode != opcode::INIT {
        return Err(Malformed);
    }
    let mut arguments = request.arguments();
    let init: InitIn = arguments.take()?;
    let low = u64::from(init.flags);
    let high: u32 = if low & feature::INIT_EXT != 0 { arguments.take()? } else { 0 };
    Ok((init, low | u64::from(high) << 32))
}
