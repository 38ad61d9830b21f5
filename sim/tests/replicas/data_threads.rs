//! A client with data threads writes and reads large ranges while engines fail.

use daos_sim_engine::data_threads;
use daos_xstream::{Class, Defect, Rng, Spawn, join_all};

use super::{parity::MIB, *};

const CALLERS: u64 = 3;
/// Of each caller, in a range of its own. So its calls span up to three cells.
const RANGE_BYTES: usize = 2 * MIB;
const LINGERING_TWIN: Defect = Defect::Named("lingering-twin");

/// Writes and reads until it is stopped. Each read has to show what was acknowledged.
async fn call(env: &SimEnv, array: &Array<Container<SimEnv>>, caller: u64, told: &Told) {
    let (base, mut model) = (caller * RANGE_BYTES as u64 + 5000, vec![0_u8; RANGE_BYTES]);
    let below = |bound: usize| env.rng().next_u64() as usize % bound;
    while !told.stops.get() {
        let length = (128 << 10) + below(MIB + MIB / 4);
        let (start, begun) = (below(RANGE_BYTES - length), env.clock().now());
        let (part, offset) = (&mut model[start..start + length], base + start as u64);
        match below(4) {
            0 | 1 => {
                let (found, read) = array.read(EPOCH_NOW, offset, IoBuffer::for_overwrite(length)).await;
                read.expect("read");
                assert!(found.as_slice() == part, "caller {caller} reads what it has not written");
            }
            kind => {
                part.fill(1 + below(255) as u8);
                let data = IoBuffer::copy_of(part);
                let written = match kind {
                    2 => array.write(EPOCH_NOW, offset, data).await.1,
                    _ => array.write_in_order(EPOCH_NOW, offset, data).await.2,
                };
                written.expect("written");
            }
        }
        told.longest.set(told.longest.get().max(env.clock().now().since(begun)));
        env.clock().sleep_until(env.clock().now() + Duration::from_millis(below(400) as u64)).await;
    }
}

/// Runs the callers while `faults` happen. Returns how long their longest call took.
fn longest_call(seed: u64, faults: impl FnOnce(&System, &Node)) -> Duration {
    println!("seed {seed}");
    let system = System::new(seed, ENGINES);
    system.do_task(|_, service| make(service));
    let (node, told) = (system.sim.add_node(3), Rc::new(Told::default()));
    let (env, shared) = (node.env(0), told.clone());
    let service = system.client(&env);
    let caller =
        Caller::new(Endpoint::of(&env).expect("it has one"), ClientConfig::new(Identity { uid: 0, gid: 0 }));
    let rings = data_threads::start(&node, &caller);
    node.env(0).scheduler().spawn(Class::Foreground, "callers", async move {
        let array = array(&service).await;
        join_all((0..CALLERS).map(|caller| call(&env, &array, caller, &shared))).await;
        shared.ended.set(1);
    });
    system.run(Duration::from_secs(3));
    faults(&system, &node);
    told.stops.set(true);
    system.sim.run_until(Duration::from_secs(60), || told.ended.get() == 1).expect("all calls end");
    assert!(rings.sent.get() > 20, "data threads have worked");
    told.longest.get()
}

/// An engine that does not lead stands still: nobody tells its clients.
fn longest_call_in_a_failover(canary: Option<Defect>) -> Duration {
    longest_call(1, |system, _| {
        canary.into_iter().for_each(|canary| system.sim.plant(canary));
        let follower = (system.leader() + 1) % ENGINES;
        system.engines[follower].freeze(Duration::from_secs(14));
        system.run(Duration::from_secs(12));
    })
}

#[test]
fn a_failover_does_not_wait_for_the_deadline_of_a_job() {
    let longest = longest_call_in_a_failover(None);
    assert!(longest <= Duration::from_secs(3), "{longest:?}");
    assert!(
        longest_call_in_a_failover(Some(LINGERING_TWIN)) > Duration::from_secs(9),
        "the check sees nothing"
    );
}

/// The first handle has given the connection up. The second one still holds it.
fn wait_of_a_second_handle(canary: Option<Defect>) -> Duration {
    let system = Rc::new(System::new(1, ENGINES));
    system.do_task(|_, service| make(service));
    canary.into_iter().for_each(|canary| system.sim.plant(canary));
    let (node, follower) = (system.sim.add_node(3), system.engines[(system.leader() + 1) % ENGINES].clone());
    let (service, own) = (system.client(&node.env(0)), node.clone());
    let task = move |env: SimEnv| async move {
        let config = ClientConfig::new(Identity { uid: 0, gid: 0 });
        data_threads::start(&own, &Caller::new(Endpoint::of(&env).expect("it has one"), config));
        let arrays = [array(&service).await, array(&service).await];
        let write = async |handle: usize| {
            arrays[handle].write(EPOCH_NOW, 0, IoBuffer::zeroed(8 * MIB)).await.1.expect("written");
        };
        write(0).await;
        write(1).await;
        follower.freeze(Duration::from_secs(40));
        write(0).await;
        let begun = env.clock().now();
        write(1).await;
        env.clock().now().since(begun)
    };
    system.sim.block_on(&node, task).expect("it ends")
}

#[test]
fn a_connection_that_has_ended_gets_no_twin() {
    let waits = [None, Some(Defect::Named("orphaned-twin"))].map(wait_of_a_second_handle);
    assert!(waits[0] < Duration::from_secs(1) && waits[1] > Duration::from_secs(3), "{waits:?}");
}

#[test]
fn what_data_threads_have_moved_is_right_whatever_fails() {
    for seed in seeds_of(0..4) {
        longest_call(seed, |system, client| {
            for _ in 0..3 {
                let (rank, time) = (
                    system.sim.choose(ENGINES as u64) as usize,
                    Duration::from_millis(system.sim.choose(6000)),
                );
                let (engine, kind) = (&system.engines[rank], system.sim.choose(4));
                match kind {
                    0 => engine.kill(Loss::Power),
                    1 => engine.freeze(time),
                    2 => system.sim.partition(client, engine),
                    _ => client.freeze(time),
                }
                system.run(time);
                system.sim.heal_all();
                if kind == 0 {
                    system.start_again(rank);
                }
                system.run(Duration::from_secs(4));
            }
        });
    }
}
