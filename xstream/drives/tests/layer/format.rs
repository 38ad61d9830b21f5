//! A drive of format 1, laid out by `docs/dev/format.md` without the layer's code. It has to open for ever.

use super::*;

/// Version and fields of a label.
const LABEL: &[u8] = include_bytes!("../../../../fuzz/seeds/drive_table/label");
/// One record of each kind. They leave `pools/c`, whose clusters 0 and 2 are 7 and 9 of the drive.
const RECORDS: &[u8] = include_bytes!("../../../../fuzz/seeds/drive_table/records");

fn padded(bytes: &[u8], length: usize) -> Vec<u8> {
    [bytes, &vec![0; length - bytes.len()]].concat()
}

fn sealed(bytes: &[u8]) -> Vec<u8> {
    [&crc32c::crc32c(bytes).to_le_bytes(), bytes].concat()
}

#[test]
fn format_1_opens() {
    let (sim, drive) = (Simulation::new(0, Config::default()), Arc::new(SimDrive::default()));
    drive.state().overwrite(0, &[&b"DAOSDRIV"[..], &sealed(&padded(LABEL, BLOCK_BYTES - 12))].concat());
    let length = (RECORDS.len() as u32).to_le_bytes();
    let frame =
        [&length[..], &1u128.to_be_bytes(), &3u64.to_le_bytes(), &5u64.to_le_bytes(), RECORDS].concat();
    drive.state().overwrite(3 << 20, &padded(&sealed(&frame), BLOCK_BYTES));
    (7..10).for_each(|cluster| drive.state().overwrite(cluster << 20, block(cluster as u8).as_slice()));
    let engine = Engine { node: sim.add_node(1), sim, drives: vec![drive] };
    engine.restart().unwrap();
    let found = engine.drives[0].find().unwrap();
    engine.run(async move |env| {
        assert_eq!(env.media().list("pools").await.unwrap(), ["c"]);
        let file = env.media().open("pools/c", OpenOptions::default()).await.unwrap();
        for (cluster, byte) in (0..).zip([7, 0, 9, 0]) {
            assert_eq!(read(&file, cluster << 20).await.unwrap()[0], byte);
        }
        assert_eq!(Manager::identity(&env, vec![found]).await.unwrap(), b"me");
    });
}
