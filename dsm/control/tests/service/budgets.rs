//! Budgets of metadata: a user who takes all that she can leaves room for the others.

use std::time::Duration;

use daos_dsm::{
    access::{Acl, Capabilities},
    client::{Caller, ClientConfig, ContainerHandle, DsmError, OpenOptions, PoolHandle, PoolSpec, Service},
    rpc::{
        control::{ContainerProperties, PropertiesSet, Schedule},
        credits::{CreditRequest, CreditVerb},
        object::EPOCH_NOW,
        quotas::{QuotaAmount, QuotaLimit, QuotaSubject},
    },
};
use daos_dsm_control::{NO_METADATA_RESERVE, ServiceConfig};
use daos_xstream::{
    both, join_all,
    rpc::{Endpoint, EndpointConfig, Status},
};
use daos_xstream_sim::{Config, Loss, Node, SimEnv, Simulation};

use crate::common::{label, name};

const ALICE: u32 = 2001;
const BOB: u32 = 2002;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// One engine with a pool `tank`, in which everybody may make containers. Only root administers it.
struct Site {
    sim: Simulation,
    engine: Node,
    config: ServiceConfig,
}

impl Site {
    /// A lone engine keeps the metadata in the pool, and a system of one in a replica.
    fn new(is_system: bool, pool_bytes: u64) -> Self {
        let sim = Simulation::new(1, Config::default());
        let engine = sim.add_node(1);
        engine.trust();
        let mut config = ServiceConfig { administrators: Some(vec![0]), ..ServiceConfig::default() };
        if is_system {
            config = daos_sim_engine::member(std::slice::from_ref(&engine), 0, &config);
        }
        daos_sim_engine::start(&sim, &engine, 1, &config);
        let site = Self { sim, engine, config };
        site.make_pool("tank", pool_bytes);
        site
    }

    fn make_pool(&self, text: &'static str, bytes: u64) {
        self.run(0, async move |service| {
            let acl = Some("A::OWNER@:rw A::EVERYONE@:rc".parse().expect("a list"));
            let spec = PoolSpec { label: Some(label(text)), bytes, acl, ..PoolSpec::default() };
            service.pool_create(&spec).await.expect("a pool");
        });
    }

    fn restart(&self) {
        daos_sim_engine::restart(&self.sim, &self.engine, 1, &self.config, Loss::Power);
    }

    fn run<T: 'static>(&self, uid: u32, task: impl AsyncFnOnce(Service<SimEnv>) -> T + 'static) -> T {
        self.run_with((uid, &[]), task)
    }

    /// The same for a user with supplementary groups.
    fn run_with<T: 'static>(
        &self,
        (uid, groups): (u32, &[u32]),
        task: impl AsyncFnOnce(Service<SimEnv>) -> T + 'static,
    ) -> T {
        let (node, address) = (self.sim.add_node(1), self.engine.address(0));
        node.log_in(uid, uid, groups);
        let run = self.sim.block_on(&node, move |env| async move {
            let config = ClientConfig::new(daos_dsm::access::Identity { uid, gid: uid });
            let caller = Caller::new(Endpoint::new(&env, EndpointConfig::default()), config);
            task(Service::new(caller, vec![address])).await
        });
        run.expect("it ends")
    }

    /// Runs a task with a connection to `tank`, and leaves no handle open.
    fn in_tank<T: 'static>(&self, uid: u32, task: impl AsyncFnOnce(&PoolHandle<SimEnv>) -> T + 'static) -> T {
        self.run(uid, async |service| {
            let pool = connect(&service, "tank").await;
            let outcome = task(&pool).await;
            pool.disconnect().await.expect("disconnected");
            outcome
        })
    }

    fn set_budget(&self, subject: QuotaSubject, limit: QuotaLimit) {
        self.run(0, async move |service| service.budget_set(name("tank"), subject, limit).await)
            .expect("set");
    }

    fn amount(&self, uid: u32) -> QuotaAmount {
        let subjects = [QuotaSubject::User(uid)];
        self.run(uid, async move |service| service.budget_query(name("tank"), &subjects).await)
            .expect("asked")[0]
    }

    /// Has a user fill new containers with attributes until she is refused.
    fn fill(&self, uid: u32) -> DsmError {
        self.in_tank(uid, async |pool| {
            loop {
                let container = match pool.container_create(None, ContainerProperties::default(), None).await
                {
                    Ok(container) => container.to_string(),
                    Err(error) => return error,
                };
                let handle = open(pool, &container).await;
                for first in (0..1024).step_by(32) {
                    let set = join_all((first..first + 32).map(|number| set(&handle, number, 3000))).await;
                    if let Some(error) = set.into_iter().find_map(Result::err) {
                        return error;
                    }
                }
            }
        })
    }

    /// Makes, opens and destroys a container as Bob.
    fn serve_bob(&self) -> Result<(), DsmError> {
        self.run(BOB, async |service| {
            let pool =
                service.pool_connect(name("tank"), Capabilities::READ.with(Capabilities::WRITE)).await?;
            pool.container_create(Some(label("bobs")), ContainerProperties::default(), None).await?;
            let handle = pool.container_open(name("bobs"), OpenOptions::WRITE).await?;
            set(&handle, 0, 100).await?;
            handle.snapshot_create(EPOCH_NOW).await?;
            pool.container_destroy(name("bobs"), true).await?;
            pool.disconnect().await
        })
    }
}

async fn connect(service: &Service<SimEnv>, pool: &str) -> PoolHandle<SimEnv> {
    service.pool_connect(name(pool), Capabilities::READ.with(Capabilities::WRITE)).await.expect("connected")
}

async fn open(pool: &PoolHandle<SimEnv>, container: &str) -> ContainerHandle<SimEnv> {
    pool.container_open(name(container), OpenOptions::WRITE).await.expect("opened")
}

async fn make(pool: &PoolHandle<SimEnv>, text: &str) -> ContainerHandle<SimEnv> {
    pool.container_create(Some(label(text)), ContainerProperties::default(), Some(list(0)))
        .await
        .expect("made");
    open(pool, text).await
}

async fn set(handle: &ContainerHandle<SimEnv>, number: u32, bytes: usize) -> Result<(), DsmError> {
    handle.attributes_set(vec![(format!("a{number}"), Some(vec![7; bytes]))]).await
}

/// A list that lets everybody write, with so many further entries.
fn list(entries: u32) -> Acl {
    let further: String = (0..entries).map(|number| format!(" A::{}@:r", 100_000 + number)).collect();
    format!("A::OWNER@:rwdtTaAo A::EVERYONE@:rw{further}").parse().expect("a list")
}

#[track_caller]
fn assert_over_budget<T>(result: Result<T, DsmError>, uid: u32) {
    let Err(error) = result else { panic!("it was stored") };
    assert_eq!(error.status(), Status::NO_SPACE, "{error}");
    assert!(error.to_string().contains(&format!("--user {uid} --metadata SIZE")), "{error}");
}

/// A user with a small quota filled the metadata with attributes, which counted against nothing.
#[test]
fn each_kind_of_record_ends_at_the_budget() {
    for is_system in [false, true] {
        let site = Site::new(is_system, 256 * MIB);
        assert_eq!(site.amount(ALICE), QuotaAmount { used: 0, limit: Some(32 * MIB), is_inherited: true });
        site.set_budget(QuotaSubject::DefaultUser, QuotaLimit::AtMost(64 * KIB));
        site.in_tank(ALICE, async |pool| drop(make(pool, "first").await));
        assert_over_budget(Err::<(), _>(site.fill(ALICE)), ALICE);
        let used = site.amount(ALICE).used;
        assert!((60 * KIB..=64 * KIB).contains(&used), "{used}");
        site.set_budget(QuotaSubject::User(ALICE), QuotaLimit::AtMost(used));
        site.in_tank(ALICE, async |pool| {
            let handle = open(pool, "first").await;
            assert_over_budget(set(&handle, 0, 1).await, ALICE);
            assert_over_budget(handle.snapshot_create(EPOCH_NOW).await, ALICE);
            assert_over_budget(handle.set_acl(list(200)).await, ALICE);
            assert_over_budget(
                pool.container_create(None, ContainerProperties::default(), None).await,
                ALICE,
            );
        });
        site.serve_bob().expect("Bob has his own budget");
        site.set_budget(QuotaSubject::User(ALICE), QuotaLimit::AtMost(MIB));
        site.in_tank(ALICE, async |pool| set(&open(pool, "first").await, 0, 1).await).expect("it was raised");
    }
}

#[test]
fn what_is_above_a_budget_is_counted_again_after_a_restart_and_can_shrink() {
    for is_system in [false, true] {
        let site = Site::new(is_system, 64 * MIB);
        site.in_tank(ALICE, async |pool| {
            let handle = make(pool, "first").await;
            for number in [0, 1, 2, 1] {
                set(&handle, number, 2000 + number as usize).await.expect("set");
            }
            let twice = |value| ("twice".to_owned(), value);
            handle.attributes_set(vec![twice(Some(vec![1; 900])), twice(Some(vec![1]))]).await.expect("set");
            handle.set_acl(list(200)).await.expect("set");
            let epoch = handle.snapshot_create(EPOCH_NOW).await.expect("taken");
            handle.snapshot_identity(epoch, true).await.expect("remembered");
        });
        site.in_tank(0, async |pool| pool.attributes_set(vec![("own".to_owned(), Some(vec![1]))]).await)
            .expect("set");
        site.set_budget(QuotaSubject::User(ALICE), QuotaLimit::AtMost(KIB));
        let before = [ALICE, 0].map(|uid| site.amount(uid));
        assert!(before[0].used > 8 * KIB && before[1].used > 0 && before[1].limit.is_none(), "{before:?}");
        site.restart();
        assert_eq!([ALICE, 0].map(|uid| site.amount(uid)), before);
        site.in_tank(ALICE, async |pool| {
            let handle = open(pool, "first").await;
            assert_eq!(handle.attributes_get(Vec::new()).await.expect("read").len(), 4);
            assert_over_budget(set(&handle, 0, 2001).await, ALICE);
            set(&handle, 0, 2000).await.expect("replaced");
            set(&handle, 1, 10).await.expect("shortened");
            handle.attributes_set(vec![("a2".to_owned(), None)]).await.expect("removed");
            handle.snapshot_destroy(handle.snapshots().await.expect("listed")[0]).await.expect("destroyed");
            handle.set_acl("".parse().expect("a list")).await.expect("emptied");
            handle
                .set_acl("A::OWNER@:d".parse().expect("a list"))
                .await
                .expect("she may allow the destruction");
        });
        let less = site.amount(ALICE);
        site.restart();
        assert!(less.used < 4 * KIB && site.amount(ALICE) == less, "{less:?}");
        site.in_tank(ALICE, async |pool| pool.container_destroy(name("first"), false).await)
            .expect("destroyed");
        assert_eq!(site.amount(ALICE).used, 0);
    }
}

#[test]
fn gifts_and_the_containers_of_others_lead_round_no_budget() {
    let site = Site::new(false, 64 * MIB);
    site.set_budget(QuotaSubject::DefaultUser, QuotaLimit::AtMost(10 * KIB));
    site.in_tank(BOB, async |pool| drop(make(pool, "shared").await));
    site.in_tank(ALICE, async |pool| {
        let (gift, shared) = (make(pool, "gift").await, open(pool, "shared").await);
        set(&gift, 0, 3000).await.expect("set");
        gift.set_owner(Some(BOB), None).await.expect("given away");
        set(&shared, 0, 3000).await.expect("set");
        assert_over_budget(set(&gift, 1, 3000).await, ALICE);
        assert_over_budget(set(&shared, 1, 3000).await, ALICE);
    });
    assert_eq!(site.amount(BOB).used, KIB, "Bob pays for his own container alone");
    site.in_tank(BOB, async |pool| pool.container_destroy(name("gift"), false).await).expect("destroyed");
    assert!(site.amount(ALICE).used < 4 * KIB);
    // A gateway makes a bucket as root, and hands it over.
    site.set_budget(QuotaSubject::User(BOB), QuotaLimit::AtMost(2 * KIB));
    site.in_tank(0, async |pool| {
        make(pool, "one").await.set_owner(Some(BOB), None).await.expect("it fits");
        assert_over_budget(make(pool, "two").await.set_owner(Some(BOB), None).await, BOB);
    });
    assert_eq!(site.amount(BOB).used, 2 * KIB);
}

#[test]
fn the_pools_of_a_system_share_a_budget() {
    let site = Site::new(true, 64 * MIB);
    site.make_pool("other", 64 * MIB);
    site.set_budget(QuotaSubject::User(ALICE), QuotaLimit::AtMost(4 * KIB));
    site.run(ALICE, async |service| {
        set(&make(&connect(&service, "other").await, "there").await, 0, 3000).await.expect("set");
        let made = connect(&service, "tank")
            .await
            .container_create(None, ContainerProperties::default(), None)
            .await;
        assert_over_budget(made, ALICE);
    });
}

/// Owners paid for all after a restart, and the giver had her whole budget again.
#[test]
fn givers_and_guests_go_on_paying_after_a_restart() {
    for is_system in [false, true] {
        let site = Site::new(is_system, 64 * MIB);
        let after_restart = || {
            let before = [ALICE, BOB, 0].map(|uid| site.amount(uid).used);
            site.restart();
            assert_eq!([ALICE, BOB, 0].map(|uid| site.amount(uid).used), before);
            before
        };
        site.in_tank(BOB, async |pool| drop(make(pool, "shared").await));
        site.in_tank(ALICE, async |pool| {
            let (gift, shared) = (make(pool, "gift").await, open(pool, "shared").await);
            set(&gift, 0, 3000).await.expect("set");
            gift.set_owner(Some(BOB), None).await.expect("given away");
            set(&shared, 0, 3000).await.expect("set");
            shared.snapshot_create(EPOCH_NOW).await.expect("taken");
        });
        let [alice, bob, _] = after_restart();
        assert!(alice > 7 * KIB && bob == KIB, "{alice}, {bob}");
        // The owner removes what a guest has added, and is a guest of the gift.
        site.in_tank(BOB, async |pool| {
            open(pool, "shared").await.attributes_set(vec![("a0".to_owned(), None)]).await.expect("removed");
            set(&open(pool, "gift").await, 1, 2000).await.expect("set");
        });
        let [less, bob, _] = after_restart();
        assert!(less < alice && bob > 2 * KIB, "{less}, {bob}");
        let accept =
            || site.in_tank(BOB, async |pool| open(pool, "gift").await.set_owner(Some(BOB), None).await);
        site.set_budget(QuotaSubject::User(BOB), QuotaLimit::AtMost(4 * KIB));
        assert_over_budget(accept(), BOB);
        site.set_budget(QuotaSubject::User(BOB), QuotaLimit::Inherited);
        accept().expect("accepted");
        let [alice, bob, _] = after_restart();
        assert!(alice < 2 * KIB && bob > 6 * KIB, "{alice}, {bob}");
        for text in ["gift", "shared"] {
            site.in_tank(BOB, async move |pool| pool.container_destroy(name(text), false).await)
                .expect("destroyed");
        }
        assert_eq!(after_restart(), [0; 3]);
    }
}

/// The first giver went on paying for a container that others had passed on.
#[test]
fn who_passes_a_gift_on_pays_for_it() {
    let site = Site::new(false, 64 * MIB);
    site.in_tank(ALICE, async |pool| make(pool, "gift").await.set_owner(Some(BOB), None).await)
        .expect("given");
    site.in_tank(BOB, async |pool| open(pool, "gift").await.set_owner(Some(BOB + 1), None).await)
        .expect("given");
    site.restart();
    let [alice, bob] = [ALICE, BOB].map(|uid| site.amount(uid).used);
    assert!(alice == 0 && bob >= KIB, "{alice}, {bob}");
}

/// Such a request passed for an administrator's: its label left no mark, and the owner paid.
#[test]
fn a_request_whose_handle_is_closed_while_it_waits_changes_nothing() {
    let site = Site::new(true, 64 * MIB);
    site.in_tank(BOB, async |pool| {
        let acl = "A::EVERYONE@:rwtTaA".parse().ok();
        pool.container_create(Some(label("shared")), ContainerProperties::default(), acl).await.expect("made")
    });
    site.in_tank(ALICE, async |pool| {
        let (asking, holder) = (open(pool, "shared").await, open(pool, "shared").await);
        let verb = CreditVerb::Ask { least: 0, wanted: MIB };
        let credit = holder.credit(CreditRequest { number: 1, verb }).await.expect("an answer");
        assert!(credit.bytes > 0);
        let set = PropertiesSet { label: Some(label("bob")), quota: Some(32 * MIB), ..Default::default() };
        let close = async {
            let recalled = holder.credit(CreditRequest { number: 2, verb: CreditVerb::Wait }).await;
            assert!(recalled.expect("an answer").is_recalled);
            asking.clone().close().await.expect("closed");
            holder.clone().close().await.expect("closed");
        };
        let refusal = both(asking.properties_set(&set), close).await.0.expect_err("its handle is closed");
        assert_eq!(refusal.status(), Status::BAD_HANDLE);
        open(pool, "shared").await;
    });
}

/// A gift, or a shared container with a new label, passed as its owner's home.
#[test]
fn an_owner_or_label_from_a_stranger_is_marked_until_it_is_accepted() {
    for is_system in [false, true] {
        let site = Site::new(is_system, 64 * MIB);
        let acl = || "A::OWNER@:rwdtTaAo A::EVERYONE@:rwtTo".parse().expect("a list");
        let container = site.in_tank(ALICE, async move |pool| {
            pool.container_create(None, ContainerProperties::default(), Some(acl())).await.expect("made")
        });
        let origin = || {
            let origin =
                site.in_tank(0, async move |pool| open(pool, &container.to_string()).await.origin().await);
            origin.map(|origin| (origin.owner, origin.stranger)).expect("asked")
        };
        let give = |uid, to, gid| {
            site.in_tank(uid, async move |pool| {
                open(pool, &container.to_string()).await.set_owner(to, gid).await
            })
            .expect("set");
            origin()
        };
        let relabel = |uid, text| {
            let set = PropertiesSet { label: Some(label(text)), ..Default::default() };
            site.in_tank(uid, async move |pool| {
                open(pool, &container.to_string()).await.properties_set(&set).await
            })
            .expect("set");
            origin()
        };
        assert_eq!(relabel(ALICE, "bob"), (ALICE, None));
        assert_eq!(give(ALICE, Some(BOB), None), (BOB, Some(ALICE)));
        site.restart();
        assert_eq!(give(ALICE, Some(BOB), None), (BOB, Some(ALICE)), "the giver cannot accept it");
        assert_eq!(give(BOB, None, Some(7)), (BOB, Some(ALICE)), "a new group accepts nothing");
        assert_eq!(give(BOB, Some(BOB), None), (BOB, None));
        assert_eq!(give(ALICE, Some(BOB), None), (BOB, None), "nothing has changed");
        assert_eq!(relabel(ALICE, "bob"), (BOB, None), "nothing has changed");
        assert_eq!(relabel(0, "project"), (BOB, None));
        assert_eq!(relabel(ALICE, "bob"), (BOB, Some(ALICE)));
        assert_eq!(give(0, Some(BOB), None), (BOB, None));
        assert_eq!(give(BOB, Some(0), None), (0, Some(BOB)));
    }
}

#[test]
fn the_sum_over_pools_follows_restarts_handles_and_destroyed_pools() {
    let site = Site::new(true, 64 * MIB);
    site.make_pool("other", 64 * MIB);
    site.in_tank(ALICE, async |pool| drop(make(pool, "here").await));
    site.run(ALICE, async |service| {
        let pool = connect(&service, "other").await;
        let _handle = make(&pool, "there").await;
        let amounts = service.budget_query(name("tank"), &[QuotaSubject::User(ALICE)]).await;
        assert_eq!(amounts.expect("asked")[0].used, 2 * KIB + 2 * 256);
        pool.disconnect().await.expect("disconnected");
    });
    site.restart();
    assert_eq!(site.amount(ALICE).used, 2 * KIB);
    site.run(0, async |service| service.pool_destroy(name("other"), true).await).expect("destroyed");
    assert_eq!(site.amount(ALICE).used, KIB);
}

#[test]
fn handles_count_and_a_full_budget_leaves_some() {
    let site = Site::new(false, 64 * MIB);
    site.in_tank(ALICE, async |pool| drop(make(pool, "first").await));
    site.set_budget(QuotaSubject::User(ALICE), QuotaLimit::AtMost(0));
    site.in_tank(ALICE, async |pool| {
        for _ in 0..33 {
            join_all((0..31).map(|_| open(pool, "first"))).await;
        }
        assert_over_budget(pool.container_open(name("first"), OpenOptions::READ).await, ALICE);
    });
}

#[test]
fn a_schedule_goes_on_at_the_budget() {
    let site = Site::new(false, 64 * MIB);
    site.in_tank(ALICE, async |pool| {
        let set =
            PropertiesSet { schedule: Some(Some(Schedule { every: 10, keep: 1 })), ..Default::default() };
        make(pool, "first").await.properties_set(&set).await.expect("set");
    });
    let snapshots_later = || {
        site.sim.run_for(Duration::from_secs(12)).expect("the world runs");
        site.in_tank(ALICE, async |pool| open(pool, "first").await.snapshots().await.expect("listed"))
    };
    let first = snapshots_later();
    site.set_budget(QuotaSubject::User(ALICE), QuotaLimit::AtMost(0));
    let later = snapshots_later();
    assert!(
        !first.is_empty() && !later.is_empty() && later.last() > first.last(),
        "{first:?}, then {later:?}"
    );
}

#[test]
fn only_administrators_set_budgets_and_see_those_of_others() {
    let site = Site::new(false, 64 * MIB);
    site.run(ALICE, async |service| {
        let set = service.budget_set(name("tank"), QuotaSubject::User(ALICE), QuotaLimit::Unlimited).await;
        assert_eq!(set.map_err(|error| error.status()), Err(Status::NOT_PERMITTED));
        let seen = service.budget_query(name("tank"), &[QuotaSubject::User(BOB)]).await;
        assert_eq!(seen.map_err(|error| error.status()), Err(Status::NOT_PERMITTED));
    });
}

fn fill_with_many_users(site: &Site) {
    let is_full = |uid| site.fill(uid).to_string().contains(" is full");
    let users = (3000..3008).position(is_full).expect("the metadata fills") + 1;
    assert!(users >= 2, "one user has filled it");
}

#[test]
fn many_users_together_leave_room_in_a_pool() {
    let site = Site::new(false, 32 * MIB);
    fill_with_many_users(&site);
    site.serve_bob().expect("Bob holds little");
}

#[test]
fn many_users_together_leave_room_in_a_system() {
    let site = Site::new(true, 64 * MIB);
    fill_with_many_users(&site);
    site.serve_bob().expect("Bob holds little");
    site.make_pool("other", 64 * MIB);
    site.sim.plant(NO_METADATA_RESERVE);
    assert_eq!(site.serve_bob().map_err(|error| error.status()), Err(Status::NO_SPACE));
}

/// Nobody could connect any more, and so nobody could destroy a container.
#[test]
fn containers_are_destroyed_after_small_users_have_taken_the_last_room() {
    let mut site = Site::new(true, 64 * MIB);
    (site.config.grace, site.config.grace_verified) =
        (Duration::from_secs(86_400), Duration::from_secs(86_400));
    site.restart();
    site.in_tank(BOB, async |pool| drop([make(pool, "one").await, make(pool, "two").await]));
    fill_with_many_users(&site);
    (4000..4200)
        .find(|uid| {
            site.fill(*uid);
            site.amount(*uid).used < 128 * KIB
        })
        .expect("users who hold little fill their room");
    // Connections with many groups fill the room for handles soonest.
    let groups: Vec<u32> = (1 << 30..).take(256).collect();
    let connections = |uid| {
        site.run_with((uid, &groups), async |service| {
            let mut count = 0;
            while service.pool_connect(name("tank"), Capabilities::READ).await.is_ok() {
                count += 1;
            }
            count
        })
    };
    (5000..5200).find(|uid| connections(*uid) < 8).expect("their handles fill the rest");
    for (uid, text) in [(BOB, "one"), (0, "two")] {
        site.in_tank(uid, async move |pool| pool.container_destroy(name(text), false).await)
            .expect("destroyed");
    }
}

#[test]
fn what_is_counted_is_about_what_the_store_takes() {
    let site = Site::new(false, 64 * MIB);
    let free = || {
        let space = site.in_tank(0, async |pool| pool.query(true).await.expect("asked").space[0]);
        space.scm_bytes_free + space.block_bytes_free
    };
    let compare = |kind: &str, add: &dyn Fn()| {
        let before = (free(), site.amount(ALICE).used);
        add();
        let (taken, counted) = (before.0 - free(), site.amount(ALICE).used - before.1);
        println!("{kind}: {taken} bytes are taken, and {counted} counted");
        assert!(taken < counted * 3 / 2, "{kind}: {taken} bytes are taken, and {counted} counted");
    };
    compare("containers", &|| {
        site.in_tank(ALICE, async |pool| {
            let create = |_| pool.container_create(None, ContainerProperties::default(), None);
            for _ in 0..16 {
                assert!(join_all((0..64).map(create)).await.iter().all(Result::is_ok));
            }
        });
    });
    compare("attributes", &|| {
        site.in_tank(ALICE, async |pool| {
            for text in ["a", "b", "c", "d"] {
                let handle = make(pool, text).await;
                for first in (0..1024).step_by(64) {
                    let some = (first..first + 64).map(|number| (number.to_string(), Some(vec![1])));
                    handle.attributes_set(some.collect()).await.expect("set");
                }
            }
        });
    });
}
