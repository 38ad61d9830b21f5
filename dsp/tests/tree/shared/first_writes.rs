//! A mount's first write beyond a file's first block, which shares the transaction of the file's mark. With one target it always does.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_xstream::rpc::Status;
use daos_xstream_sim::Loss;

use super::{
    cluster::{Cluster, attributes},
    mounts::{begin_until_ready, create, mount},
};

#[test]
fn it_takes_one_request() {
    let cluster = Cluster::new(1, 1);
    let client = cluster.client();
    let counted = client.clone();
    cluster.run(&client, move |tree| async move {
        let (mount, mut messages) = (mount(&tree, false), Vec::new());
        for (name, length) in [("warm", 9000), ("first block", 100), ("array", 9000)] {
            let file = create(&mount, &mount.root(), name).await;
            let before = counted.messages();
            assert_eq!(mount.write(&file, 0, &vec![6; length]).await, Ok(length));
            messages.push(counted.messages() - before);
            mount.close(&file).await.expect("closed");
        }
        assert_eq!(messages[1], messages[2]);
    });
}

#[test]
fn it_outlasts_a_loss_of_power_at_any_moment() {
    let mut interrupted = 0;
    for step in 0..40 {
        let (cluster, is_written) = (Cluster::new(step, 1), Rc::new(Cell::new(false)));
        let (client, told) = (cluster.client(), is_written.clone());
        begin_until_ready(&cluster, &client, move |tree, is_ready| {
            let told = told.clone();
            async move {
                let mount = mount(&tree, false);
                let file = create(&mount, &mount.root(), "file").await;
                is_ready.set(true);
                assert_eq!(mount.write(&file, 0, &[6; 9000]).await, Ok(9000));
                told.set(true);
                std::future::pending().await
            }
        });
        cluster.sim.run_for(Duration::from_micros(10 * step * step)).expect("it runs");
        interrupted += u32::from(!is_written.get());
        cluster.restart(Loss::Power);
        cluster.sim.run_until(Duration::from_secs(60), || is_written.get()).expect("it is written");
        client.kill(Loss::Power);
        cluster.restart(Loss::Power);
        let found = cluster.run(&cluster.client(), async |tree| tree.fs.read_file("/file").await);
        assert!(found == Ok(vec![6; 9000]), "step {step}");
    }
    assert!((5..40).contains(&interrupted), "{interrupted} writes were interrupted");
}

#[test]
fn a_full_pool_fails_the_write_and_not_the_file() {
    let cluster = Cluster::sized(2, 1, true, 32 << 20);
    cluster.run(&cluster.client(), async |tree| {
        let mount = mount(&tree, false);
        let file = create(&mount, &mount.root(), "file").await;
        assert_eq!(mount.write(&file, 0, &[1; 4096]).await, Ok(4096));
        let filler = tree.fs.create("/filler", attributes()).await.expect("a file");
        for offset in (0..).step_by(30_000) {
            if filler.write_at(offset, &[1; 30_000]).await.is_err() {
                break;
            }
        }
        let refused = mount.write(&file, 4096, &[2; 60_000]).await;
        assert_eq!(refused.map_err(|error| error.errno()), Err(Status::NO_SPACE.0));
        assert_eq!(mount.close(&file).await, Ok(()));
        assert!(tree.remount().await.read_file("/file").await == Ok(vec![1; 4096]));
    });
}
