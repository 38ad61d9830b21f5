//! One vpool stops and comes back, while the others of its engine serve on. Its pool has no table, so nothing takes over.

use daos_dsm::{
    client::ContainerHandle,
    pool_map::PoolMap,
    rpc::target::{Answer, IfHeld, Order, TransactShare},
};
use daos_dsm_target::Host;
use daos_dsr::client::{Condition, ContainerEpochs};
use daos_types::Epoch;
use daos_xstream::{CoreId, Rng, Spawn, submit_to};
use daos_xstream_sim::seeds_of;

use super::{table::check_with_canary, *};

const VPOOLS: u32 = ENGINES as u32 * CORES;
const BALANCE: &[u8] = b"balance";
/// Longer than a participant waits before it asks its coordinator.
const AWAY: Duration = Duration::from_secs(5);

/// An account in each vpool. Transfers between them are transactions whose conditions are the balances that were read.
#[derive(Clone)]
struct Bank {
    env: SimEnv,
    handle: ContainerHandle<SimEnv>,
    container: Container<SimEnv>,
    uuid: Uuid,
    map: Rc<PoolMap>,
    /// The balances that the acknowledged transfers add up to.
    expected: Rc<[Cell<i64>; VPOOLS as usize]>,
    running: Rc<Cell<u32>>,
}

fn account(ordinal: u32) -> ObjectAddress {
    let object = ObjectId::new(ObjectType::KeyValue, KeyOrder::Hashed, KeyOrder::Hashed, SX, (0, 0, 7));
    ObjectAddress { ordinal, object, map_version: 0 }
}

impl Bank {
    /// Opens the accounts.
    fn open(system: &System, pool: &'static str) -> Self {
        let bank = Self::connect(system, pool);
        bank.begin(async |bank| {
            for ordinal in 0..bank.map.targets().len() as u32 {
                bank.container
                    .update(account(ordinal), EPOCH_NOW, None, &[(BALANCE, &[0; 8])])
                    .await
                    .expect("written");
            }
        });
        bank.await_work(system);
        bank
    }

    fn connect(system: &System, pool: &'static str) -> Self {
        system.do_task(async move |env, service| {
            let pool = service.pool_connect(name(pool), Capabilities::ALL).await.expect("connected");
            let handle = pool.container_open(name("box"), OpenOptions::WRITE).await.expect("opened");
            let (container, uuid, map) = (Container::new(&handle), handle.container(), pool.map());
            Self { env, handle, container, uuid, map, expected: Rc::default(), running: Rc::default() }
        })
    }

    async fn balance(&self, ordinal: u32) -> Result<i64, DsrError> {
        let mut found = self.container.fetch(account(ordinal), EPOCH_NOW, None, &[BALANCE]).await?;
        let bytes = found.remove(0).value().expect("an account");
        Ok(i64::from_le_bytes(bytes.try_into().expect("a balance")))
    }

    /// The first vpool coordinates, and gives 1 to each of the others. False: a balance has changed meanwhile.
    async fn transfer(&self, ordinals: &[u32]) -> Result<bool, DsrError> {
        let gain = |index: usize| if index == 0 { 1 - ordinals.len() as i64 } else { 1 };
        let mut values = Vec::new();
        for (index, ordinal) in ordinals.iter().enumerate() {
            let before = self.balance(*ordinal).await?;
            values.push((before.to_le_bytes(), (before + gain(index)).to_le_bytes()));
        }
        let records: Vec<_> = values.iter().map(|(_, after)| [(BALANCE, &after[..])]).collect();
        let step = |index: usize| Step {
            at: account(ordinals[index]),
            dkey: b"",
            conditions: vec![Condition::Holds(BALANCE, &values[index].0)],
            change: Change::Set(&records[index]),
        };
        match self.container.transact(&(0..ordinals.len()).map(step).collect::<Vec<_>>()).await {
            Err(DsrError::Target { status, .. }) if status == Status::CHANGED.0 => return Ok(false),
            done => done?,
        }
        for (index, ordinal) in ordinals.iter().enumerate() {
            self.expected[*ordinal as usize].update(|balance| balance + gain(index));
        }
        Ok(true)
    }

    /// Has the client do some work in the background.
    fn begin<F: Future<Output = ()> + 'static>(&self, work: impl FnOnce(Self) -> F) {
        let (running, work) = (self.running.clone(), work(self.clone()));
        running.update(|count| count + 1);
        self.env.scheduler().spawn(daos_xstream::Class::Foreground, "bank", async move {
            work.await;
            running.update(|count| count - 1);
        });
    }

    fn begin_transfer(&self, ordinals: &[u32]) {
        let ordinals = ordinals.to_vec();
        self.begin(async move |bank| while !bank.transfer(&ordinals).await.expect("an outcome") {});
    }

    fn await_work(&self, system: &System) {
        system.sim.run_until(Duration::from_secs(30), || self.running.get() == 0).expect("all calls end");
    }

    /// Every account has what was acknowledged, and nothing else.
    fn audit(&self, system: &System) {
        self.await_work(system);
        self.begin(async |bank| {
            for ordinal in 0..bank.map.targets().len() as u32 {
                let balance = bank.balance(ordinal).await.expect("read");
                assert_eq!(balance, bank.expected[ordinal as usize].get(), "the balance of vpool {ordinal}");
            }
        });
        self.await_work(system);
    }

    /// Gives a vpool an order, as the services would.
    fn order(&self, system: &System, ordinal: u32, order: Order) -> Result<Answer, Refusal> {
        let obey = move |env: &SimEnv| {
            let env = env.clone();
            async move { Host::of(&env).await.obey(order).await }
        };
        let ask =
            async move |env: SimEnv| submit_to(&env, CoreId(ordinal % CORES), obey).await.expect("it runs");
        system.sim.block_on(&system.engines[(ordinal / CORES) as usize], ask).expect("it ends")
    }

    fn suspend(&self, system: &System, ordinal: u32) -> Result<(), Refusal> {
        self.order(system, ordinal, Order::VpoolSuspend { pool: self.map.pool() }).map(drop)
    }

    fn resume(&self, system: &System, ordinal: u32) {
        let (pool, version, first) = (self.map.pool(), self.map.version(), ordinal / CORES * CORES);
        let map = Order::MapVersion {
            pool,
            version,
            first,
            map: Some(self.map.changes_since(0)),
            lost: Vec::new(),
        };
        for order in [Order::PoolOpen { pool }, map] {
            self.order(system, ordinal, order).expect("it comes back");
            // Others ask meanwhile.
            system.run(Duration::from_millis(system.sim.choose(300)));
        }
    }
}

fn bank(seed: u64, bug: Option<Bug>) -> (System, Bank) {
    bank_with_copies(seed, 0, bug)
}

fn bank_with_copies(seed: u64, copies: u8, bug: Option<Bug>) -> (System, Bank) {
    let system = match copies {
        0 => System::without_tables(seed, ENGINES),
        _ => System::with_copies(seed, ENGINES, copies),
    };
    bug.into_iter().for_each(|bug| system.sim.plant(bug));
    system.do_task(|_, service| make(service));
    let bank = Bank::open(&system, "tank");
    (system, bank)
}

/// Repeats `schedule` with a pause that grows, until the pause has outlasted a transfer three times. Gives the number of rounds.
fn at_every_moment(mut schedule: impl FnMut(Duration) -> bool) -> u32 {
    let (mut rounds, mut late) = (0, 0);
    while late < 3 {
        late += u32::from(!schedule(Duration::from_micros(400) * rounds));
        rounds += 1;
    }
    rounds
}

/// One vpool stops at every moment of a transfer, and a rival transfer changes the other's account meanwhile.
fn survives(transfer: [u32; 2], stopped: u32, bug: Option<Bug>) -> bool {
    survives_rival(0, transfer, (stopped, transfer[usize::from(transfer[0] == stopped)]), bug)
}

/// The same with a rival that changes the account of vpool `contested`.
fn survives_rival(seed: u64, transfer: [u32; 2], (stopped, contested): (u32, u32), bug: Option<Bug>) -> bool {
    let sweep = || {
        let (system, bank) = bank(seed, bug);
        let rounds = at_every_moment(|pause| {
            bank.begin_transfer(&transfer);
            system.run(pause);
            let is_in_time = bank.running.get() > 0;
            bank.suspend(&system, stopped).expect("it stops");
            bank.begin_transfer(&[VPOOLS - 1, contested]);
            system.run(AWAY);
            bank.resume(&system, stopped);
            bank.audit(&system);
            is_in_time
        });
        assert!(rounds > 10, "only {rounds} moments were tried");
    };
    catch_unwind(AssertUnwindSafe(sweep)).is_ok()
}

/// Without a promise, a vpool that stops forgets its locks, and takes a newer write before the transaction has reached it.
#[test]
fn vpools_of_one_engine_promise_each_other_their_parts() {
    assert!(survives([0, 1], 0, None) && survives([0, 1], 1, None));
    // The rival races with the coordinator's next attempt.
    let overtaken = |seed: u64, bug| !survives_rival(seed, [0, 1], (1, 1), bug);
    let seed = (0..16).find(|seed| overtaken(*seed, Some(Bug::UnpromisedSibling)));
    assert!(!overtaken(seed.expect("somebody notices the canary"), None));
}

/// A participant asks the target that had the coordinator. "No such transaction" would have it abort what was committed.
#[test]
fn only_the_coordinator_says_that_a_transaction_has_ended() {
    assert!(survives([0, 2], 0, None));
    assert!(!survives([0, 2], 0, Some(Bug::FormerCoordinator)), "nobody notices the canary");
}

/// The commit reaches the target that had a participant. "Done" would have the coordinator forget its decision.
#[test]
fn only_the_participant_says_that_its_part_was_applied() {
    assert!(survives([0, 2], 2, None));
    assert!(!survives([0, 2], 2, Some(Bug::FormerParticipant)), "nobody notices the canary");
}

#[test]
fn transfers_stay_whole_while_vpools_stop_at_random() {
    for seed in seeds_of(0..6) {
        let (system, bank) = bank(seed, None);
        let (stops, made) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        for _ in 0..4 {
            let (stops, made) = (stops.clone(), made.clone());
            bank.begin(async move |bank| {
                while !stops.get() {
                    let mut left: Vec<u32> = (0..VPOOLS).collect();
                    let draw = |bound: usize| (bank.env.rng().next_u64() % bound as u64) as usize;
                    let ordinals: Vec<u32> =
                        (0..2 + draw(3)).map(|_| left.remove(draw(left.len()))).collect();
                    let is_made = bank.transfer(&ordinals).await.expect("an outcome");
                    made.update(|made| made + u32::from(is_made));
                }
            });
        }
        for _ in 0..8 {
            system.run(Duration::from_micros(300_000 + system.sim.choose(100_000)));
            let one = system.sim.choose(VPOOLS.into()) as u32;
            let stopped = [one, (one + 1) % VPOOLS];
            let stopped = &stopped[..1 + system.sim.choose(2) as usize];
            stopped.iter().for_each(|ordinal| bank.suspend(&system, *ordinal).expect("it stops"));
            system.run(Duration::from_millis(system.sim.choose(3000)));
            stopped.iter().for_each(|ordinal| bank.resume(&system, *ordinal));
        }
        stops.set(true);
        bank.audit(&system);
        assert!(made.get() > 20, "seed {seed}: only {} transfers", made.get());
    }
}

/// Uses are stored only after a while. A file that was opened just before its vpool stops must stay in use.
#[test]
fn a_young_use_outlives_the_stop_of_its_vpool() {
    check_with_canary(Bug::UnstoredUse, |seed, bug| {
        let (system, bank) = bank(seed, bug);
        bank.begin(async |bank| drop(bank.container.begin_use(account(1), 7).await.expect("used")));
        bank.await_work(&system);
        bank.suspend(&system, 1).expect("it stops");
        bank.resume(&system, 1);
        bank.begin(async |bank| {
            let conditions = vec![Condition::Unused(0)];
            let step =
                Step { at: account(1), dkey: b"", conditions, change: Change::Set(&[(b"gone", b"yes")]) };
            let refused = bank.container.transact(&[step]).await;
            assert!(
                matches!(refused, Err(DsrError::Target { status, .. }) if status == Status::IN_USE.0),
                "{refused:?}"
            );
        });
        bank.audit(&system);
    });
}

/// A vpool refused its part because the container was being destroyed. The commit was repeated for ever, and the destruction waited for that.
#[test]
fn a_container_is_destroyed_beside_a_transaction_that_is_half_done() {
    for stopped in [0, 2] {
        at_every_moment(|pause| {
            let (system, bank) = bank(0, None);
            bank.begin(async |bank| drop(bank.transfer(&[0, 2]).await));
            system.run(pause * 3);
            let is_in_time = bank.running.get() > 0;
            bank.suspend(&system, stopped).expect("it stops");
            let quiesce = Order::Quiesce { pool: bank.map.pool(), container: bank.uuid };
            let refusal = bank.order(&system, stopped, quiesce).expect_err("nobody answers for the vpool");
            assert_eq!(refusal.status, Status::TRY_AGAIN);
            bank.resume(&system, stopped);
            system.do_task(async |_, service| {
                let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
                pool.container_destroy(name("box"), true).await.expect("destroyed");
            });
            // The same went for the removal of a file whose last user has gone.
            let carry = Order::Carry { share: share_of(&bank, stopped, 0), epoch: EPOCH_NOW };
            bank.order(&system, stopped, carry).expect("nothing is left to change");
            is_in_time
        });
    }
}

/// Clients choose the UUIDs of containers. The destruction of one made transactions fail in its namesakes of other pools.
#[test]
fn the_destruction_of_a_container_leaves_other_pools_alone() {
    let (system, bank) = bank(0, None);
    let quiesce = Order::Quiesce { pool: Uuid::from_u128(9), container: bank.uuid };
    bank.order(&system, 2, quiesce).expect("nothing is under way");
    bank.begin_transfer(&[0, 2]);
    bank.audit(&system);
}

/// The keys of a stored decision are not locked, so nobody may look at them before it is carried out.
#[test]
fn a_vpool_prepares_nothing_before_it_has_recovered() {
    let ((system, bank), mut refusals) = (bank(0, None), 0);
    at_every_moment(|pause| {
        bank.begin_transfer(&[0, 2]);
        system.run(pause);
        let is_in_time = bank.running.get() > 0;
        bank.suspend(&system, 0).expect("it stops");
        let share = share_of(&bank, 0, 1);
        let (pool, transaction) = (share.pool, share.transaction);
        bank.order(&system, 0, Order::PoolOpen { pool }).expect("it opens");
        refusals += u32::from(bank.order(&system, 0, Order::Prepare { share, handle: Uuid::nil() }).is_err());
        bank.order(&system, 0, Order::Release { pool, transaction }).expect("unlocked");
        bank.resume(&system, 0);
        bank.audit(&system);
        is_in_time
    });
    assert!(refusals > 0, "no moment has left a decision");
}

/// The part of a transaction that sets an account.
fn share_of(bank: &Bank, ordinal: u32, transaction: u128) -> TransactShare {
    use daos_dsm::rpc::object::{Procedure, UpdateRecord, encode_part, encode_update, flags};
    let mut parts = Vec::new();
    encode_part(&mut parts, ordinal, Procedure::Update, |body| {
        let records = [UpdateRecord::Value { key: BALANCE, value: &[0; 8] }];
        encode_update(body, account(ordinal).object, EPOCH_NOW, flags::LAST_WINS, b"", &records, None);
    });
    TransactShare {
        transaction: Uuid::from_u128(transaction),
        pool: bank.map.pool(),
        container: bank.uuid,
        parts,
    }
}

/// A vpool could store neither its promise nor the removal of that. It kept the keys locked until its next start.
#[test]
fn a_promise_that_cannot_be_stored_leaves_no_lock() {
    let (system, bank) = bank(0, None);
    let promise = |transaction| {
        let share = share_of(&bank, 1, transaction);
        bank.order(
            &system,
            1,
            Order::Promise { share, handle: Uuid::nil(), leader: 0, if_held: IfHeld::Yield },
        )
    };
    system.engines[0].disk().set_failed(true);
    assert!(promise(1).is_err());
    assert!(!matches!(promise(2), Ok(Answer::Busy)), "the key is still locked");
}

/// Promises were kept by xstream and transaction. So a second vpool said yes to the same transaction, and locked and stored nothing.
#[test]
fn vpools_of_one_xstream_have_their_own_promises_and_locks() {
    check_with_canary(Bug::SharedPromises, |seed, bug| {
        let (system, first) = bank(seed, None);
        system.do_task(async move |_, service| {
            let spec = PoolSpec { label: "other".parse().ok(), bytes: 256 << 20, ..PoolSpec::default() };
            service.pool_create(&spec).await.expect("a pool");
            let pool = service.pool_connect(name("other"), Capabilities::ALL).await.expect("connected");
            let made = pool.container_create("box".parse().ok(), ContainerProperties::default(), None).await;
            made.expect("a container");
        });
        let second = Bank::open(&system, "other");
        bug.into_iter().for_each(|bug| system.sim.plant(bug));
        let promise = |bank: &Bank, transaction| {
            let order = Order::Promise {
                share: share_of(bank, 1, transaction),
                handle: Uuid::nil(),
                leader: 0,
                if_held: IfHeld::Yield,
            };
            matches!(bank.order(&system, 1, order).expect("an answer"), Answer::Epoch(_))
        };
        assert!(promise(&first, 1) && !promise(&first, 2));
        assert!(
            promise(&second, 1) && !promise(&second, 3),
            "the second vpool has locked the key for itself"
        );
        // The coordinator knows neither transaction.
        [first, second].iter().for_each(|bank| bank.audit(&system));
    });
}

/// A pool with one engine needs no promises. What has begun that way keeps its vpools together, also after the pool has grown.
#[test]
fn a_vpool_does_not_leave_a_transaction_without_promises() {
    let system = System::without_tables(0, ENGINES);
    system.do_task(|_, service| make_on(service, vec![0]));
    let bank = Bank::open(&system, "tank");
    let stop = || bank.suspend(&system, 1).map_err(|refusal| refusal.status);
    assert_eq!(stop(), Err(Status::INVALID));
    let share = share_of(&bank, 1, 1);
    let release = Order::Release { pool: share.pool, transaction: share.transaction };
    bank.order(&system, 1, Order::Prepare { share, handle: Uuid::nil() }).expect("locked");
    system.do_task(async |_, service| {
        drop(service.pool_extend(name("tank"), Vec::new()).await.expect("grown"))
    });
    assert_eq!(stop(), Err(Status::TRY_AGAIN));
    let for_a_table = bank.order(&system, 1, Order::PoolVacate { pool: bank.map.pool() });
    assert_eq!(for_a_table.map(drop).map_err(|refusal| refusal.status), Err(Status::TRY_AGAIN));
    bank.order(&system, 1, release).expect("unlocked");
    assert_eq!(stop(), Ok(()));
}

/// In virtual time. One after the other, five promises would take five times as long as one.
#[test]
fn participants_are_prepared_at_once() {
    let (system, bank) = bank(0, None);
    let time_of = |ordinals: &[u32]| {
        let begun = system.sim.elapsed();
        for _ in 0..40 {
            bank.begin_transfer(ordinals);
            bank.await_work(&system);
        }
        (system.sim.elapsed() - begun).as_secs_f64()
    };
    let (two, six) = (time_of(&[0, 2]), time_of(&[0, 1, 2, 3, 4, 5]));
    println!("two vpools: {two:.3} s; six: {six:.3} s");
    assert!(six < 1.6 * two, "two vpools: {two:.3} s; six: {six:.3} s");
    bank.audit(&system);
}

/// A coordinator that closed after its decision said "try again", which means that nothing has changed. A client that then met another
/// refusal built its append again, and the line was there twice (seed 855).
#[test]
fn a_transaction_whose_vpool_closes_is_in_doubt() {
    let mut made_in_doubt = 0;
    at_every_moment(|pause| {
        let ((system, bank), outcome) = (bank(0, None), Rc::new(RefCell::new(None)));
        let told = outcome.clone();
        bank.begin(async move |bank| *told.borrow_mut() = Some(bank.transfer(&[0, 2]).await));
        system.run(pause * 3);
        let is_in_time = bank.running.get() > 0;
        bank.suspend(&system, 0).expect("it stops");
        let handle = Uuid::from_u128(bank.container.handle_number());
        bank.order(&system, 0, Order::HandleRevoke { handle }).expect("revoked");
        bank.resume(&system, 0);
        bank.await_work(&system);
        let reader = Bank::connect(&system, "tank");
        let is_made = system.do_task(async move |_, _| reader.balance(2).await.expect("read") == 1);
        if let (true, Some(Err(error))) = (is_made, outcome.take()) {
            assert!(!error.nothing_changed(), "it was made, and the client has heard {error:?}");
            made_in_doubt += 1;
        }
        is_in_time
    });
    assert!(made_in_doubt > 0, "no moment has left a decision");
}

/// A handle closes while a vpool is away. What it has not committed must go there too, and it must write nothing more.
#[test]
fn a_closed_handle_leaves_nothing_in_a_vpool_that_was_away() {
    let is_discarded = |bug| {
        let (system, bank) = bank(0, bug);
        let (env, pool, handle, epoch) = system.do_task(async |env, service| {
            let pool = service.pool_connect(name("tank"), Capabilities::ALL).await.expect("connected");
            let made =
                pool.container_create("epochs".parse().ok(), ContainerProperties::transactional(), None);
            made.await.expect("a container");
            let handle = pool.container_open(name("epochs"), OpenOptions::WRITE).await.expect("opened");
            let epoch = handle.hold(Epoch::ZERO).await.map(|_| handle.held()).expect("held");
            Container::new(&handle)
                .update(account(1), epoch, None, &[(BALANCE, b"1")])
                .await
                .expect("written");
            (env, pool, handle, epoch)
        });
        bank.suspend(&system, 1).expect("it stops");
        let outcome = Rc::new(Cell::new(None));
        let told = outcome.clone();
        env.scheduler().spawn(daos_xstream::Class::Foreground, "close", async move {
            let closed = Container::new(&handle);
            handle.close().await.expect("closed");
            let late = closed.update(account(1), epoch, None, &[(b"late", b"1")]).await;
            assert!(late.is_err_and(|error| error.nothing_changed()), "a closed handle has written");
            let next = pool.container_open(name("epochs"), OpenOptions::WRITE).await.expect("opened");
            next.hold(epoch).await.expect("held");
            let epoch = next.held();
            next.flush(epoch).await.expect("flushed");
            next.commit(epoch).await.expect("committed");
            let found = Container::new(&next).fetch(account(1), epoch, None, &[BALANCE]).await;
            told.set(Some(found.expect("read").remove(0).value().is_none()));
        });
        system.run(AWAY);
        bank.resume(&system, 1);
        system.sim.run_until(Duration::from_secs(30), || outcome.get().is_some()).expect("the calls end");
        outcome.get() == Some(true)
    };
    assert!(is_discarded(None));
    assert!(!is_discarded(Some(Bug::AbsentVpool)), "nobody notices the canary");
}

/// Only the vpool itself knows whether it has decided a transaction that is not done everywhere.
#[test]
fn a_snapshot_waits_for_a_vpool_that_is_away() {
    let waits = |bug| {
        let (system, bank) = bank(0, bug);
        bank.suspend(&system, 0).expect("it stops");
        bank.begin(async |bank| bank.handle.snapshot_create(EPOCH_NOW).await.map(drop).expect("taken"));
        system.run(AWAY);
        let waits = bank.running.get() > 0;
        bank.resume(&system, 0);
        bank.audit(&system);
        waits
    };
    assert!(waits(None));
    assert!(!waits(Some(Bug::AbsentVpool)), "nobody notices the canary");
}

/// All engines lose their power. Before they start, the folders of engine 1's two vpools change places. They have these names in `top`.
fn swap_folders(system: &System, bank: &Bank, top: &str, [one, other]: [&'static str; 2]) {
    system.engines.iter().for_each(|engine| engine.kill(Loss::Power));
    system.engines.iter().for_each(Node::restart);
    let folder = format!("{top}/{}", bank.map.pool());
    let swap = async move |env: SimEnv| {
        for file in env.media().list(&format!("{folder}/{one}")).await.expect("listed") {
            for (from, to) in [(one, "aside"), (other, one), ("aside", other)] {
                let [from, to] = [from, to].map(|target| format!("{folder}/{target}/{file}"));
                env.media().rename(&from, &to).await.expect("moved");
            }
        }
    };
    system.sim.block_on(&system.engines[1], swap).expect("it ends");
    (0..ENGINES).for_each(|rank| system.machines.start(rank));
    system.run(Duration::from_secs(20));
}

/// Both folders had the UUID of their pool. So each opened as the other, and its replica was resynced from it.
#[test]
fn a_vpool_in_the_folder_of_another_is_replaced_from_its_replica() {
    let survives = |bug| {
        let (system, bank) = bank_with_copies(0, 1, bug);
        bank.begin_transfer(&[2, 3]);
        bank.await_work(&system);
        swap_folders(&system, &bank, "vpools", ["2", "3"]);
        assert!(system.is_at_home(), "the engine serves again");
        catch_unwind(AssertUnwindSafe(|| bank.audit(&system))).is_ok()
    };
    assert!(survives(None));
    assert!(!survives(Some(Bug::UnnamedVpool)), "nobody notices the canary");
}

#[test]
fn without_replicas_a_misplaced_vpool_waits_until_it_is_moved_back() {
    let (system, bank) = bank(0, None);
    bank.begin_transfer(&[2, 3]);
    bank.await_work(&system);
    swap_folders(&system, &bank, "pools", ["0", "1"]);
    assert_ne!(system.members()[1].state, MemberState::Joined);
    swap_folders(&system, &bank, "pools", ["0", "1"]);
    bank.audit(&system);
}
