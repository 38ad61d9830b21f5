//! What the checkpoint task does between two checkpoints: it compares homes with their checksums, and gives free ones back to the device.
//!
//! # Invariants
//!
//! * Nobody else writes to homes meanwhile, but for repairs.
//! * A damaged page is written again from memory only if it is resident.
//! * A page is discarded only after its checksum is 0 on media.

use std::{ops::Range, rc::Rc};

use daos_xstream::{Bug, Env, IoBuffer, MediaFile, is_zero};

use crate::{
    CHUNK_BYTES, Heap, PAGE_BYTES,
    layout::{ZONE_BYTES, ZONE_CHUNKS},
    paging::{Damage, Pins},
    store::{StoreError, Verified},
    wal::{
        BLOCK, Wal,
        home::{Home, Table},
        image::Image,
        loader::RUN_PAGES_MAX,
    },
};

const ZONE_PAGES: u64 = ZONE_BYTES / PAGE_BYTES;

/// What was found of some pages in a row.
pub(super) struct Checked {
    pub table: Rc<Table>,
    pub pages: Range<u64>,
    /// Those whose homes are not what was written, or cannot be read.
    pub damaged: Vec<u64>,
    pub bytes: Option<IoBuffer>,
}

/// Compares the first written pages in a row among `pages` with their checksums. The next call goes on at the end of [`Checked::pages`].
pub(super) async fn check<E: Env>(home: &Rc<Home<E>>, pages: Range<u64>) -> Checked {
    let (table, home_of) = (home.table(pages.start).await, |page| home.geometry.home_of(page));
    let (end, is_written) = (pages.end.min(table.pages.end), |page: &u64| table.checksum(*page).get() != 0);
    let Some(first) = (pages.start..end).find(is_written) else {
        return Checked { table, pages: end..end, damaged: Vec::new(), bytes: None };
    };
    let joins = |page: &u64| is_written(page) && home.share_a_file(home_of(first), home_of(*page));
    let pages = first..first + (first..end.min(first + RUN_PAGES_MAX)).take_while(joins).count() as u64;
    let (bytes, is_read) = home.read(home_of(first)..home_of(pages.end - 1) + 1).await;
    let found = pages.clone().zip(bytes.as_slice().as_chunks::<{ PAGE_BYTES as usize }>().0);
    let is_damaged = |(page, bytes): &(u64, &[u8; PAGE_BYTES as usize])| {
        !is_read || home.checksum(home_of(*page), *bytes) != table.checksum(*page).get()
    };
    let damaged = found.filter(is_damaged).map(|(page, _)| page).collect();
    Checked { table, pages, damaged, bytes: Some(bytes) }
}

/// Has copies elsewhere get these blocks, if they have others.
pub(super) async fn mend_copies<E: Env>(home: &Home<E>, block: u64, right: IoBuffer) {
    let ((file, offset), all) = (home.series.locate(block * BLOCK), 0..right.len());
    file.compare_copies(offset, right, all).await;
}

/// The same for pages in a row, but for the damaged ones.
async fn mend_copies_beside<E: Env>(
    home: &Home<E>,
    pages: Range<u64>,
    bytes: Option<IoBuffer>,
    damaged: &[u64],
) {
    let Some(bytes) = bytes else { return };
    if damaged.is_empty() {
        return mend_copies(home, home.geometry.home_of(pages.start), bytes).await;
    }
    for (page, right) in
        pages.zip(bytes.as_slice().chunks(PAGE_BYTES as usize)).filter(|(page, _)| !damaged.contains(page))
    {
        mend_copies(home, home.geometry.home_of(page), IoBuffer::copy_of(right)).await;
    }
}

/// Takes a page from a replica, and brings it to those that a resync has given the damage.
async fn recover<E: Env>(home: &Rc<Home<E>>, page: u64, table: &Table) -> Result<(), Damage> {
    mend_copies(home, home.geometry.home_of(page), home.recover(page, table).await?).await;
    Ok(())
}

/// What is left of [`verify`] for a heap that cannot write checkpoints: its damage does not reach replicas.
pub(super) async fn verify_read_only<E: Env>(wal: &Wal<E>, pages: Range<u64>) -> Verified {
    let pages = pages.start..pages.end.min(wal.residency.end());
    if pages.is_empty() {
        return Verified::default();
    }
    let Checked { table, pages, damaged, bytes } = check(&wal.home, pages).await;
    mend_copies_beside(&wal.home, pages.clone(), bytes, &damaged).await;
    for page in damaged {
        // The checksum may be that of a batch which was never written.
        let _ = recover(&wal.home, page, &table).await;
    }
    Verified {
        next: Some(pages.end),
        bytes: BLOCK + (pages.end - pages.start) * PAGE_BYTES,
        ..Verified::default()
    }
}

fn is_free(heap: &Heap, page: u64) -> bool {
    heap.allocator.is_free((page * PAGE_BYTES / CHUNK_BYTES) as u32)
}

/// Does what [`Store::verify_home`](crate::Store::verify_home) asks for.
pub(super) async fn verify<E: Env>(
    wal: &Wal<E>,
    image: &mut Image<E>,
    pages: Range<u64>,
) -> Result<Verified, StoreError> {
    let (home, pages) = (&wal.home, pages.start..pages.end.min(wal.residency.end()));
    if pages.is_empty() {
        return Ok(Verified::default());
    }
    if pages.start == 0 {
        image.verify_head(wal).await?;
    }
    let Checked { table, pages, damaged, bytes } = check(home, pages).await;
    let mut verified = Verified { next: Some(pages.end), bytes: BLOCK, ..Verified::default() };
    if table.block * BLOCK < home.series.bytes() && !table.is_unread.get() {
        let (stored, is_read) = home.read(table.block..table.block + 1).await;
        let right = home.bytes_of(&table);
        if is_read && stored.as_slice() == right {
            mend_copies(home, table.block, stored).await;
        } else if is_read && is_zero(stored.as_slice()) && is_zero(&right[8..]) {
            // No checksum vouches for zeros, so they never cover a copy.
        } else {
            verified.decayed += 1;
            image.write_tables(wal, vec![table.clone()]).await?;
        }
    }
    verified.bytes += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
    mend_copies_beside(home, pages, bytes, &damaged).await;
    if table.is_unread.get() {
        // Without their checksums nothing is known of these pages, and none can be written.
        verified.lost = damaged.into_iter().filter(|page| !wal.residency.is_resident(*page)).collect();
        return Ok(verified);
    }
    let mut pins = Pins::new(&wal.residency);
    pins.add(&damaged);
    for page in damaged {
        let is_resident = || wal.residency.is_resident(page) || wal.env.planted(Bug::BlankRenewal);
        let recovered = if is_resident() { Ok(()) } else { recover(home, page, &table).await };
        match recovered {
            // A checkpoint writes it, here and to copies. Until then a crash would lose it.
            _ if is_resident() => {
                wal.with_log(|log| log.dirty.mark(page * PAGE_BYTES, PAGE_BYTES));
                wal.checkpoint.raise();
            }
            Ok(()) => {}
            Err(_) if is_free(&wal.heap.borrow(), page) => {
                // Otherwise a replay would fail to load it once it is in use again.
                table.checksum(page).set(0);
                image.write_tables(wal, vec![table.clone()]).await?;
            }
            Err(damage) => {
                wal.residency.note_damaged(page, damage);
                verified.lost.push(page);
                continue;
            }
        }
        verified.decayed += 1;
    }
    Ok(verified)
}

/// Gives the device the homes of the free chunks of the next zones that have such homes. Returns whether other zones are left.
pub(super) async fn give_back<E: Env>(wal: &Wal<E>, image: &mut Image<E>) -> Result<bool, StoreError> {
    let (mut tables, mut blank, mut later) = (Vec::<Rc<Table>>::new(), Vec::new(), Vec::new());
    let mut has_more = true;
    // A zone has its checksums in three blocks at most.
    for _ in 0..wal.home.geometry.batch_blocks.min(u64::from(ZONE_CHUNKS)) / 3 {
        let Some(zone) = wal.heap.borrow_mut().allocator.freed.first() else {
            has_more = false;
            break;
        };
        wal.heap.borrow_mut().allocator.freed.remove(zone);
        let mut pages =
            u64::from(zone) * ZONE_PAGES..wal.residency.end().min(u64::from(zone + 1) * ZONE_PAGES);
        while !pages.is_empty() {
            let table = wal.home.table(pages.start).await;
            let (end, found) = (pages.end.min(table.pages.end), blank.len());
            let mut heap = wal.heap.borrow_mut();
            for page in pages.start..end {
                if !is_free(&heap, page) || table.is_unread.get() {
                    continue;
                } else if wal.residency.is_pinned(page)
                    || heap.ledger.log().is_some_and(|log| log.dirty.holds(page))
                {
                    later.push(zone);
                } else if table.checksum(page).replace(0) != 0 {
                    blank.push(wal.home.geometry.home_of(page));
                }
            }
            if blank.len() > found && tables.iter().all(|other| other.block != table.block) {
                tables.push(table);
            }
            pages.start = end;
        }
        later.dedup();
    }
    image.held_back.append(&mut later);
    if !tables.is_empty() {
        image.write_tables(wal, tables).await?;
    }
    for run in blank.chunk_by(|one, next| one + 1 == *next && wal.home.share_a_file(*one, *next)) {
        let (file, offset) = wal.home.series.locate(run[0] * BLOCK);
        wal.insist(async || Ok(file.discard(offset, run.len() as u64 * BLOCK).await?)).await?;
    }
    if !has_more {
        image.held_back.drain(..).for_each(|zone| wal.heap.borrow_mut().allocator.freed.insert(zone));
    }
    Ok(has_more)
}
