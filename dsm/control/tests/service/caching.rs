//! The right to believe what was read: lent to who is alone, and waited for by who comes next.

use std::time::Duration;

use daos_dsm::{
    client::{ContainerHandle, OpenOptions},
    rpc::control::ContainerProperties,
};
use daos_xstream::{Clock, Env};
use daos_xstream_sim::{Loss, SimEnv};

use crate::common::{Client, Cluster, label, name};

async fn open(client: &Client, options: OpenOptions) -> ContainerHandle<SimEnv> {
    client.connect().await.container_open(name("now"), options).await.expect("opened")
}

async fn is_lent(handle: &ContainerHandle<SimEnv>) -> bool {
    !handle.right_to_cache().await.expect("answered").is_zero()
}

#[test]
fn only_who_is_alone_may_believe_what_he_has_read() {
    let mut cluster = Cluster::new(1);
    cluster.config.not_lent_for = Duration::ZERO;
    cluster.restart(Loss::Process);
    let client = cluster.client();
    cluster.run(&client, |client| async move {
        client.make().await;
        let pool = client.connect().await;
        pool.container_create(Some(label("now")), ContainerProperties::default(), None).await.expect("made");
        let (first, reader) =
            (open(&client, OpenOptions::READ).await, open(&client, OpenOptions::READ).await);
        assert!(is_lent(&first).await && is_lent(&reader).await, "nobody writes");
        let writer = open(&client, OpenOptions::WRITE).await;
        assert!(!is_lent(&first).await, "what he has read may change");
        assert!(is_lent(&writer).await, "he is the only one who changes anything");
        let second = open(&client, OpenOptions::WRITE).await;
        assert!(!is_lent(&writer).await && !is_lent(&second).await);
        second.close().await.expect("closed");
        assert!(is_lent(&writer).await, "alone again");
        let transactional = client.open(OpenOptions::WRITE).await;
        assert!(!is_lent(&transactional).await);
    });
}

#[test]
fn who_wants_to_write_waits_until_nobody_believes_any_more() {
    let cluster = Cluster::new(2);
    let holder = cluster.client();
    cluster.run(&holder, |client| async move {
        client.make().await;
        let pool = client.connect().await;
        pool.container_create(Some(label("now")), ContainerProperties::default(), None).await.expect("made");
        // It stays open.
        let handle = open(&client, OpenOptions::WRITE).await;
        assert!(is_lent(&handle).await);
    });
    let wait = |options: OpenOptions| {
        cluster.run(&cluster.client(), move |client| async move {
            let pool = client.connect().await;
            let clock = client.caller.env().clock();
            let begun = clock.now();
            pool.container_open(name("now"), options).await.expect("opened").close().await.expect("closed");
            clock.now().since(begun)
        })
    };
    assert!(wait(OpenOptions::READ) < Duration::from_millis(100), "a reader disturbs nobody");
    assert!(wait(OpenOptions::WRITE) > Duration::from_millis(300));
    assert!(wait(OpenOptions::WRITE) < Duration::from_millis(100), "nothing was lent since");
    // What the engine has lent it does not know any more.
    cluster.restart(Loss::Process);
    assert!(wait(OpenOptions::WRITE) > Duration::from_millis(300));
}

/// While a mount was busy every command that wrote to its container waited.
#[test]
fn who_had_to_wait_does_not_wait_again_soon() {
    let cluster = Cluster::new(3);
    cluster.run(&cluster.client(), |client| async move {
        client.make().await;
        let pool = client.connect().await;
        pool.container_create(Some(label("now")), ContainerProperties::default(), None).await.expect("made");
        let (mount, clock) = (open(&client, OpenOptions::WRITE).await, client.caller.env().clock());
        for _ in 0..3 {
            assert!(is_lent(&mount).await);
            for turn in 0..4 {
                let begun = clock.now();
                open(&client, OpenOptions::WRITE).await.close().await.expect("closed");
                assert_eq!(clock.now().since(begun) > Duration::from_millis(300), turn == 0, "turn {turn}");
                assert!(!is_lent(&mount).await, "somebody had to wait just now");
            }
            clock.sleep_until(clock.now() + Duration::from_secs(5)).await;
        }
    });
}
