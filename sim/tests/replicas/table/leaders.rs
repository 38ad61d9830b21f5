//! What a change of the leader must not lose.

use super::*;

/// Sets attributes of the pool in turn, without a pause, and notes what is acknowledged.
async fn set_attributes(service: Service<SimEnv>, writer: u64, told: Rc<Told>) {
    let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
    for number in (0u64..).take_while(|_| !told.stops.get()) {
        let (key, value) = (number % 100, number.to_le_bytes().to_vec());
        pool.attributes_set(vec![(format!("{writer}.{key}"), Some(value))]).await.expect("set");
        told.values.borrow_mut().insert((writer, key), number);
    }
}

/// Raft refuses entries while a leader that stops hands its role over.
#[test]
fn a_leader_that_hands_over_acknowledges_only_what_is_agreed_on() {
    check_with_canary(Bug::RenewedSession, |seed, bug| {
        let system = System::new(seed, ENGINES);
        system.make_pool(&[0, 1, 2]);
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let (told, leader) = (Rc::new(Told::default()), system.leader());
        for writer in 0..8 {
            let node = system.sim.add_node(1);
            let (service, told) = (Cell::new(Some(system.client(&node.env(0)))), told.clone());
            node.start(move |_| set_attributes(service.take().expect("one xstream"), writer, told.clone()));
        }
        system.stop_in_order(leader);
        told.stops.set(true);
        system.run(Duration::from_secs(5));
        let stored = system.do_task(async |_, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            pool.attributes_get(Vec::new()).await.expect("an answer")
        });
        for ((writer, key), number) in told.values.take() {
            let wanted = (format!("{writer}.{key}"), number.to_le_bytes().to_vec());
            assert!(stored.contains(&wanted), "{wanted:?} is lost");
        }
    });
}

/// The table has a resync, and the leader dies before the primary hears of it. The secondary joins the next leader last.
#[test]
fn a_resync_begins_under_the_next_leader() {
    check_with_canary(Bug::UnaddressedResync, |seed, bug| {
        let system = System::new(seed, 7);
        let (leader, followers) = (system.leader(), system.followers());
        let (source, gone) = (followers[0], followers[1]);
        system.make_pool(&[source, gone]);
        system.engines[gone].kill(Loss::Power);
        system.run(Duration::from_secs(4));
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        system.sim.partition(&system.engines[leader], &system.engines[source]);
        system.give_up(gone);
        system.run(Duration::from_millis(200));
        system.engines[leader].kill(Loss::Power);
        system.await_healthy();
    });
}
