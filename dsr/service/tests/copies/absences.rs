//! A replica that comes back gets what has changed, whoever has served meanwhile, and however often its resync breaks off.

use daos_dsr_service::{Absences, LATE_ABSENCE, UNFLUSHED_PROGRESS, UNINHERITED_REGIONS};
use daos_xstream::Defect;

use super::*;

const MIB: u64 = PIECE_BYTES;
const FILE_BYTES: u64 = 5_000_000_000_000 / MIB * MIB;

/// Three replicas of one sparse file.
pub struct Three {
    pub sim: Simulation,
    pub nodes: [Node; 3],
    primary: usize,
    /// By the node that each sends to.
    pub senders: Senders<SimEnv>,
    number: Cell<u64>,
    written: Vec<u64>,
}

pub fn path() -> String {
    format!("{}/blocks", VPOOL.folder())
}

impl Three {
    pub fn new(seed: u64, defect: Option<Defect>) -> Self {
        let sim = Simulation::new(seed, Config::default());
        defect.inspect(|defect| sim.plant(*defect));
        let nodes = [(); 3].map(|()| sim.add_node(1));
        nodes.iter().for_each(Node::trust);
        let new = OpenOptions { create_new: true, size: FILE_BYTES, ..OpenOptions::default() };
        sim.block_on(&nodes[0], async move |env| drop(env.media().open(&path(), new).await))
            .expect("it is made");
        let mut three = Self {
            sim,
            nodes,
            primary: 0,
            senders: Senders::from_iter([]),
            number: Cell::new(0),
            written: Vec::new(),
        };
        three.next_term(0);
        three
    }

    pub fn next_number(&self) -> u64 {
        self.number.update(|number| number + 1);
        self.number.get()
    }

    pub fn run(&self, milliseconds: u64) {
        self.sim.run_for(Duration::from_millis(milliseconds)).expect("it goes on");
    }

    /// All lose their power, and this one serves next.
    pub fn next_term(&mut self, primary: usize) {
        for (index, node) in self.nodes.iter().enumerate() {
            node.kill(Loss::Power);
            node.restart();
            if index != primary {
                node.start(async |env| {
                    let _holder = Holder::start(&Endpoint::new(&env, EndpointConfig::default()));
                    std::future::pending().await
                });
            }
        }
        let life = Uuid::from_u128(self.next_number().into());
        let senders = self.sim.block_on(&self.nodes[primary], async move |env| {
            let endpoint = Endpoint::new(&env, EndpointConfig::default());
            let before = Stamp::replace(env.media(), VPOOL, life).await.expect("stamped");
            let absences = Absences::inherit(&env, VPOOL, life, before.as_ref()).await.expect("stored");
            let senders: Senders<SimEnv> = (0..3).map(|_| Sender::new(&endpoint, VPOOL)).collect();
            for sender in senders.iter() {
                sender.begin(life, before.clone());
                sender.track(&absences);
            }
            env.media().copy_to(Rc::new(senders.clone()));
            senders
        });
        (self.primary, self.senders) = (primary, senders.expect("it serves"));
    }

    /// Begins a resync, and returns the bytes that it is going to compare.
    fn begin_resync(&self, to: usize) -> u64 {
        let (sender, number) = (&self.senders[to], self.next_number());
        self.nodes[self.primary].start(|_| {
            let copied = sender.resync(destination(&self.nodes[to]), number, false);
            async move { copied.await.expect("copied") }
        });
        self.sim.run_until(Duration::from_secs(9), || sender.copied().1 > 0).expect("it begins");
        sender.bytes_to_compare()
    }

    fn until_whole(&self, to: usize) {
        self.sim
            .run_until(Duration::from_secs(99), || self.senders[to].state().is_complete())
            .expect("it ends");
    }

    fn catch_up(&self, to: usize) {
        assert!(self.begin_resync(to) < FILE_BYTES / 100, "all of replica {to} is compared");
        self.until_whole(to);
    }

    /// Makes the two secondaries.
    pub fn in_sync(self) -> Self {
        for to in [1, 2] {
            self.begin_resync(to);
            self.until_whole(to);
        }
        self.run(4000);
        self
    }

    /// Begins to write a block at each place. The result is shared until that has ended.
    fn begin_writing(&mut self, places: Vec<u64>) -> Rc<Vec<u64>> {
        self.written.extend(&places);
        let (places, byte) = (Rc::new(places), self.next_number() as u8);
        self.nodes[self.primary].start(|env| {
            let places = places.clone();
            async move {
                let file = env.media().open(&path(), OpenOptions::default()).await.expect("a file");
                for place in places.iter() {
                    file.write(*place, IoBuffer::copy_of(&[byte; 4096]), Durability::Durable)
                        .await
                        .1
                        .expect("written");
                }
            }
        });
        places
    }

    pub fn write(&mut self, places: Vec<u64>) {
        let writing = self.begin_writing(places);
        self.sim.run_until(Duration::from_secs(999), || Rc::strong_count(&writing) == 1).expect("it ends");
    }

    fn somewhere(&self, count: usize) -> Vec<u64> {
        (0..count).map(|_| self.sim.choose(FILE_BYTES / MIB - 64) * MIB).collect()
    }

    fn is_equal(&self, other: usize) -> bool {
        let block = |node: usize, place: u64| self.nodes[node].disk().bytes(&path(), place..place + 4096);
        self.written.iter().all(|place| block(self.primary, *place) == block(other, *place))
    }
}

fn all_become_equal(seed: u64, defect: Option<Defect>) -> bool {
    let mut three = Three::new(seed, defect).in_sync();
    three.senders[2].drop_secondary();
    three.run(three.sim.choose(2) * 4000);
    let mut has_secondary = true;
    for _ in 0..3 {
        three.begin_writing(three.somewhere(2));
        three.run(three.sim.choose(60));
        three.next_term(if has_secondary { three.sim.choose(2) as usize } else { three.primary });
        has_secondary = three.sim.choose(2) == 0;
        if has_secondary {
            three.catch_up(1 - three.primary);
            // A crash right after a resync can lead to a full comparison, which is safe.
            three.run(100);
        }
    }
    three.catch_up(2);
    three.is_equal(2) && (!has_secondary || three.is_equal(1 - three.primary))
}

#[test]
fn an_absent_replica_gets_the_changes_of_all_terms() {
    (0..12).for_each(|seed| assert!(all_become_equal(seed, None), "seed {seed}"));
    for defect in [LATE_ABSENCE, UNINHERITED_REGIONS] {
        assert!((0..24).any(|seed| !all_become_equal(seed, Some(defect))), "nobody notices {defect:?}");
    }
}

/// Each run of 64 MiB gets a block in each unit of the list, which notes the same as for all its blocks.
#[test]
fn after_100_gib_and_another_primary_less_than_three_times_that_is_compared() {
    let mut three = Three::new(1, None).in_sync();
    three.senders[2].drop_secondary();
    for primary in [1, 1] {
        three.write(
            three
                .somewhere(800)
                .iter()
                .flat_map(|run| [0, 16, 32, 48, 63].map(|at| run + at * MIB))
                .collect(),
        );
        three.run(1000);
        three.next_term(primary);
    }
    let ratio = three.begin_resync(2) as f64 / (100u64 << 30) as f64;
    println!("{ratio:.2} times the change is compared");
    assert!((1.0..3.0).contains(&ratio));
}

#[test]
fn a_resync_keeps_its_rate_and_goes_on_after_a_crash() {
    let is_equal = |seed, defect| {
        let mut three = Three::new(seed, defect);
        three.write((0..160).map(|slice| slice * MIB / 4).collect());
        for (most, other) in [(FILE_BYTES, Some(1)), (36 * MIB, None)] {
            three.senders.iter().for_each(|sender| sender.set_rate(Some(2 * MIB)));
            assert!(three.begin_resync(2) <= most);
            // Two resyncs share the drive that they read.
            let share = other.map_or(12, |other| three.begin_resync(other).min(6));
            let before = if other.is_some() { 0 } else { 5 };
            three.run(6000);
            let copied = three.senders[2].copied().0 / MIB;
            assert!(copied.abs_diff(before + share) <= 1, "{copied} MiB");
            three.next_term(0);
        }
        three.write(three.somewhere(1));
        assert!(three.begin_resync(2) <= (27 + 64) * MIB);
        three.until_whole(2);
        assert!(three.nodes[2].disk().files().iter().all(|(path, _)| !path.contains("aside")));
        three.is_equal(2)
    };
    assert!((0..3).all(|seed| is_equal(seed, None)));
    assert!((0..6).any(|seed| !is_equal(seed, Some(UNFLUSHED_PROGRESS))));
}
