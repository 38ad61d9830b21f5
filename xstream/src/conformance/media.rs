//! What all media have to do. A case that fails panics.

use crate::{
    BLOCK_BYTES, Durability, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions, is_zero, join_all,
    open_alone,
};

const BLOCK: u64 = BLOCK_BYTES as u64;
const MIB: u64 = 1 << 20;

/// Runs all cases below `folder`, which is empty before and after. They need 24 MiB.
pub async fn check<E: Env>(env: &E, folder: &str) {
    // The second round gets the space of the first.
    for preallocate in [false, false, true] {
        transfers(env.media(), folder, preallocate).await;
    }
    names(env.media(), folder).await;
    bad_ranges(env.media(), folder).await;
    one_writer(env, folder).await;
    env.media().remove(folder).await.expect("removed");
    assert_eq!(env.media().list(folder).await, Ok(Vec::new()));
}

fn new(size: u64) -> OpenOptions {
    OpenOptions { create_new: true, size, ..OpenOptions::default() }
}

/// No two blocks are equal.
fn pattern(offset: u64, length: u64) -> IoBuffer {
    let blocks =
        (offset..offset + length).step_by(BLOCK_BYTES).map(|at| (!at).to_le_bytes().repeat(BLOCK_BYTES / 8));
    IoBuffer::copy_of(&blocks.collect::<Vec<_>>().concat())
}

async fn read(file: &impl MediaFile, offset: u64, length: u64) -> IoBuffer {
    let (bytes, read) = file.read(offset, pattern(1, length)).await;
    read.map(|()| bytes).expect("read")
}

async fn transfers(media: &impl Media, folder: &str, preallocate: bool) {
    let (path, size) = (format!("{folder}/data"), 8 * MIB + BLOCK);
    let file = media.open(&path, OpenOptions { preallocate, ..new(size) }).await.expect("made");
    assert!(file.size() == size && is_zero(read(&file, 0, size).await.as_slice()));
    let mut expected = vec![0; size as usize];
    let places = [
        (8 * MIB, BLOCK),
        (2 * MIB + 8 * BLOCK, BLOCK),
        (MIB - BLOCK, MIB + 2 * BLOCK),
        (0, BLOCK),
        (5 * MIB, 0),
    ];
    let write = |((offset, length), durability): ((u64, u64), Durability)| {
        expected[offset as usize..][..length as usize].copy_from_slice(pattern(offset, length).as_slice());
        file.write(offset, pattern(offset, length), durability)
    };
    let writes = places.into_iter().zip([Durability::Durable, Durability::Volatile].into_iter().cycle());
    assert!(join_all(writes.map(write)).await.iter().all(|(_, written)| written.is_ok()));
    file.flush().await.expect("flushed");
    let again = media.open(&path, OpenOptions::default()).await.expect("opened");
    assert!(read(&again, 0, size).await.as_slice() == expected, "what was not written is zeros");
    let mut blocking = pattern(1, 4 * MIB);
    again.read_blocking(0, &mut blocking).expect("read");
    assert!(expected.starts_with(blocking.as_slice()) && !file.is_hole(7 * MIB..size));

    file.write(0, pattern(0, size), Durability::Durable).await.1.expect("written");
    file.discard(BLOCK, 3 * MIB).await.expect("discarded");
    media.remove(&path).await.expect("removed");
    for offset in [0, 3 * MIB + BLOCK] {
        assert!(
            read(&file, offset, BLOCK).await.as_slice() == pattern(offset, BLOCK).as_slice(),
            "an open file stays"
        );
    }
}

async fn names(media: &impl Media, folder: &str) {
    let at = |name: &str| format!("{folder}/{name}");
    for (name, blocks) in ["a/x", "a/y/z", "a.new", "a0", "b"].into_iter().zip(1..) {
        media.open(&at(name), new(blocks * BLOCK)).await.expect("made");
    }
    let size = async |name: &str| {
        media.open(&at(name), OpenOptions::default()).await.map(|file| file.size() / BLOCK)
    };
    assert_eq!(media.list(folder).await.expect("listed"), ["a", "a.new", "a0", "b"]);
    assert!(matches!(media.open(&at("b"), new(BLOCK)).await, Err(MediaError::Exists(_))));
    media.rename(&at("a"), &at("c")).await.expect("a folder is renamed");
    media.rename(&at("a.new"), &at("b")).await.expect("a file is replaced");
    assert_eq!((size("c/y/z").await, size("b").await, size("a0").await), (Ok(2), Ok(3), Ok(4)));
    assert!(matches!(media.rename(&at("a"), &at("d")).await, Err(MediaError::NotFound(_))));
    for _ in 0..2 {
        media.remove(&at("c")).await.expect("removed, or not there");
    }
    assert!(matches!(size("c/x").await, Err(MediaError::NotFound(_))));
}

async fn bad_ranges(media: &impl Media, folder: &str) {
    let (path, is_bad) =
        (format!("{folder}/small"), |outcome| matches!(outcome, Err(MediaError::BadRange { .. })));
    assert!(is_bad(media.open(&path, new(100)).await.map(drop)));
    let file = media.open(&path, new(2 * BLOCK)).await.expect("made");
    for (offset, length) in
        [(2 * BLOCK, BLOCK_BYTES), (1, BLOCK_BYTES), (0, 100), (0u64.wrapping_sub(BLOCK), BLOCK_BYTES)]
    {
        assert!(is_bad(file.read(offset, IoBuffer::zeroed(length)).await.1));
        assert!(is_bad(file.write(offset, IoBuffer::zeroed(length), Durability::Durable).await.1));
        assert!(is_bad(file.discard(offset, length as u64).await));
    }
}

/// A dropped write goes on, and the next writer waits for it.
async fn one_writer<E: Env>(env: &E, folder: &str) {
    let path = format!("{folder}/alone");
    env.media().open(&path, new(MIB)).await.expect("made");
    let file = open_alone(env, &path).await.expect("opened");
    let second = env.media().open(&path, OpenOptions { alone: true, ..OpenOptions::default() }).await;
    assert!(matches!(second, Err(MediaError::InUse(_))));
    drop(file.write(0, pattern(0, MIB), Durability::Durable));
    drop(file);
    let file = open_alone(env, &path).await.expect("opened");
    assert!(read(&file, 0, MIB).await.as_slice() == pattern(0, MIB).as_slice());
}
