//! Idle clients: their polls take no places from requests, and their open files and locks outlast their connections.

use std::{rc::Rc, time::Duration};

use daos_dsm::client::{ContainerHandle, ObjectAddress, OpenOptions};
use daos_dsp::{
    FileLock,
    lease_wire::{Reply, Request, Verb},
};
use daos_xstream::{
    Class, Clock, Defect, Env, Spawn, join_all,
    rpc::{self, Call, Endpoint, EndpointConfig, Opcode, Responder, Service},
};
use daos_xstream_sim::{Config, Node, SimEnv, Simulation};

use super::cluster::{Cluster, attributes};

const COUNTED_POLL: Defect = Defect::Named("counted-poll");
const SESSIONS: usize = 20;

/// Connections, and requests that have a place.
fn load(node: &Node) -> (usize, usize) {
    let (peers, _, requests) = Endpoint::of(&node.env(0)).expect("an endpoint").load();
    (peers, requests)
}

async fn ask(handle: &ContainerHandle<SimEnv>, at: ObjectAddress, verb: Verb) -> Reply {
    let request = postcard::to_vec(&Request { session: 1, verb }).expect("plain data");
    postcard::from_bytes(&handle.objects().call_gate(at, &request).await.expect("an answer"))
        .expect("a reply")
}

/// The places for requests that are taken while each session has so many polls waiting, in each of two rounds.
fn places_taken(polls: usize, defect: Option<Defect>) -> [usize; 2] {
    let cluster = Cluster::new(0, 1);
    defect.into_iter().for_each(|defect| cluster.sim.plant(defect));
    let engine = cluster.engines[0].clone();
    cluster.run(&cluster.client(), move |tree| async move {
        let object = tree.fs.stat("/").await.expect("the root").object;
        let (at, mut sessions) = (ObjectAddress { ordinal: 0, map_version: 0, object }, Vec::new());
        for _ in 0..SESSIONS {
            let opening = tree.container.pool().container_open("home".parse().unwrap(), OpenOptions::READ);
            let handle = opening.await.expect("opened");
            let Reply::Done { opening } = ask(&handle, at, Verb::Open).await else { panic!("no session") };
            sessions.push((handle, Verb::Poll { opening, seen: 0, waits: true }));
        }
        let round = async || {
            let all = sessions.iter().cycle().take(SESSIONS * polls);
            let polled = join_all(all.map(|(handle, poll)| ask(handle, at, poll.clone())));
            let look = async {
                tree.sleep(Duration::from_millis(200)).await;
                load(&engine).1
            };
            let (replies, taken) = daos_xstream::both(polled, look).await;
            assert!(replies.iter().all(|reply| matches!(reply, Reply::Recalls { renews: true, .. })));
            taken
        };
        [round().await, round().await]
    })
}

#[test]
fn one_poll_of_each_session_takes_no_place_for_requests() {
    assert_eq!(places_taken(1, None), [0; 2]);
    assert_eq!(places_taken(3, None), [2 * SESSIONS; 2]);
    assert_eq!(places_taken(1, Some(COUNTED_POLL)), [SESSIONS; 2], "nobody notices the canary");
}

/// Answers each request after a second, and takes it for a poll.
struct Polled(SimEnv);

impl Service<SimEnv> for Polled {
    fn module(&self) -> u8 {
        rpc::module::OBJECT
    }

    fn name(&self) -> &'static str {
        "polled"
    }

    fn call(&self, _: rpc::Request<'_>, mut responder: Responder<SimEnv>) {
        responder.count_as_poll();
        let env = self.0.clone();
        self.0.scheduler().spawn(Class::Foreground, "poll", async move {
            env.clock().sleep_until(env.clock().now() + Duration::from_secs(1)).await;
            responder.reply(&[]);
        });
    }
}

#[test]
fn polls_have_a_budget_of_which_one_user_gets_three_quarters() {
    let sim = Simulation::new(1, Config::default());
    let engine = sim.add_node(1);
    // That makes 128 places for polls.
    let endpoint = Endpoint::new(&engine.env(0), EndpointConfig { requests_max: 16, ..Default::default() });
    endpoint.register(Rc::new(Polled(engine.env(0))));
    let places_taken_with = |uid: u32, polls: usize| {
        let (client, address) = (sim.add_node(1), engine.address(0));
        client.log_in(uid, uid, &[]);
        let endpoint = Endpoint::new(&client.env(0), EndpointConfig::default());
        client.env(0).scheduler().spawn(Class::Foreground, "polls", async move {
            let peer = endpoint.connect(&address).await.expect("connected");
            let call = Call { opcode: Opcode::new(rpc::module::OBJECT, 0), ..Call::default() };
            let replies = join_all((0..polls).map(|_| endpoint.call(peer, &call, &[]))).await;
            assert!(replies.iter().all(Result::is_ok));
        });
        sim.run_for(Duration::from_millis(200)).expect("time passes");
        load(&engine).1
    };
    for _ in 0..2 {
        assert_eq!(places_taken_with(1000, 96), 0);
        assert_eq!(places_taken_with(1000, 2), 2, "further polls of that user are requests");
        assert_eq!(places_taken_with(2000, 32), 2);
        assert_eq!(places_taken_with(3000, 3), 5, "further polls of all users are requests");
        sim.run_for(Duration::from_secs(2)).expect("time passes");
        assert_eq!(load(&engine).1, 0);
    }
}

#[test]
fn open_files_and_locks_outlast_idle_connections() {
    const TARGETS: u32 = 8;
    let cluster = Cluster::new(0, TARGETS);
    let (idle, lock) =
        (cluster.client(), FileLock { owner: 1, process: 7, first: 0, last: 9, exclusive: true });
    let path = |number: u32| format!("/{number}/file");
    // Folders spread the entries, the uses and the locks over the targets.
    let (_tree, files) = cluster.run(&idle, move |tree| async move {
        let mut files = Vec::new();
        for number in 0..3 * TARGETS {
            tree.fs.mkdir(format!("/{number}"), attributes()).await.expect("made");
            let file = tree.fs.create(path(number), attributes()).await.expect("made");
            file.write_at(0, &[number as u8; 20_000]).await.expect("written");
            assert_eq!(file.lock(lock).await, Ok(None));
            files.push(file);
        }
        (tree, files)
    });
    assert_eq!(load(&idle).0, TARGETS as usize);
    cluster.sim.run_for(Duration::from_secs(100)).expect("time passes");
    assert!(load(&idle).0 <= 3);
    cluster.run(&cluster.client(), move |tree| async move {
        for number in 0..3 * TARGETS {
            let file = tree.fs.open(path(number)).await.expect("opened");
            assert_eq!(file.test_lock(lock).await, Ok(Some(lock)));
            file.close().await.expect("closed");
            tree.fs.unlink(path(number)).await.expect("removed");
        }
    });
    cluster.sim.run_for(Duration::from_secs(30)).expect("time passes");
    let read = cluster.sim.block_on(&idle, |_| async move {
        for (number, file) in files.iter().enumerate() {
            assert_eq!(file.read_bytes(0, 30_000).await.expect("read")[..], [number as u8; 20_000]);
        }
    });
    read.expect("it ends");
}
