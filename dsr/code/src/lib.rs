//! A Reed–Solomon code with a Cauchy matrix (Blömer et al., ICSI 1995).
//!
//! # Invariants
//!
//! * Any cells of a row give the others, if they are as many as it has cells of data.
//! * The matrix and the size of a cell are part of the format.

#![deny(unsafe_code)]

use daos_dsr::class::{Redundancy, Schema};
use daos_types::ObjectClass;
use daos_xstream::IoBuffer;
use serde::{Deserialize, Serialize};

mod isal;

pub use isal::Tables;
use isal::{gf_inv, gf_mul};

/// Bytes of a cell. Smaller ones take more checksums, and larger ones more padding.
pub const CELL_BYTES: usize = 16 << 10;

/// The bytes of a column that are its cell of a row.
pub fn cell(row: usize) -> std::ops::Range<usize> {
    row * CELL_BYTES..(row + 1) * CELL_BYTES
}

/// How many cells a row has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Code {
    /// Those of data, which come first.
    pub data: usize,
    /// Those of parity.
    pub parity: usize,
}

/// How some cells of a row follow from others.
pub struct Recipe {
    from: Vec<usize>,
    to: Vec<usize>,
    tables: Tables,
}

impl Code {
    /// The code of a class, if it has one.
    pub fn of(class: ObjectClass) -> Option<Self> {
        let Redundancy::Erasure { data, parity } = Schema::of(class).ok()?.redundancy else { return None };
        Some(Self { data: data.into(), parity: parity.into() })
    }

    /// Cells of a row.
    pub fn width(self) -> usize {
        self.data + self.parity
    }

    /// Bytes of data in a row.
    pub fn row_bytes(self) -> usize {
        self.data * CELL_BYTES
    }

    /// How much of a cell of data there is in the cell of a column.
    fn weight(self, column: usize, data: usize) -> u8 {
        if column < self.data { u8::from(column == data) } else { gf_inv((column ^ data) as u8) }
    }

    /// How parity follows from data.
    pub fn encoding(self) -> Recipe {
        self.recipe((0..self.data).collect(), (self.data..self.width()).collect())
    }

    /// How the columns `to` follow from the columns `from`. Both are in order.
    pub fn recipe(self, from: Vec<usize>, to: Vec<usize>) -> Recipe {
        assert!(from.is_sorted() && to.is_sorted() && !to.iter().any(|column| from.contains(column)));
        let order = self.data;
        let known = from.iter().flat_map(|&column| (0..order).map(move |data| self.weight(column, data)));
        let inverse =
            isal::invert(known.collect(), order).expect("each square part of a Cauchy matrix is regular");
        let element = &|column, source| {
            (0..order)
                .fold(0, |sum, data| sum ^ gf_mul(self.weight(column, data), inverse[data * order + source]))
        };
        let matrix: Vec<u8> =
            to.iter().flat_map(|&column| (0..order).map(move |source| element(column, source))).collect();
        Recipe { from, to, tables: Tables::new(&matrix, order) }
    }
}

impl Recipe {
    /// Computes cells of one row.
    pub fn apply(&self, columns: &mut [IoBuffer], row: usize) {
        let (mut inputs, mut outputs) = (Vec::with_capacity(self.from.len()), Vec::new());
        for (index, column) in columns.iter_mut().enumerate() {
            if self.from.contains(&index) {
                inputs.push(&column.as_slice()[cell(row)]);
            } else if self.to.contains(&index) {
                outputs.push(&mut column.as_mut_slice()[cell(row)]);
            }
        }
        self.tables.multiply(&inputs, &mut outputs);
    }
}

#[cfg(test)]
mod tests {
    use daos_xstream::SplitMix64;

    use super::*;

    fn encoded(code: Code, byte: impl Fn(usize) -> u8) -> Vec<IoBuffer> {
        let column = |index| IoBuffer::copy_of(&(0..CELL_BYTES).map(|_| byte(index)).collect::<Vec<_>>());
        let mut columns: Vec<_> = (0..code.width()).map(column).collect();
        code.encoding().apply(&mut columns, 0);
        columns
    }

    #[test]
    fn every_class_survives_every_loss_that_it_names() {
        let codes: Vec<Code> = (0..32).filter_map(|scheme| Code::of(ObjectClass(scheme << 9 | 1))).collect();
        assert_eq!(codes.len(), 11);
        for code in codes {
            let dice = SplitMix64::new(1);
            let mut columns = encoded(code, |_| dice.below(256) as u8);
            let right: Vec<_> = columns.iter().map(|column| column.as_slice().to_vec()).collect();
            for lost in (0..1u32 << code.width()).filter(|lost| lost.count_ones() as usize == code.parity) {
                let (to, from): (Vec<_>, _) = (0..code.width()).partition(|column| lost >> column & 1 == 1);
                to.iter().for_each(|column| columns[*column].as_mut_slice().fill(0));
                code.recipe(from, to).apply(&mut columns, 0);
                assert!(columns.iter().map(IoBuffer::as_slice).eq(&right), "{code:?} without {lost:b}");
            }
        }
    }

    /// Modulo 0x11d the inverses of 2 and 3 are 0x8e and 0xf4, and twice the latter is 0xf5.
    #[test]
    fn parity_stays_what_is_on_media() {
        let columns = encoded(Code { data: 2, parity: 2 }, |column| column as u8 + 1);
        assert_eq!([columns[2].as_slice()[7], columns[3].as_slice()[7]], [0x8e ^ 0xf5, 0xf4 ^ 1]);
    }
}
