//! Root could neither list containers with their sizes, nor back up one that a user had made.

use daos_dsm::rpc::{control::PropertiesSet, object::EPOCH_NOW};
use daos_xstream::rpc::Status;

use super::*;
use crate::common::{get, put};

fn as_administrator(host: &Host) -> Service<SimEnv> {
    host.client_with(ClientConfig { as_administrator: true, ..host.config(1, None) })
}

#[test]
fn an_administrator_reads_a_private_container_and_changes_only_her_own_snapshots() {
    let site = Site::new(1, 3);
    site.create("private", "");
    let users = site.run(&site.host(ALICE), async |host| {
        let handle = open(&host.client(1, None), "private").await.expect("opened");
        put(&handle.objects(), 1, EPOCH_NOW.0, "key", &[7; 1000]).await.expect("written");
        handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot")
    });
    let status = |outcome: Result<(), DsmError>| outcome.err().map(|error| error.status());
    let refused =
        site.run(&site.host(BOB), async |host| open(&as_administrator(&host), "private").await.map(drop));
    assert_eq!(status(refused), Some(Status::NOT_PERMITTED));
    let (handle, own) = site.run(&site.root, async |host| {
        let denied = open(&host.client(1, None), "private").await.err().expect("the list denies it");
        assert!(denied.to_string().contains("--as-admin"), "{denied}");
        let handle = open(&as_administrator(&host), "private").await.expect("opened");
        (handle.clone(), handle.snapshot_create(EPOCH_NOW).await.expect("a snapshot"))
    });
    let taking = handle.clone();
    let shared =
        site.run(&site.root, async move |_| taking.snapshot_create(EPOCH_NOW).await.expect("a snapshot"));
    site.run(&site.host(ALICE), async move |host| {
        let handle = open(&host.client(1, None), "private").await.expect("opened");
        assert_eq!(handle.snapshot_create(shared).await.ok(), Some(shared));
    });
    // A new leader checks all handles against the lists.
    site.restart(site.leader());
    site.pass(5 * SECOND);
    site.as_root(async move |service| {
        let listed = service.containers(name("tank")).await.expect("a list");
        let private =
            listed.iter().find(|container| container.label == Some(label("private"))).expect("it is listed");
        assert!(
            (private.ownership.owner.uid, private.snapshots) == (ALICE, 3) && private.data_bytes >= 1000,
            "{private:?}"
        );
        assert_eq!(get(&handle.objects(), 1, own.0, "key").await, Some(vec![7; 1000]));
        assert!(put(&handle.objects(), 1, EPOCH_NOW.0, "key", b"other").await.is_err());
        assert!(
            handle
                .properties_set(&PropertiesSet { quota: Some(1), ..PropertiesSet::default() })
                .await
                .is_err()
        );
        for epoch in [users, shared] {
            assert_eq!(status(handle.snapshot_destroy(epoch).await.map(drop)), Some(Status::NOT_PERMITTED));
        }
        assert_eq!(status(handle.snapshot_destroy(own).await.map(drop)), None);
    });
}
