//! A scan that goes on behind damage.

use std::{cell::RefCell, ops::ControlFlow};

use daos_umem::Heap;

use super::{Bound, KeyClass, Root, insert::entries, node::Node, scan};
use crate::Error;

/// What scans have passed by.
#[derive(Default)]
pub(crate) struct Damage(RefCell<Vec<Error>>);

impl Damage {
    /// Each error once, in the order in which they were met.
    pub fn into_errors(self) -> Vec<Error> {
        self.0.into_inner()
    }

    /// Notes the error of a step, if it tells of damage, and gives `None` then. Other errors end the scan.
    fn pass_by<T>(&self, step: Result<T, Error>) -> Result<Option<T>, Error> {
        match step {
            Err(error @ (Error::BadChecksum { .. } | Error::Corrupt { .. })) => {
                let mut errors = self.0.borrow_mut();
                if !errors.contains(&error) {
                    errors.push(error);
                }
                Ok(None)
            }
            step => step.map(Some),
        }
    }
}

type Visit<'v> = &'v mut dyn FnMut(u64) -> Result<ControlFlow<()>, Error>;

/// As [`scan`]. With `damage`, a node below the root or a record that cannot be read is noted there and left out. So is a record whose
/// visit meets damage.
pub(crate) fn scan_past<C: KeyClass>(
    damage: Option<&Damage>,
    heap: &Heap,
    (class, root): (C, u64),
    bound: Bound<'_, '_>,
    visit: Visit<'_>,
) -> Result<ControlFlow<()>, Error> {
    let Some(damage) = damage else { return scan(heap, class, root, bound, visit) };
    let mut visit = |record| Ok(damage.pass_by(visit(record))?.unwrap_or(ControlFlow::Continue(())));
    match Root::decode(root)? {
        Root::Node(node) => salvage(damage, heap, (class, &Node::read(heap, node)?), bound, &mut visit),
        _ => scan(heap, class, root, bound, &mut visit),
    }
}

fn salvage<C: KeyClass>(
    damage: &Damage,
    heap: &Heap,
    (class, node): (C, &Node<'_>),
    bound: Bound<'_, '_>,
    visit: Visit<'_>,
) -> Result<ControlFlow<()>, Error> {
    if node.level() > 0 {
        let first = match bound {
            Bound::First => Some(0),
            Bound::From(probe) | Bound::After(probe) => damage.pass_by(node.child_index::<C>(probe))?,
        };
        for (index, &child) in node.children()?.iter().enumerate().skip(first.unwrap_or(0)) {
            // Where a separator is lost, any child may hold the bound.
            let bound = if first.is_some_and(|first| index > first) { Bound::First } else { bound };
            let flow =
                node.child(child).and_then(|child| salvage(damage, heap, (class, &child), bound, visit));
            if damage.pass_by(flow)?.is_some_and(|flow| flow.is_break()) {
                return Ok(ControlFlow::Break(()));
            }
        }
        return Ok(ControlFlow::Continue(()));
    }
    let ((all, count), mut wanted) = (entries(node)?, Vec::new());
    for entry in &all[..count] {
        let Some(tail) = damage.pass_by(class.tail(heap, entry.record))? else { continue };
        let key = (entry.prefix, tail);
        let is_wanted = match bound {
            Bound::First => true,
            Bound::From(from) => key >= (node.kept(from.prefix), from.tail),
            Bound::After(after) => key > (node.kept(after.prefix), after.tail),
        };
        if is_wanted {
            wanted.push((key, entry.record));
        }
    }
    wanted.sort_unstable();
    for (_, record) in wanted {
        if visit(record)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
