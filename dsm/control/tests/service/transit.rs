//! Bulk transfers that are damaged in transit are noticed, and repeated.

use std::rc::Rc;

use daos_dsm::{
    client::Parts,
    rpc::{
        long,
        object::{EPOCH_NOW, UpdateRecord, flags},
    },
};
use daos_xstream::{
    Bug, Class, Env, IoBuffer, Spawn,
    rpc::{Call, Endpoint, EndpointConfig, Opcode, Request, Responder, Service},
};
use daos_xstream_sim::{Config, SimEnv, Simulation};

use crate::{
    common::{array, at, kv},
    once::patient_cluster,
    timed,
};

const MODULE: u8 = 200;
static LONG: [u8; 50_000] = [7; 50_000];

/// Answers a long request with whether it is [`LONG`], and a request with room with [`LONG`].
struct Long(SimEnv);

impl Service<SimEnv> for Long {
    fn module(&self) -> u8 {
        MODULE
    }

    fn name(&self) -> &'static str {
        "long"
    }

    fn call(&self, request: Request<'_>, responder: Responder<SimEnv>) {
        let (env, flags, body) = (self.0.clone(), request.flags(), request.body.to_vec());
        self.0.scheduler().spawn(Class::Service, "long", async move {
            if let (Some(room), _) = long::room(flags, &body).expect("well formed") {
                return long::fill(responder, Some(room), &LONG).await;
            }
            match long::body(&env, flags, body, &responder).await {
                Ok(body) => responder.reply(&[&[u8::from(body == LONG)]]),
                Err(status) => responder.fail(status, ""),
            }
        });
    }
}

/// Whether a long request and a long answer arrive intact; `None`: the call is to be repeated.
fn long_calls(damaged: u32, bug: Option<Bug>) -> [Option<bool>; 2] {
    let sim = Simulation::new(1, Config::default());
    bug.into_iter().for_each(|bug| sim.plant(bug));
    let [server, client] = [(); 2].map(|()| sim.add_node(1));
    Endpoint::new(&server.env(0), EndpointConfig::default()).register(Rc::new(Long(server.env(0))));
    server.damage_transfers(damaged);
    client.damage_transfers(damaged);
    let called = sim.block_on(&client, async move |env| {
        let endpoint = Endpoint::new(&env, EndpointConfig::default());
        let peer = endpoint.connect(&server.address(0)).await.expect("connected");
        let call = Call { opcode: Opcode::new(MODULE, 1), ..Call::default() };
        let request = long::call(&endpoint, peer, &call, &LONG).await.map(|reply| reply.body() == [1]);
        let answer = long::call_with_room(&endpoint, peer, &call, b"").await.map(|answer| answer == LONG);
        [request, answer].map(|result| result.inspect_err(|error| assert!(error.status().retry_helps())).ok())
    });
    called.expect("it ends")
}

/// Entries and snapshots of the replicated log, orders to targets and pool maps travel this way.
#[test]
fn long_messages_are_checked() {
    assert_eq!(long_calls(0, None), [Some(true); 2]);
    assert_eq!(long_calls(1, None), [None; 2]);
    assert_eq!(long_calls(1, Some(Bug::UncheckedTransfer)), [Some(false); 2], "the check sees nothing");
}

/// Only the values of a long transaction had checksums. A damaged key was stored.
#[test]
fn a_long_transaction_is_sent_again() {
    let keys_found = |bug| {
        let cluster = patient_cluster(Config::default(), bug);
        let engine = cluster.engine.clone();
        cluster.run(&cluster.client(), async move |client| {
            let ((_, io), mut parts) = (timed::open(&client).await, Parts::default());
            let keys: Vec<Vec<u8>> = (0..10).map(|number| vec![number; 3000]).collect();
            keys.iter()
                .for_each(|key| parts.update(at(0, kv(1)), b"", &[UpdateRecord::Value { key, value: b"v" }]));
            engine.damage_transfers(1);
            io.transact(at(0, kv(1)), parts).await.expect("made");
            assert_eq!(engine.damage_transfers(0), 0);
            let mut found = 0;
            for key in &keys {
                found += usize::from(timed::value(&io, 0, kv(1), b"", key).await.is_some());
            }
            found
        })
    };
    assert_eq!(keys_found(None), 10);
    assert_eq!(keys_found(Some(Bug::UncheckedTransfer)), 9, "the check sees nothing");
}

#[test]
fn a_large_write_that_is_damaged_is_not_stored() {
    let cluster = patient_cluster(Config::default(), None);
    let engine = cluster.engine.clone();
    cluster.run(&cluster.client(), async move |client| {
        let ((_, io), place) = (timed::open(&client).await, at(0, array(1)));
        engine.damage_transfers(1);
        let (_, written) =
            io.write(place, EPOCH_NOW, flags::LAST_WINS, None, 0, IoBuffer::copy_of(&LONG)).await;
        assert_eq!(timed::status(written), Some(daos_xstream::rpc::Status::BAD_CHECKSUM));
        assert_eq!(io.query(place, EPOCH_NOW, None).await.expect("an answer").end(), 0);
    });
}
