//! A slow client changes the entry of a file that a fast one writes all the time.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos::{ContainerKind, fs::SetAttributes};

use crate::{
    common::{Cluster, open},
    history::pool_with,
    restoring::{mine, posix},
};

#[test]
fn writers_starve_neither_a_rename_nor_a_change_of_attributes() {
    let (cluster, patience) = (Cluster::new(1), Duration::from_secs(5));
    let (writes, changes) = (Rc::new(Cell::new(0u64)), Rc::new(Cell::new(0)));
    let (written, changed) = (writes.clone(), changes.clone());
    cluster.start_client(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let fs = container.mount().await.unwrap();
        let target_of = |object| container.places_of(object).unwrap()[0].target;
        while target_of(fs.mkdir("/far", mine()).await.unwrap().object()) == target_of(fs.root().object()) {
            fs.rmdir("/far").await.unwrap();
        }
        let file = fs.create("/file", mine()).await.unwrap();
        loop {
            file.write_at(0, &written.get().to_le_bytes()).await.unwrap();
            written.update(|count| count + 1);
        }
    });
    cluster.sim.run_until(patience, || writes.get() > 0).unwrap();
    let slow = cluster.start_client(|client| async move {
        let fs = open(&client, "source").await.mount().await.unwrap();
        let private = SetAttributes { permissions: Some(0o600), ..SetAttributes::default() };
        fs.set_attributes("/file", private).await.unwrap();
        changed.set(1);
        fs.rename("/file", "/far/file").await.unwrap();
        changed.set(2);
    });
    slow.slow_down(Duration::from_millis(4));
    for count in 1..=2 {
        let begun = cluster.sim.elapsed();
        cluster.sim.run_until(patience, || changes.get() == count).expect("it gets its turn");
        assert!(cluster.sim.elapsed() - begun > Duration::from_millis(200), "it has won by luck");
        let before = writes.get();
        cluster
            .sim
            .run_until(Duration::from_millis(50), || writes.get() > before)
            .expect("the writer goes on");
    }
}
