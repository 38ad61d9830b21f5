//! Writes that a full target refuses, in a transactional container. `shared/full.rs` has a timed one, on real targets.

use super::memory::{attributes, block_on, new_fs};

const MIB: usize = 1 << 20;

#[test]
fn the_error_of_a_refused_write_names_the_prefix_that_stays() {
    for (full, old) in [(0, 0), (1, 0), (2, 0), (0, 4 * MIB), (1, 4 * MIB), (2, 4 * MIB)] {
        let (pool, fs) = new_fs(3, 1);
        let file = block_on(fs.create("/file", attributes())).expect("a file");
        let mut expected = vec![1; old];
        block_on(file.write_at(0, &expected)).expect("written");
        pool.set_full_of_bytes(Some(full));
        let error = block_on(file.write_at(0, &vec![2; 5 * MIB])).expect_err("a target is full").to_string();
        let count = error.split_once("the first ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        let written: usize = count.expect("the first block has room");
        expected.resize(old.max(written), 0);
        expected[..written].fill(2);
        block_on(file.close()).expect("closed");
        assert!(
            block_on(fs.read_file("/file")).expect("read") == expected,
            "target {full}, {old} bytes: {error}"
        );
    }
}

/// The array got its part first. When the first block was refused, that part stayed behind the end, and showed once the file grew.
#[test]
fn a_write_whose_first_block_is_refused_leaves_nothing() {
    let (pool, fs) = new_fs(3, 1);
    let file = block_on(fs.create("/file", attributes())).expect("a file");
    pool.set_full(true);
    assert!(block_on(file.write_at(0, &vec![2; MIB])).is_err());
    pool.set_full(false);
    block_on(fs.truncate("/file", MIB as u64)).expect("extended");
    assert!(block_on(fs.read_file("/file")).expect("read").iter().all(|byte| *byte == 0));
}
