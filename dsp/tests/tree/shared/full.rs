//! Writes that one full target refuses, while another one has room.

use daos_dsm::{
    client::ObjectAddress,
    rpc::object::{EPOCH_NOW, flags},
};
use daos_dsp::layout::file_object;
use daos_dsr::class;
use daos_xstream::{IoBuffer, rpc::Status};

use super::cluster::{Cluster, Tree, attributes};

const MIB: usize = 1 << 20;

/// Takes all room of a target for large data.
async fn fill(tree: &Tree, ordinal: u32) {
    let (io, object) = (tree.container.objects(), file_object(class::S1, 1, 1));
    for offset in (0..).step_by(MIB / 4) {
        let (at, data) =
            (ObjectAddress { ordinal, map_version: 0, object }, IoBuffer::copy_of(&[9; MIB / 4]));
        if let Err(error) = io.write(at, EPOCH_NOW, flags::LAST_WINS, None, offset, data).await.1 {
            return assert_eq!(error.status(), Status::NO_SPACE);
        }
    }
}

/// The cells of a write went to their targets at once. The accepted ones made the file longer, and the refused ones read as zeros.
#[test]
fn a_refused_write_leaves_a_reported_prefix_and_no_gap() {
    let cluster = Cluster::sized(0, 2, true, 64 << 20);
    cluster.run(&cluster.client(), async |tree| {
        let mut files = Vec::new();
        // Old length, and offset and length of the write: a new file, an append, two cells, an overwrite.
        let cases = [(0, 0, 4 * MIB), (MIB, MIB, 4 * MIB), (MIB, MIB, 2 * MIB), (3 * MIB, 0, 4 * MIB)];
        for (number, (old, offset, length)) in cases.into_iter().enumerate() {
            let file = tree.fs.create(format!("/{number}"), attributes()).await.expect("a file");
            file.write_at(0, &vec![1; old]).await.expect("written");
            files.push((file, vec![1; old], offset, length));
        }
        fill(&tree, 0).await;
        for (number, (file, mut expected, offset, length)) in files.into_iter().enumerate() {
            let (_, written) = file.write_some(offset as u64, IoBuffer::copy_of(&vec![2; length])).await;
            let written =
                written.inspect_err(|error| assert_eq!(error.errno(), Status::NO_SPACE.0)).unwrap_or(0);
            assert!(written < length, "case {number}: the pool is full");
            expected.resize(expected.len().max(offset + written), 0);
            expected[offset..offset + written].fill(2);
            assert_eq!(file.size().await, Ok(expected.len() as u64), "case {number}");
            file.close().await.expect("closed");
            let found = tree.remount().await.read_file(format!("/{number}")).await.expect("read");
            assert!(
                found == expected,
                "case {number}: the file is not its old content with {written} new bytes"
            );
        }
    });
}
