//! Parity of 1 MiB, row by row as a target computes it, beside one call of ISA-L for all of it.

use std::time::{Duration, Instant};

use daos_bench::{
    limits::nanoseconds,
    report::{Row, latencies},
};
use daos_code::{Code, Tables};
use daos_xstream::IoBuffer;

use crate::Bench;

pub const CASE: &str = "parity-arithmetic";

const BYTES: usize = 1 << 20;
const CODE: Code = Code { data: 4, parity: 2 };

#[allow(clippy::disallowed_methods, reason = "a benchmark measures the real machine")]
pub fn measure(bench: &Bench) {
    let column = |index| IoBuffer::copy_of(&vec![index as u8 + 1; BYTES / CODE.data]);
    let mut columns: Vec<IoBuffer> = (0..CODE.width()).map(column).collect();
    // The library takes as long with any matrix.
    let tables = Tables::new(&[7; CODE.data * CODE.parity], CODE.data);
    let (mut times, mut ours, mut alone) = (latencies(), Duration::ZERO, Duration::ZERO);
    while ours.as_secs_f64() < bench.seconds {
        let begun = Instant::now();
        let recipe = CODE.encoding();
        (0..BYTES / CODE.row_bytes()).for_each(|row| recipe.apply(&mut columns, row));
        ours += begun.elapsed();
        times.saturating_record(nanoseconds(begun.elapsed()));

        let (data, parity) = columns.split_at_mut(CODE.data);
        let data: Vec<_> = data.iter().map(IoBuffer::as_slice).collect();
        let mut parity: Vec<_> = parity.iter_mut().map(IoBuffer::as_mut_slice).collect();
        let begun = Instant::now();
        tables.multiply(&data, &mut parity);
        alone += begun.elapsed();
    }
    let row = Row { case: CASE.to_owned(), value_bytes: BYTES as u64, depth: 1, ..Row::default() };
    let limit = times.len() as f64 / alone.as_secs_f64();
    bench.print(&row.timed(&times, ours.as_secs_f64()).rate_limit("ISA-L alone", limit, 0.9));
}
