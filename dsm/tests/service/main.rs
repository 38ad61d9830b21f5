//! The services and their clients in the simulator. One program, because each one takes long to compile.
#![cfg(feature = "service")]

mod access;
mod background;
mod caching;
mod common;
mod damaged_pages;
mod destroy;
mod epochs;
mod exclusion;
mod fairness;
mod holds;
mod hostile;
mod limits;
mod members;
mod objects;
mod once;
mod ordering;
mod pools;
mod quota;
mod races;
mod replica_room;
mod replicas;
mod resize;
mod schedules;
mod scrub;
mod settled;
mod several;
mod staging;
mod timed;
mod transit;
