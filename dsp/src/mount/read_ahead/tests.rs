use super::*;

const READ: u64 = 128 << 10;

#[derive(Debug, Default, PartialEq, Eq)]
struct Cost {
    ahead: u64,
    missed: u64,
    most_chunks: usize,
}

fn cost(size: u64, starts: impl Iterator<Item = u64>) -> Cost {
    cost_of(size, 8, starts.map(|start| start..size.min(start + READ)))
}

fn cost_of(size: u64, cells_max: u64, reads: impl Iterator<Item = Range<u64>>) -> Cost {
    let (memory, mut file, mut cost) =
        (Budget::new(READ_AHEAD_BYTES_MAX), ReadAhead::default(), Cost::default());
    for read in reads {
        let plan = file.plan(&read, size, cells_max, &memory);
        cost.ahead += plan.new.iter().map(|chunk| chunk.range.end - chunk.range.start).sum::<u64>();
        cost.missed += plan.covering.map_or(read.end - read.start, |_| 0);
        cost.most_chunks = cost.most_chunks.max(file.chunks.len());
    }
    cost
}

#[test]
fn a_stream_gets_a_growing_window_and_scattered_reads_get_none() {
    let size = 100 * CELL_BYTES + 5;
    assert_eq!(cost(size, (0..100).rev().map(|cell| cell * CELL_BYTES)).ahead, 0);
    let stream = cost(size, (0..size).step_by(READ as usize));
    assert_eq!(stream, Cost { ahead: size - READ, missed: READ, most_chunks: 10 });
}

#[test]
fn pieces_in_any_order_are_read_ahead_and_about_once() {
    const PIECE: u64 = 4 << 20;
    // The largest file does not fit into the memory.
    for (count, readers, percent) in [(128, 1, 102), (128, 4, 102), (4096, 4, 150)] {
        let mut pieces: Vec<u64> = (0..count).collect();
        pieces.sort_by_key(|piece| (piece + 99).pow(3).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let starts = pieces.chunks(readers).flat_map(|at_once| {
            let reads = move |offset| at_once.iter().map(move |piece| piece * PIECE + offset);
            (0..PIECE).step_by(READ as usize).flat_map(reads)
        });
        let cost = cost(count * PIECE, starts);
        assert!(cost.missed <= 2 * count * READ, "{cost:?}");
        assert!(cost.ahead + cost.missed <= count * PIECE * percent / 100, "{cost:?}");
    }
}

#[test]
fn an_idle_file_gives_its_memory_back() {
    use daos_xstream::{Env, both};
    let sim = daos_xstream_sim::Simulation::new(0, Default::default());
    let test = async |env: daos_xstream_sim::SimEnv| {
        let (memory, file, clock) =
            (Budget::new(READ_AHEAD_BYTES_MAX), Rc::<RefCell<ReadAhead>>::default(), env.clock());
        let read = |index| file.borrow_mut().plan(&(index * READ..(index + 1) * READ), 1 << 30, 8, &memory);
        assert!(!read(0).needs_expiry && read(1).needs_expiry);
        let slowly = async {
            for index in 2..9 {
                clock.sleep_until(clock.now() + IDLE_INTERVAL * 3).await;
                assert!(read(index).covering.is_some());
            }
        };
        both(expire(Rc::downgrade(&file), &memory, clock), slowly).await;
        assert_eq!(memory.free(), READ_AHEAD_BYTES_MAX);
        assert!(!read(9).needs_expiry && read(10).needs_expiry);
    };
    sim.block_on(&sim.add_node(1), test).unwrap();
}

#[test]
fn a_reader_close_behind_another_shares_its_chunks() {
    let size = 200 * CELL_BYTES;
    for lag in [0, 3 * CELL_BYTES] {
        let cost = cost(size, (0..size - lag).step_by(READ as usize).flat_map(|start| [start + lag, start]));
        assert!(cost.missed <= 2 * READ && cost.ahead < size * 11 / 10, "{cost:?}");
    }
}

#[test]
fn wide_windows_of_ended_streams_leave_memory_for_the_next() {
    let (memory, mut file) = (Budget::new(READ_AHEAD_BYTES_MAX), ReadAhead::default());
    for first in (0..5).map(|stream| stream << 30) {
        for start in (first..first + 300 * CELL_BYTES).step_by(READ as usize) {
            file.plan(&(start..start + READ), 5 << 30, 128, &memory);
        }
        assert_eq!(file.streams[0].next_cell, first / CELL_BYTES + 300 + 128);
    }
}

#[test]
fn headers_and_random_records_are_hardly_read_ahead() {
    let headers = [3, 7].into_iter().chain((16..2000).step_by(16)).map(|half| half * CELL_BYTES / 2);
    let reads = (0..3).map(|index| index * READ..(index + 1) * READ).chain(headers.map(|at| at..at + 4096));
    assert!(cost_of(1 << 30, 8, reads).ahead < 8 * CELL_BYTES);
    // Eight readers at once, with two reads for each record.
    let starts = (0..8000).map(|index| (index / 16 * 8 + index % 8) * 9 * CELL_BYTES + index / 8 % 2 * READ);
    assert!(cost(1 << 40, starts).ahead < 8000 * READ / 20);
}
