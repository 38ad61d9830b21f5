//! Tests of ranges that were overwritten many times, which [`newest_first`](super::newest_first) searches.

use std::ops::{ControlFlow, Range};

use daos_types::Epoch;
use daos_xstream_sim::{Config, SimEnv, Simulation};

use super::{
    cost::{WRITER, array, container, put},
    resolve::counts,
};
use crate::{
    Conflict, Container, Data, EndSearch, Error, Fetched, Piece, Punch, memory, records::Extent,
    tree::node::visits,
};

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % end
    }

    fn range(&mut self, starts: u64, length_max: u64) -> Range<u64> {
        let start = self.below(starts);
        start..start + 1 + self.below(length_max)
    }
}

fn run(test: impl AsyncFnOnce(Container<SimEnv>) + 'static) {
    let simulation = Simulation::new(1, Config::default());
    let test = move |env: SimEnv| async move { test(container(&env, 0).await).await };
    simulation.block_on(&simulation.add_node(1), test).expect("the run ends");
}

/// Reads as the engine does.
fn read_front(
    container: &Container<SimEnv>,
    range: Range<u64>,
    epoch: u64,
    mut visit: impl FnMut(Piece<'_>),
) -> Result<(), Error> {
    container.fetch_array_front(array(), None, range, Epoch(epoch), |piece| {
        visit(piece);
        ControlFlow::Continue(())
    })
}

/// A read of 64 KiB took 7.5 ms after 30,000 small overwrites: it looked at extents that those of other blocks hid. Bytes of the first
/// write stay visible here, so no epoch bounds the search.
#[test]
fn ten_times_the_overwrites_cost_a_read_less_than_twice_as_much() {
    for seed in 1..=3 {
        run(async move |container| {
            put(&container, 0..70_000, 1);
            // Nodes and extents that a read looks at, and its pieces: each is verified, copied and named in the reply.
            let cost = || {
                let before = visits::count() + counts::LOOKED_AT.get();
                let mut pieces = 0;
                read_front(&container, 0..65_536, u64::MAX, |_| pieces += 1).expect("a read");
                visits::count() + counts::LOOKED_AT.get() - before + pieces
            };
            let mut random = Random(seed);
            let [short, long] = [2..3002, 3002..30_002].map(|epochs| {
                epochs.for_each(|epoch| put(&container, random.range(65_000, 500), epoch));
                cost()
            });
            println!("seed {seed}: {short}, then {long}");
            assert!(long < 2 * short, "seed {seed}: a read costs {short}, then {long}");
        });
    }
}

const ARRAY_BYTES: u64 = 6000;
const EPOCHS: u64 = 3001;

/// A write, or a punch of a range.
struct Change {
    range: Range<u64>,
    epoch: u64,
    is_punch: bool,
}

/// Makes one change in each epoch below [`EPOCHS`]. Odd seeds make them out of order.
fn overwrite(container: &Container<SimEnv>, seed: u64) -> Vec<Change> {
    let mut random = Random(seed);
    let length_max = [8, 60, 500][(seed % 3) as usize];
    let change = |number: u64| {
        let epoch = if seed % 2 == 1 { number * 1237 % EPOCHS } else { number };
        let length_max = if random.below(300) == 0 { 2000 } else { length_max };
        let (range, is_punch) = (random.range(ARRAY_BYTES - 2000, length_max), random.below(6) == 0);
        if is_punch {
            punch(container, epoch, &Punch::Extent(range.clone()));
        } else {
            put(container, range.clone(), epoch);
        }
        Change { range, epoch, is_punch }
    };
    let mut changes: Vec<_> = (1..EPOCHS).map(change).collect();
    changes.sort_by_key(|change| change.epoch);
    changes
}

fn punch(container: &Container<SimEnv>, epoch: u64, punch: &Punch<'_>) {
    let _ = container.punch(array(), Epoch(epoch), WRITER, Conflict::LastWins, punch).expect("a punch");
}

/// The epoch of each byte of a piece.
fn epochs_of(piece: &Piece<'_>) -> impl Iterator<Item = Fetched<u64>> + use<> {
    let content = match &piece.content {
        Fetched::Value(value) => {
            let is_right = |bytes: &[u8]| bytes.iter().all(|&byte| byte == value.epoch.0 as u8);
            assert!(matches!(value.data, Data::Inline(bytes) if is_right(bytes)), "{piece:?}");
            Fetched::Value(value.epoch.0)
        }
        Fetched::Punched(epoch) => Fetched::Punched(*epoch),
        Fetched::Miss => Fetched::Miss,
    };
    piece.range.clone().map(move |_| content)
}

/// The reference paints all changes in the order of their epochs. Fronts and the search for the end have limits.
#[test]
fn reads_show_what_the_reference_shows() {
    for seed in 0..24 {
        run(async move |container| {
            let changes = overwrite(&container, seed);
            // A punch of the object hides that history from a second one, and so bounds the search from below.
            let mut random = Random(!seed);
            let mut later = Vec::new();
            punch(&container, EPOCHS, &Punch::Object);
            for epoch in EPOCHS + 1..EPOCHS + 600 {
                let range = random.range(2000, 100);
                put(&container, range.clone(), epoch);
                later.push(Change { range, epoch, is_punch: false });
            }
            let searches = counts::NEWEST_FIRST.get();
            for _ in 0..60 {
                let epoch = random.below(EPOCHS + 700);
                let (changes, rest) = match epoch < EPOCHS {
                    true => (&changes, Fetched::Miss),
                    false => (&later, Fetched::Punched(Epoch(EPOCHS))),
                };
                let mut wanted = vec![rest; ARRAY_BYTES as usize];
                for Change { range, epoch, is_punch } in changes.iter().filter(|change| change.epoch <= epoch)
                {
                    let content =
                        if *is_punch { Fetched::Punched(Epoch(*epoch)) } else { Fetched::Value(*epoch) };
                    wanted[range.start as usize..range.end as usize].fill(content);
                }

                let range = random.range(1500, ARRAY_BYTES - 1500);
                let (mut whole, mut front) = (Vec::new(), Vec::new());
                let visit = |piece: Piece<'_>| whole.extend(epochs_of(&piece));
                container.fetch_array(array(), None, range.clone(), Epoch(epoch), visit).expect("a read");
                read_front(&container, range.clone(), epoch, |piece| front.extend(epochs_of(&piece)))
                    .expect("a read");
                let part = &wanted[range.start as usize..range.end as usize];
                assert!(whole == part && front == part, "seed {seed}: {range:?} at epoch {epoch}");

                let mut search = EndSearch::default();
                let step =
                    |_| container.array_end(array(), None, Epoch(epoch), &mut search).expect("a search");
                let last = wanted.iter().rposition(|byte| matches!(byte, Fetched::Value(_)));
                let end = last.map_or(0, |last| last as u64 + 1);
                assert_eq!((0..100).find_map(step), Some(end), "seed {seed}: the end at epoch {epoch}");
            }
            assert!(
                counts::NEWEST_FIRST.get() >= searches + 20,
                "seed {seed} hardly tests the search by epoch"
            );
        });
    }
}

#[test]
fn a_read_among_damaged_extents_ends() {
    let harms: [fn(&mut Extent); 5] = [
        |extent| extent.end = 0,
        |extent| extent.start = u64::MAX,
        |extent| (extent.start, extent.end) = (4, 5),
        |extent| extent.end = u64::MAX,
        |extent| extent.epoch += 1 << 20,
    ];
    for harm in harms {
        run(async move |container| {
            let changes = overwrite(&container, 2);
            let (pool, searches, mut refused) = (container.pool(), counts::NEWEST_FIRST.get(), 0);
            for (place, _) in
                pool.arena_blocks().into_iter().filter(|block| block.1 >= size_of::<Extent>() as u64)
            {
                let damage = pool.transaction(|tx| {
                    let mut extent: Extent = *memory::read(tx.heap(), place)?;
                    let is_it = |change: &Change| {
                        (change.epoch, &change.range) == (extent.epoch, &(extent.start..extent.end))
                    };
                    if !changes.iter().step_by(97).any(is_it) {
                        return Ok(());
                    }
                    harm(&mut extent);
                    memory::write(tx, place, &extent)
                });
                let _ = damage.expect("damaged");
            }
            for epoch in (0..EPOCHS).step_by(20) {
                let mut position = 0;
                let visit = |piece: Piece<'_>| {
                    assert_eq!(std::mem::replace(&mut position, piece.range.end), piece.range.start)
                };
                match read_front(&container, 0..ARRAY_BYTES, epoch, visit) {
                    Ok(()) => assert_eq!(position, ARRAY_BYTES),
                    Err(Error::Corrupt { .. } | Error::BadChecksum { .. }) => refused += 1,
                    Err(error) => panic!("epoch {epoch}: {error}"),
                }
            }
            assert!(refused > 0 && counts::NEWEST_FIRST.get() > searches, "{refused} reads met the damage");
        });
    }
}
