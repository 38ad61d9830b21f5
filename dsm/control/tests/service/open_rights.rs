//! What a handle can do to a container whose list grants its user little or nothing.

use daos_dsm::{
    access::Capabilities,
    client::{ContainerHandle, DsmError, OpenOptions},
};
use daos_types::Epoch;
use daos_xstream::rpc::Status;
use daos_xstream_sim::SimEnv;

use crate::common::{Cluster, name};

/// The transactional container `box`, in whose list everybody but the owner has `letters`.
fn cluster_granting(letters: &'static str) -> Cluster {
    let cluster = Cluster::new(1);
    cluster.run(&cluster.client(), async move |client| {
        let list = |letters| format!("A::OWNER@:rwcdtTaAo A::EVERYONE@:{letters}").parse().expect("a list");
        client.make().await;
        client.connect().await.set_acl(list("r")).await.expect("the pool's list");
        let handle = client.open(OpenOptions::READ).await;
        handle.set_acl(list(letters)).await.expect("the container's list");
        handle.close().await.expect("closed");
    });
    cluster
}

fn open_as_stranger(cluster: &Cluster, options: OpenOptions) -> Result<ContainerHandle<SimEnv>, DsmError> {
    let node = cluster.client();
    node.log_in(2001, 2001, &[]);
    cluster.run(&node, async move |client| {
        let pool = client.service.pool_connect(name("tank"), Capabilities::READ).await.expect("connected");
        pool.container_open(name("box"), options).await
    })
}

/// An open that asked for no permission passed every list. As a shared one it kept the owner from opening exclusively, for ever.
#[test]
fn an_open_that_asks_for_nothing_needs_one_permission() {
    let nothing = OpenOptions { capabilities: Capabilities::NONE, hold: true, shared: true };
    let error = open_as_stranger(&cluster_granting(""), nothing).err().expect("the list grants nothing");
    assert_eq!(error.status(), Status::ACCESS_DENIED);
    assert!(error.to_string().contains("lacks permission a"), "{error}");
    for letter in ["r", "w", "d", "t", "T", "a", "A", "o"] {
        open_as_stranger(&cluster_granting(letter), nothing).expect("one permission is enough");
    }
}

/// A handle that could not write could still hold an epoch, and then no commit of the others became visible.
#[test]
fn only_a_writer_holds_an_epoch() {
    for capabilities in [Capabilities::NONE, Capabilities::READ] {
        let cluster = cluster_granting("r");
        let options = OpenOptions { capabilities, ..OpenOptions::NO_TRANSACTION };
        assert_eq!(open_as_stranger(&cluster, options).expect("opened").held(), Epoch::MAX);
        cluster.run(&cluster.client(), async |client| {
            let handle = client.open(OpenOptions::NO_TRANSACTION).await;
            handle.flush(Epoch(9)).await.expect("flushed");
            assert_eq!(handle.commit(Epoch(9)).await.expect("committed").container_hce, Epoch(9));
        });
    }
}
