//! Counts failures by fault domain: engines of one rack fail together.

/// How many domains may fail, whichever they are, so that `needed` parts stay. `parts` has the domain of each.
pub fn domains_to_spare(parts: impl Iterator<Item = u32>, needed: usize) -> usize {
    let mut parts = Vec::from_iter(parts);
    parts.sort_unstable();
    let mut sizes = Vec::from_iter(parts.chunk_by(u32::eq).map(<[u32]>::len));
    sizes.sort_unstable();
    let mut left = parts.len();
    let may_fail = |size: &usize| {
        left -= size;
        left >= needed
    };
    sizes.into_iter().rev().take_while(may_fail).count()
}
