//! A copy, an unmount and a clean stop all succeeded, and the files that the mount had gathered were gone.

use std::{cell::Cell, rc::Rc, time::Duration};

use daos_dsm::{
    client::{ContainerHandle, OpenOptions},
    rpc::{
        control::ContainerProperties,
        credits::{CreditRequest, CreditVerb},
        object::EPOCH_NOW,
    },
};
use daos_dsm_base::quota_canaries::UNRECALLED_STOP;
use daos_xstream::{Clock, Env, rpc::Status};
use daos_xstream_sim::{Loss, Node, SimEnv};

use crate::common::{Cluster, label, name, put};

const ASK: CreditVerb = CreditVerb::Ask { least: 1, wanted: 1 << 20 };

/// A mount that holds a credit on `tank/home`.
fn holder(cluster: &Cluster) -> (Node, ContainerHandle<SimEnv>) {
    let mount = cluster.client();
    let handle = cluster.run(&mount, |client| async move {
        client.make().await;
        let pool = client.connect().await;
        pool.container_create(Some(label("home")), ContainerProperties::default(), None).await.expect("made");
        let handle = pool.container_open(name("home"), OpenOptions::WRITE).await.expect("opened");
        assert!(handle.credit(CreditRequest { number: 1, verb: ASK }).await.expect("an answer").bytes > 0);
        handle
    });
    (mount, handle)
}

/// Stops both xstreams as SIGTERM does, and returns how long that has taken.
fn stop(cluster: &Cluster) -> Duration {
    let (begun, stopped) = (cluster.sim.elapsed(), Rc::new(Cell::new(0)));
    let count = stopped.clone();
    cluster.engine.start(move |env| {
        let count = count.clone();
        async move {
            daos_sim_engine::stop(env).await.expect("a clean stop");
            count.update(|count| count + 1);
        }
    });
    cluster.sim.run_until(Duration::from_secs(40), || stopped.get() == 2).expect("it stops in time");
    cluster.sim.elapsed() - begun
}

#[test]
fn an_engine_serves_on_all_targets_until_a_mount_has_stored() {
    for has_defect in [false, true] {
        let cluster = Cluster::new(1);
        if has_defect {
            cluster.sim.plant(UNRECALLED_STOP);
        }
        let ((mount, handle), is_stored) = (holder(&cluster), Rc::new(Cell::new(false)));
        let noted = is_stored.clone();
        cluster.begin(&mount, move |client| {
            let (handle, noted) = (handle.clone(), noted.clone());
            async move {
                let (clock, tell) = (client.caller.env().clock(), |number, verb| {
                    handle.credit(CreditRequest { number, verb })
                });
                while tell(2, CreditVerb::Wait).await.is_ok_and(|reply| !reply.is_recalled) {}
                clock.sleep_until(clock.now() + Duration::from_secs(15)).await;
                for ordinal in 0..2 {
                    put(&handle.objects(), ordinal, EPOCH_NOW.0, "gathered", b"value").await.expect("stored");
                }
                noted.set(true);
                let _ = tell(3, CreditVerb::Release).await;
            }
        });
        assert!(stop(&cluster) < Duration::from_secs(17));
        assert_eq!(is_stored.get(), !has_defect);
    }
}

#[test]
fn a_silent_mount_is_named_and_keeps_its_handle() {
    let cluster = Cluster::new(1);
    let (mount, handle) = holder(&cluster);
    let refusal =
        cluster.run(&cluster.client(), |client| async move { client.service.prepare_stop(vec![0]).await });
    let refusal = refusal.expect_err("the mount holds a credit");
    assert_eq!(refusal.status(), Status::IN_USE);
    assert!(refusal.to_string().contains("tank/home of user 1000"), "{refusal}");
    assert!(stop(&cluster) >= Duration::from_secs(30));
    cluster.restart(Loss::Process);
    cluster.run(&mount, |_| async move {
        put(&handle.objects(), 0, EPOCH_NOW.0, "gathered", b"value").await.expect("it can still store");
    });
}

#[test]
fn no_credit_is_granted_between_the_recall_and_the_stop() {
    let cluster = Cluster::new(1);
    let (mount, handle) = holder(&cluster);
    cluster.run(&mount, |client| async move {
        let (clock, tell) =
            (client.caller.env().clock(), |number, verb| handle.credit(CreditRequest { number, verb }));
        tell(2, CreditVerb::Release).await.expect("released");
        client.service.prepare_stop(vec![0]).await.expect("nothing is gathered");
        assert_eq!(tell(3, ASK).await.expect("an answer").bytes, 0);
        clock.sleep_until(clock.now() + Duration::from_secs(11)).await;
        assert!(tell(5, ASK).await.expect("an answer").bytes > 0, "the stop has not come");
    });
}
