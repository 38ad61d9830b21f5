//! No code: its manifest names the union of the features that the programs select in the libraries below the client.
//!
//! Cargo compiles a library once for each set of features, and with it all that depends on it. With the union, the gateway and the
//! libraries for C and Python use the client crates that the engine's build has compiled. `tests/test_features.py` says what is missing.

#![forbid(unsafe_code)]
