//! Tests of the state machine, and of the placer under a model of the leader.

use std::cell::Cell;

mod goals;
mod leader;
mod schedules;
mod transitions;

thread_local! {
    /// How often a placer has looked at an engine or a row: a measure of its work that no clock disturbs.
    static LOOKS: Cell<u64> = const { Cell::new(0) };
}

pub fn count_look() {
    LOOKS.set(LOOKS.get() + 1);
}
