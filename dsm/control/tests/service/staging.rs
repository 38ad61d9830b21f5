//! Data that goes to its target ahead of its update.

use std::time::Duration;

use daos_dsm::{
    client::{ObjectIo, StagedWrite},
    rpc::object::{EPOCH_NOW, flags},
};
use daos_xstream::{Bug, Clock, Env, IoBuffer, rpc::Status};
use daos_xstream_sim::{Config, Loss, SimEnv};

use crate::{
    common::{array, at},
    once::{patient_cluster, repeated},
    timed,
};

pub const MIB: usize = 1 << 20;

async fn stage(io: &ObjectIo<SimEnv>, cell: usize, byte: u8, bytes: usize) -> Option<StagedWrite> {
    let data = IoBuffer::copy_of(&vec![byte; bytes]);
    io.stage(at(0, array(1)), EPOCH_NOW, flags::LAST_WINS, (cell * MIB) as u64, data).await
}

/// The byte that fills a cell.
pub async fn content(io: &ObjectIo<SimEnv>, cell: usize) -> u8 {
    let (found, read) =
        io.read(at(0, array(1)), EPOCH_NOW, None, (cell * MIB) as u64, IoBuffer::zeroed(MIB)).await;
    read.expect("read");
    let found = found.as_slice();
    assert!(found.iter().all(|byte| *byte == found[0]), "cell {cell} is mixed");
    found[0]
}

/// Stages cells until the target takes no more.
async fn stage_all(io: &ObjectIo<SimEnv>, bytes: usize) -> Vec<StagedWrite> {
    let mut all = Vec::new();
    while let Some(staged) = stage(io, all.len(), 1, bytes).await {
        all.push(staged);
    }
    all
}

#[test]
fn staged_data_shows_with_its_own_update_only() {
    let cluster = patient_cluster(Config::default(), None);
    cluster.run(&cluster.client(), async |client| {
        let (_handle, io) = timed::open(&client).await;
        let (one, two) = (stage(&io, 0, 1, MIB).await, stage(&io, 0, 2, MIB).await);
        assert_eq!(content(&io, 0).await, 0);
        for (staged, byte) in [(two, 2), (one, 1)] {
            io.write_staged(staged.expect("staged")).await.expect("written");
            assert_eq!(content(&io, 0).await, byte);
        }
    });
    cluster.restart(Loss::Power);
    assert_eq!(
        cluster.run(&cluster.client(), async |client| content(&timed::open(&client).await.1, 0).await),
        1
    );
}

#[test]
fn a_write_is_made_although_a_crash_has_taken_its_staged_data() {
    let cluster = patient_cluster(Config::default(), None);
    let node = cluster.client();
    let (io, staged) = cluster.run(&node, async |client| {
        let (_, io) = timed::open(&client).await;
        let staged = stage(&io, 0, 1, MIB).await.expect("staged");
        (io, staged)
    });
    cluster.restart(Loss::Power);
    cluster.run(&node, async move |_| {
        io.write_staged(staged).await.expect("written");
        assert_eq!(content(&io, 0).await, 1);
    });
}

#[test]
fn staged_data_gives_its_space_to_writes() {
    let cluster = patient_cluster(Config::default(), None);
    cluster.run(&cluster.client(), async |client| {
        let (_handle, io) = timed::open(&client).await;
        let mut staged = stage_all(&io, MIB).await;
        assert!((8..64).contains(&staged.len()), "the block tier is full after {}", staged.len());
        let data = IoBuffer::copy_of(&vec![2; MIB]);
        io.write(at(0, array(2)), EPOCH_NOW, flags::LAST_WINS, None, 0, data).await.1.expect("written");
        let last = staged.pop().expect("one");
        for (cell, staged) in staged.into_iter().enumerate() {
            io.write_staged(staged).await.expect("written");
            assert_eq!(content(&io, cell).await, 1);
        }
        assert_eq!(timed::status(io.write_staged(last).await), Some(Status::NO_SPACE));
    });
}

#[test]
fn a_client_stages_a_limited_number_for_a_limited_time() {
    let cluster = patient_cluster(Config::default(), None);
    cluster.run(&cluster.client(), async |client| {
        let ((_handle, io), clock) = (timed::open(&client).await, client.caller.endpoint().env().clock());
        for _ in 0..2 {
            assert_eq!(stage_all(&io, 64 << 10).await.len(), 64);
            clock.sleep_until(clock.now() + Duration::from_secs(3)).await;
        }
    });
}

/// The bytes that a client exposes to write four staged cells, after `meanwhile`.
fn exposed_for_four_cells(meanwhile: impl AsyncFnOnce(&SimEnv) + 'static) -> u64 {
    let cluster = patient_cluster(Config::default(), None);
    let node = cluster.client();
    let own = node.clone();
    cluster.run(&node, async move |client| {
        let ((_handle, io), mut all) = (timed::open(&client).await, Vec::new());
        for cell in 0..4 {
            all.push(stage(&io, cell, 7, MIB).await.expect("staged"));
        }
        meanwhile(io.env()).await;
        for staged in all {
            io.write_staged(staged).await.expect("written");
        }
        let exposed = own.bytes_exposed();
        for cell in 0..4 {
            assert_eq!(content(&io, cell).await, 7);
        }
        exposed / MIB as u64
    })
}

/// Each cell was exposed again for its update, and so copied and encrypted twice.
#[test]
fn a_staged_cell_is_exposed_again_only_if_its_target_needs_that() {
    assert_eq!(exposed_for_four_cells(async |_| {}), 4);
    let wait = async |env: &SimEnv| env.clock().sleep_until(env.clock().now() + Duration::from_secs(3)).await;
    assert_eq!(exposed_for_four_cells(wait), 8, "the data was dropped");
}

/// The reply to the update of a staged cell of 1s is lost. Another client writes 2s before it is repeated, now with its data.
fn content_after_a_lost_reply(bug: Option<Bug>) -> u8 {
    let config = Config { partition_breaks_ns: (1_000_000_000, 1_000_000_000), ..Config::default() };
    let cluster = patient_cluster(config, bug);
    let first = async |client, arm: Box<dyn Fn()>| {
        let (_handle, io) = timed::open(&client).await;
        let staged = stage(&io, 0, 1, MIB).await.expect("staged");
        arm();
        io.write_staged(staged).await.expect("written");
    };
    let meanwhile = async |client| {
        let (_handle, io) = timed::open(&client).await;
        assert_eq!(content(&io, 0).await, 1, "the first attempt was applied");
        io.write_staged(stage(&io, 0, 2, MIB).await.expect("staged")).await.expect("written");
    };
    repeated(&cluster, first, meanwhile);
    cluster.run(&cluster.client(), async |client| content(&timed::open(&client).await.1, 0).await)
}

#[test]
fn a_staged_write_is_applied_once() {
    assert_eq!(content_after_a_lost_reply(None), 2);
    assert_eq!(content_after_a_lost_reply(Some(Bug::ForgottenCall)), 1, "the check sees nothing");
}
