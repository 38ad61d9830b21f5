//! Copies beside applications: neither keeps the other from its work.

use daos_xstream::{
    join_all,
    rpc::{Call, Opcode, Request, Responder, Service, module},
};

use super::*;

const WRITE_BYTES: u64 = 64 << 10;
/// So many writes of clients have room at an engine.
const ROOM: u64 = 4;

/// Writes as a target does: a request has its room until the write has ended.
struct Writes(SimEnv, VpoolName);

impl Service<SimEnv> for Writes {
    fn module(&self) -> u8 {
        module::OBJECT
    }

    fn name(&self) -> &'static str {
        "writes"
    }

    fn call(&self, request: Request<'_>, responder: Responder<SimEnv>) {
        let (env, offset) = (self.0.clone(), u64::from(request.flags()) * WRITE_BYTES);
        let path = data(self.1);
        self.0.scheduler().spawn(Class::Foreground, "write", async move {
            let _room = responder.bulk_room(WRITE_BYTES).await;
            let file = env.media().open(&path, OpenOptions::default()).await.expect("a file");
            file.write(offset, IoBuffer::zeroed(WRITE_BYTES as usize), Durability::Durable)
                .await
                .1
                .expect("written");
            responder.reply(&[]);
        });
    }
}

/// Two engines with one file each, which is not copied yet.
struct Pair {
    sim: Simulation,
    engines: [(Node, Sender<SimEnv>); 2],
}

impl Pair {
    fn new(bug: Option<Bug>) -> Self {
        let sim = Simulation::new(1, Config::default());
        bug.into_iter().for_each(|bug| sim.plant(bug));
        let engines = [0, 1].map(|ordinal| {
            let vpool = VpoolName { ordinal, ..VPOOL };
            let node = sim.add_node(1);
            node.trust();
            let sender = sim.block_on(&node, async move |env| {
                let config =
                    EndpointConfig { bulk_bytes_max: ROOM * WRITE_BYTES, ..EndpointConfig::default() };
                let endpoint = Endpoint::new(&env, config);
                endpoint.register(Rc::new(Writes(env.clone(), vpool)));
                Holder::start(&endpoint);
                let sender = Sender::new(&endpoint, vpool);
                env.media().copy_to(Rc::new(sender.clone()));
                let options = OpenOptions {
                    create_new: true,
                    size: 20 * PIECES * PIECE_BYTES,
                    ..OpenOptions::default()
                };
                let file = env.media().open(&data(vpool), options).await.expect("a file");
                // A copy passes over holes at once.
                for offset in (0..20 * PIECES).map(|piece| piece * PIECE_BYTES) {
                    let mut block = IoBuffer::zeroed(WRITE_BYTES as usize);
                    block.as_mut_slice().fill(1);
                    file.write(offset, block, Durability::Durable).await.1.expect("written");
                }
                sender
            });
            (node, sender.expect("it starts"))
        });
        Self { sim, engines }
    }

    /// Begins to copy an engine to the other one. Tells whether the copy is whole.
    fn copy(&self, rank: usize) -> Rc<Cell<bool>> {
        let ((node, sender), is_whole) = (&self.engines[rank], Rc::new(Cell::new(false)));
        node.start(|_| {
            let (copied, is_whole) =
                (sender.resync(destination(&self.engines[1 - rank].0), 1, false), is_whole.clone());
            async move { is_whole.set(copied.await.is_ok()) }
        });
        is_whole
    }

    fn time_until(&self, is_so: impl Fn() -> bool) -> Duration {
        let begun = self.sim.elapsed();
        self.sim.run_until(Duration::from_secs(10), is_so).expect("it comes to that");
        self.sim.elapsed() - begun
    }

    /// Starts a client that has so many writes under way at an engine. Counts those that have ended.
    fn write(&self, rank: usize, at_once: u64) -> Rc<Cell<u64>> {
        let ended = Rc::new(Cell::new(0));
        self.sim.add_node(1).start(|env| {
            let (engine, ended) = (self.engines[rank].0.address(0), ended.clone());
            async move {
                let endpoint = Endpoint::new(&env, EndpointConfig::default());
                let peer = endpoint.connect(&engine).await.expect("connected");
                let write = async |flags| {
                    let call = Call { opcode: Opcode::new(module::OBJECT, 1), flags, ..Call::default() };
                    while endpoint.call(peer, &call, &[]).await.is_ok() {
                        ended.update(|ended| ended + 1);
                    }
                };
                join_all((0..at_once as u16).map(&write)).await;
            }
        });
        ended
    }
}

/// Schedule 19. Writes of clients fill the room for transfers at both engines, and each waits for its copy at the other one.
#[test]
fn copies_have_room_when_clients_have_taken_all() {
    let goes_on = |bug| {
        let pair = Pair::new(bug);
        let whole = [0, 1].map(|rank| pair.copy(rank));
        pair.time_until(|| whole.iter().all(|is_whole| is_whole.get()));
        let ended = [0, 1].map(|rank| pair.write(rank, 4 * ROOM));
        pair.sim.run_until(Duration::from_secs(2), || ended.iter().all(|ended| ended.get() > 200)).is_ok()
    };
    assert!(goes_on(None));
    assert!(!goes_on(Some(Bug::ForgottenRoom)), "nobody notices that the engines wait for each other");
}

#[test]
fn a_copy_gives_way_to_applications_and_ends_all_the_same() {
    let takes = |writes, bug| {
        let pair = Pair::new(bug);
        pair.write(0, writes);
        let is_whole = pair.copy(0);
        pair.time_until(|| is_whole.get())
    };
    let alone = takes(0, None);
    assert!(takes(1, None) > 3 * alone);
    assert!(takes(1, Some(Bug::ForgottenApplications)) < 3 * alone, "something else slows it down");
}

#[test]
fn a_stopped_copy_keeps_its_progress_and_holds_up_no_write() {
    let pair = Pair::new(None);
    let (sender, ended, is_whole) = (&pair.engines[0].1, pair.write(0, 1), pair.copy(0));
    pair.time_until(|| sender.copied().0 > 100 * PIECE_BYTES);
    sender.pause(true);
    let (copied, written) = (sender.copied().0, ended.get());
    pair.time_until(|| ended.get() > written + 500);
    assert!((copied..=copied + PIECE_BYTES).contains(&sender.copied().0) && !is_whole.get());
    sender.pause(false);
    pair.time_until(|| {
        assert!(sender.copied().0 >= copied, "it has begun anew");
        is_whole.get()
    });
}
