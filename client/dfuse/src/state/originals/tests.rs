use rustix::fs::{MemfdFlags, memfd_create};

use super::*;

fn empty() -> Originals {
    let file = memfd_create("test", MemfdFlags::CLOEXEC).expect("a file");
    Originals::open(Rc::new(Ledger::off(file.into())), Vec::new())
}

#[test]
fn a_write_back_has_changed_what_differs_from_a_known_page() {
    let (page, size, mut random) = (page_size(), Extent::bytes() * 5 / 2, 1u64);
    let mut below = |end: usize| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (random >> 33) as usize % end
    };
    let (mut originals, mut files) = (empty(), [(); 2].map(|()| (vec![0; size], vec![false; size / page])));
    for _ in 0..400 {
        let (node, start) = (below(2), below(size));
        let (content, known) = &mut files[node];
        let length = [page, 3 * page, size / 2][below(3)];
        let (node, end) = (node as u64, size.min(start + 1 + below(length)));
        let mut bytes = vec![below(256) as u8; end - start];
        bytes[..below(end - start)].fill(0);
        match below(20) {
            0..7 => {
                let pages = start - start % page..end.next_multiple_of(page);
                originals.fill(node, pages.start as u64..pages.end as u64, &bytes);
                known[pages.start / page..pages.end / page].fill(true);
                bytes.resize(pages.len(), 0);
                content[pages].copy_from_slice(&bytes);
            }
            7..14 => {
                originals.write(node, start as u64, &bytes);
                (start.div_ceil(page)..end / page).for_each(|whole| known[whole] = true);
                content[start..end].copy_from_slice(&bytes);
            }
            14..18 => {
                originals.note_zeroed(node, start as u64..end as u64);
                content[start..end].fill(0);
            }
            18 => {
                originals.end(node);
                known.fill(false);
                if start % 2 == 0 {
                    originals.free_spare();
                }
            }
            _ => {
                originals = Originals::restore(originals.ledger.clone(), originals.image());
            }
        }
        let (around, stored) = (start.saturating_sub(page)..size.min(end + page), start + below(end - start));
        let mut mapped = content[around.clone()].to_vec();
        mapped[stored - around.start] ^= 1;
        let changed = originals.changed(node, around.start as u64, &mapped).into_iter().flatten();
        assert!(changed.eq(around.filter(|at| *at == stored || !known[at / page]).map(|at| at as u64)));
    }
    (0..2).for_each(|node| originals.end(node));
    originals.free_spare();
    let taken = rustix::fs::fstat(&originals.ledger.originals).expect("its state").st_blocks;
    assert_eq!((originals.bytes.get(), taken), (0, 0));
}
