//! The client stack, compiled once for the simulator. A test program gets this code by `use daos_sim_client as _;`.

#![forbid(unsafe_code)]

/// Holds the code. No program needs to call it.
#[inline(never)]
pub fn stack() {
    daos::compiled::stack::<daos_xstream_sim::SimEnv>();
}
