//! Tells appends from writes at an offset.
//!
//! A request has the flags of its description, but not those of `pwritev2`. For `RWF_APPEND` the kernel only puts its cached size
//! into the offset, and another client may have moved the end since. So the mount looks at the caller's system call.
//!
//! # Invariants
//!
//! * A write goes where its description's flags say, unless its caller is seen in a `pwritev2` of this file with another flag.
//! * The mount looks only if the offset is a sign of such a flag, and the flag could change where the bytes go.

use daos_xstream::Env;
use linux_raw_sys::general::RWF_APPEND;
use rustix::fs::OFlags;

use crate::{
    calls::Call,
    errors::Refused,
    fuse::abi::TransferIn,
    state::{callers, files::OpenFile, tree::Tree},
};

/// Since Linux 6.9: writes at the offset, although the description has `O_APPEND`.
const RWF_NOAPPEND: u32 = 0x20;

/// Whether a write belongs at the end of its file. The caller must write before it waits for anything else.
pub async fn is_append(
    tree: &Tree,
    call: &Call,
    file: &OpenFile,
    asked: &TransferIn,
) -> Result<bool, Refused> {
    let size = &file.entry.pages.size;
    let is_at_cached_end = size.may_be(asked.offset);
    if OFlags::from_bits_retain(asked.open_flags).contains(OFlags::APPEND) {
        return Ok(is_at_cached_end || !Box::pin(has_flag(tree, call, file, RWF_NOAPPEND)).await);
    }
    if !is_at_cached_end {
        return Ok(false);
    }
    file.fs().prepare_write(&file.node, asked.size.into()).await?;
    let exclusive_size = file.fs().exclusive_size(&file.node);
    if exclusive_size == Some(asked.offset) {
        return Ok(false);
    }
    let appends = Box::pin(has_flag(tree, call, file, RWF_APPEND)).await;
    if !appends && exclusive_size.is_some() {
        // Otherwise each further write of a sequential overwrite would cost a look.
        size.rule_out(asked.offset);
    }
    Ok(appends)
}

async fn has_flag(tree: &Tree, call: &Call, file: &OpenFile, flag: u32) -> bool {
    let flags = callers::write_flags(tree.env.clock(), call.header().pid, file.entry.ino).await;
    // The thread of a call that was given up may be in a later system call.
    flags.is_some_and(|flags| flags & flag != 0) && !call.is_given_up()
}
