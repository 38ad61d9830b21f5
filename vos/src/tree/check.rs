//! Verification of a tree's invariants, for the scrubber, tools and tests.

use daos_umem::Heap;

use super::{
    KeyClass, Probe, Root, Summary,
    insert::{entries, sort, summarise},
    node::{Inner, Node, capacity_for, leaf_bytes, read_tail},
};
use crate::Error;

/// Told offset and bytes of each block of the arena that a tree consists of.
type Reach<'r> = &'r mut dyn FnMut(u64, u64) -> Result<(), Error>;

/// Checks every invariant of the tree with this root word; calls `visit` for each record in order of keys, and `reach` for
/// each block that the tree itself takes. It goes on behind a damaged page, and adds the error to `lost`.
pub(crate) fn check<C: KeyClass>(
    heap: &Heap,
    class: C,
    root: u64,
    reach: Reach<'_>,
    visit: &mut dyn FnMut(u64) -> Result<(), Error>,
    lost: &mut Vec<Error>,
) -> Result<(), Error> {
    match Root::decode(root)? {
        Root::Empty => Ok(()),
        Root::Record(record) => visit(record),
        Root::Node(node) => {
            check_node(heap, class, &Node::read(heap, node)?, true, (None, None), (reach, visit), lost)?;
            Ok(())
        }
    }
}

/// `None` for the error of a damaged page.
fn unless_damaged<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if error.is_damaged_page() => Ok(None),
        read => read.map(Some),
    }
}

/// Gives the summary of the node, unless a damaged page hides a part of it.
fn check_node<C: KeyClass>(
    heap: &Heap,
    class: C,
    node: &Node<'_>,
    is_root: bool,
    (low, high): (Option<Probe<'_>>, Option<Probe<'_>>),
    (reach, visit): (Reach<'_>, &mut dyn FnMut(u64) -> Result<(), Error>),
    lost: &mut Vec<Error>,
) -> Result<Option<Summary>, Error> {
    let wrong = |place| Error::Corrupt { place, position: node.offset };
    reach(
        node.offset,
        if node.level() == 0 {
            leaf_bytes(node.is_narrow(), node.capacity())
        } else {
            Inner::bytes::<C>(node.is_narrow())
        },
    )?;
    if node.is_narrow() && !class.narrow() {
        return Err(wrong("node that is too narrow for its keys"));
    }
    if is_root && node.count() < 2 {
        return Err(wrong("tree root with less than two records"));
    }
    if node.level() == 0 {
        if !is_root && (node.capacity() < capacity_for(node.is_narrow(), 0, false) || node.count() == 0) {
            return Err(wrong("small leaf below an inner node"));
        }
        let (mut all, count) = entries(node)?;
        let is_sorted = unless_damaged(sort(heap, class, &mut all[..count]))?.is_some();
        let mut before = low;
        for (index, entry) in all[..count].iter().enumerate() {
            let Some(probe) = unless_damaged(class.probe(heap, entry.record))?.filter(|_| is_sorted) else {
                // The visit meets the damage, too, and tells of it.
                visit(entry.record)?;
                continue;
            };
            let probe = Probe { prefix: node.kept(probe.prefix), ..probe };
            if (probe.prefix, probe.fingerprint) != (entry.prefix, entry.fingerprint) {
                return Err(wrong("leaf slot that is not its record's"));
            }
            // The first key may equal the separator; keys differ.
            if before.is_some_and(|before| {
                let order = before.compare(&probe);
                order.is_gt() || (index > 0 && order.is_eq())
            }) || high.is_some_and(|high| probe.compare(&high).is_ge())
            {
                return Err(wrong("leaf with a key out of order"));
            }
            before = Some(probe);
            visit(entry.record)?;
        }
        return if C::SUMMARIES {
            unless_damaged(summarise(heap, class, &all[..count]))
        } else {
            Ok(Some(Summary::EMPTY))
        };
    }
    let (children, separators, tails) = (node.children()?, node.separators()?, node.tails::<C>()?);
    let bound = |index: usize| -> Result<Option<Probe<'_>>, Error> {
        let tail = tails.get(index).copied().unwrap_or(0);
        let tail = if tail == 0 { Some(&[][..]) } else { unless_damaged(read_tail(heap, tail))? };
        Ok(tail.map(|tail| Probe { prefix: separators.get(index), fingerprint: 0, tail }))
    };
    for &tail in tails.iter().filter(|&&tail| tail != 0) {
        match read_tail(heap, tail) {
            Err(error) if error.is_damaged_page() => lost.push(error),
            bytes => reach(tail, 8 + bytes?.len() as u64)?,
        }
    }
    let mut whole = Some(Summary::EMPTY);
    for (index, &child) in children.iter().enumerate() {
        let low = if index == 0 { low } else { bound(index)? };
        let high = if index + 1 == children.len() { high } else { bound(index + 1)? };
        let checked = node.child(child).and_then(|child| {
            check_node(heap, class, &child, false, (low, high), (&mut *reach, &mut *visit), lost)
        });
        let summary = match checked {
            Err(error) if error.is_damaged_page() => {
                lost.push(error);
                None
            }
            checked => checked?,
        };
        if C::SUMMARIES && summary.is_some() && summary != Some(node.summaries::<C>()?[index]) {
            return Err(wrong("inner node with a wrong summary"));
        }
        whole = whole.zip(summary).map(|(whole, summary)| whole.merge(summary));
    }
    Ok(whole)
}
