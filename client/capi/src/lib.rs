//! The C interface: programs that were written for DAOS link against this library. `include/` says what each call does.
//!
//! # Invariants
//!
//! * Handles, mounts and open files are numbers: a wrong one is an error. Pointers are given only where a program reads the memory:
//!   hash tables, properties, access lists and the entry of a folder stream.
//! * No panic crosses the border: a call that has one fails.
//! * The memory of a caller is touched while his call lasts: until it returns, or its event is done.

mod acl;
mod arrays;
mod attributes;
mod calls;
mod classes;
mod connections;
mod container_properties;
mod containers;
mod data;
mod documents;
mod events;
mod fault;
mod files;
mod folders;
mod global;
mod gurt;
mod hash_table;
mod key_lists;
mod key_queries;
mod key_values;
mod layouts;
mod library;
mod listings;
mod markers;
mod memory;
mod mounts;
mod names;
mod object_ids;
mod object_tables;
mod objects;
mod paths;
mod permissions;
mod pool_state;
mod pools;
mod principals;
mod properties;
mod snapshots;
mod subjects;
mod transactions;
mod transfers;
mod user_attributes;
mod world;
