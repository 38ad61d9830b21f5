//! An NVMe namespace as a drive. `DAOS_TEST_NVME` has the transport ID of a namespace that may be overwritten.

mod common;

use std::{convert::Infallible, sync::Arc};

use daos_devices::{Nvme, NvmeAddress, Spdk};
use daos_drives::{BYTES_MIN, CLUSTER_BYTES, Device, Source};
use daos_xstream::{BLOCK_BYTES, Durability, IoBuffer, MediaError, is_zero, join_all};
use daos_xstream_uring::{Config, NoFabric, Shutdown, UringEnv, run};

const CLUSTER: usize = CLUSTER_BYTES as usize;

#[test]
fn a_namespace_is_a_drive() {
    let address = std::env::var("DAOS_TEST_NVME").expect("set DAOS_TEST_NVME as docs/spdk.md says");
    let address: NvmeAddress = address.parse().unwrap();
    let nvme = Arc::new(Nvme::connect(Spdk::start(address.is_pcie(), 8).unwrap(), &address).unwrap());
    for offset in [1, nvme.bytes()] {
        assert!(matches!(nvme.write_at(offset, &[0; BLOCK_BYTES]), Err(MediaError::BadRange { .. })));
    }

    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let main = |env: UringEnv<NoFabric>| {
        let nvme = nvme.clone();
        async move {
            let device = nvme.clone().attach(&env).unwrap();
            overfill_the_queue(&*device).await;

            let mut bytes = vec![7; 20 * CLUSTER];
            nvme.write_at(0, &bytes).unwrap();
            device.clone().zero(CLUSTER_BYTES..19 * CLUSTER_BYTES).await.unwrap();
            nvme.read_at(0, &mut bytes).unwrap();
            assert!(is_zero(&bytes[CLUSTER..19 * CLUSTER]));
            assert_eq!((bytes[CLUSTER - 1], bytes[19 * CLUSTER]), (7, 7));

            device.zero(0..BYTES_MIN).await.unwrap();
        }
    };
    run(&Config::new(1, folder.path()), &Shutdown::new(), |_| Ok::<_, Infallible>(NoFabric::new()), main)
        .unwrap();
    common::check(nvme);
}

/// More commands and bytes than a queue pair holds, with a blocking read among them.
async fn overfill_the_queue(device: &dyn Device) {
    let (mut pieces, mut end) = (Vec::new(), 0);
    for count in [1; 200].into_iter().chain([5, 33, 1, 700, 32].repeat(3)) {
        let blocks: Vec<_> =
            (end..end + count).map(|block: u64| block.to_le_bytes().repeat(BLOCK_BYTES / 8)).collect();
        pieces.push((end * BLOCK_BYTES as u64, blocks.concat()));
        end += count;
    }
    let writes = pieces
        .iter()
        .map(|(offset, bytes)| device.write(*offset, IoBuffer::copy_of(bytes), Durability::Durable));
    join_all(writes).await.into_iter().for_each(|(_, written)| written.unwrap());

    let reads: Vec<_> =
        pieces.iter().map(|(offset, bytes)| device.read(*offset, IoBuffer::zeroed(bytes.len()))).collect();
    let mut block = IoBuffer::zeroed(BLOCK_BYTES);
    device.read_blocking(pieces[9].0, &mut block).unwrap();
    assert!(block.as_slice() == pieces[9].1);
    for ((buffer, read), (offset, bytes)) in join_all(reads).await.into_iter().zip(&pieces) {
        read.unwrap();
        assert!(buffer.as_slice() == bytes, "at {offset}");
    }
}

#[test]
fn transport_ids_are_checked() {
    let parse = str::parse::<NvmeAddress>;
    assert!(parse("trtype:PCIe traddr:0000:81:00.0").unwrap().is_pcie());
    assert_eq!(
        parse("subnqn:a trtype:tcp traddr:::1").unwrap().to_string(),
        "trtype:TCP adrfam:IPv6 traddr:::1 trsvcid:4420 subnqn:a ns:1"
    );
    for (text, error) in [
        ("trtype:TCP traddr:::1", "`subnqn` is missing"),
        ("trtype:FC traddr:a", "`trtype` is not"),
        ("trtype:TCP traddr:::1 subnqn:a nsid:2", "none of the keys"),
        ("trtype:TCP traddr:::1 subnqn:a ns:x", "no number"),
        ("ns:1 ns:2", "twice"),
        ("traddr:", "1 to 223"),
    ] {
        assert!(parse(text).unwrap_err().contains(error), "{text}");
    }
}
