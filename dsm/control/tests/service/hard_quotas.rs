//! Hard quotas of users, groups and containers.

use std::{cell::Cell, time::Duration};

use daos_dsm::{
    access::Capabilities,
    client::{DsmError, ObjectIo, OpenOptions, Parts, PoolHandle, PoolSpec},
    rpc::{
        control::{ContainerProperties, History, PropertiesSet},
        object::{EPOCH_NOW, UpdateRecord, flags},
        quotas::{QuotaChange, QuotaLimit, QuotaSubject, QuotaUse, SubjectName},
    },
};
use daos_dsm_control::Limits;
use daos_xstream::{Clock, Env, IoBuffer, both, join_all, rpc::Status};
use daos_xstream_sim::{Loss, Node, SimEnv, seeds_of};

use crate::{
    common::{Client, Cluster, array, at, document, kv, label, name},
    timed::status,
};

const ALICE: u32 = 2001;
const BOB: u32 = 2002;
const GROUP: u32 = 500;
const PIECE: u64 = 64 << 10;
const QUOTA: u64 = 1 << 20;
/// Pieces that fit into it with their records.
const FITTING: u64 = QUOTA / PIECE - 1;
/// Of a small quota, for tidying. Removals have twice as much.
const OVERDRAFT: u64 = 320 << 10;

type Io = ObjectIo<SimEnv>;

/// A pool `tank` in which everybody makes containers. Alice and Bob have one group, and only root is an administrator.
struct Site {
    cluster: Cluster,
    root: Node,
    alice: Node,
    bob: Node,
}

impl Site {
    fn new(seed: u64, bytes: u64) -> Self {
        let mut cluster = Cluster::new(seed);
        cluster.config.administrators = Some(vec![0]);
        cluster.restart(Loss::Process);
        let [root, alice, bob] = [(0, 0), (ALICE, GROUP), (BOB, GROUP)].map(|(uid, gid)| {
            let node = cluster.client();
            node.log_in(uid, gid, &[]);
            node
        });
        cluster.run(&root, move |client| async move {
            let acl = "A::OWNER@:rwtTaAo A::EVERYONE@:rc".parse().ok();
            let spec = PoolSpec { label: Some(label("tank")), bytes, acl, ..PoolSpec::default() };
            client.service.pool_create(&spec).await.expect("a pool");
        });
        Self { cluster, root, alice, bob }
    }

    fn with(subject: QuotaSubject) -> Self {
        let site = Self::new(0, 64 << 20);
        site.set(subject, bytes(QUOTA)).expect("set");
        site
    }

    fn set(&self, subject: QuotaSubject, change: QuotaChange) -> Result<QuotaUse, DsmError> {
        self.cluster.run(&self.root, move |client| async move { set(&client, subject, change).await })
    }

    fn as_user<T: 'static>(
        &self,
        user: &Node,
        work: impl AsyncFnOnce(&PoolHandle<SimEnv>) -> T + 'static,
    ) -> T {
        self.cluster
            .run(user, |client| async move { work(&connect(&client).await.expect("connected")).await })
    }

    fn alice<T: 'static>(&self, work: impl AsyncFnOnce(&PoolHandle<SimEnv>) -> T + 'static) -> T {
        self.as_user(&self.alice, work)
    }
}

fn bytes(limit: u64) -> QuotaChange {
    QuotaChange { bytes: Some(QuotaLimit::AtMost(limit)), ..QuotaChange::default() }
}

async fn set(client: &Client, subject: QuotaSubject, change: QuotaChange) -> Result<QuotaUse, DsmError> {
    client.service.quota_set(name("tank"), SubjectName::Subject(subject), change).await
}

async fn connect(client: &Client) -> Result<PoolHandle<SimEnv>, DsmError> {
    client.service.pool_connect(name("tank"), Capabilities::READ.with(Capabilities::WRITE)).await
}

async fn open(pool: &PoolHandle<SimEnv>, container: &str) -> Io {
    pool.container_open(name(container), OpenOptions::WRITE).await.expect("opened").objects()
}

async fn make(pool: &PoolHandle<SimEnv>, container: &str, history: History) -> Io {
    let properties = ContainerProperties { history, ..ContainerProperties::default() };
    pool.container_create(Some(label(container)), properties, None).await.expect("made");
    open(pool, container).await
}

async fn used(pool: &PoolHandle<SimEnv>) -> u64 {
    pool.quotas().await.expect("told")[0].bytes.used
}

async fn pause(io: &Io, seconds: u64) {
    io.env().clock().sleep_until(io.env().clock().now() + Duration::from_secs(seconds)).await;
}

/// Repeats a change until a quota refuses it. Returns how often it has passed.
async fn until_refused(mut change: impl AsyncFnMut(u64) -> Result<(), DsmError>) -> u64 {
    for count in 0..10_000 {
        if let Err(error) = change(count).await {
            assert!(error.status() == Status::NO_SPACE && error.to_string().contains("quota of"), "{error}");
            return count;
        }
    }
    panic!("nothing is refused");
}

async fn write(io: &Io, object: u64, offset: u64, bytes: u64) -> Result<(), DsmError> {
    let data = IoBuffer::copy_of(&vec![7; bytes as usize]);
    io.write(at(object as u32 % 2, array(object)), EPOCH_NOW, flags::LAST_WINS, None, offset, data).await.1
}

async fn fill(io: &Io, object: u64) -> u64 {
    until_refused(async |piece| write(io, object, piece * PIECE, PIECE).await).await
}

async fn remove(io: &Io, object: u64) -> Result<(), DsmError> {
    io.punch(at(object as u32 % 2, array(object)), EPOCH_NOW, flags::OBJECT | flags::LAST_WINS, b"", &[])
        .await
}

/// Stores a piece in a transaction that also removes something.
async fn smuggle(io: &Io, number: u64) -> Result<(), DsmError> {
    let mut parts = Parts::default();
    parts.punch(at(0, document(9)), flags::DKEY, b"absent", &[]);
    let records = [UpdateRecord::Value { key: b"data", value: &[7; PIECE as usize] }];
    parts.update(at(1, document(9)), &number.to_le_bytes(), &records);
    io.transact(at(0, document(9)), parts).await
}

/// 16 writers in 4 containers fill a quota with writes of a 1,024th of it.
fn race_for(quota: u64, seed: u64) {
    let (site, piece) = (Site::new(seed, 2 * quota + (32 << 20)), quota / 1024);
    site.set(QuotaSubject::DefaultUser, bytes(quota)).expect("set");
    site.alice(async move |pool| {
        let mut containers = Vec::new();
        for container in ["a", "b", "c", "d"] {
            containers.push(make(pool, container, History::default()).await);
        }
        let (stored, first_refusal) = (Cell::new(0), Cell::new(u64::MAX));
        let writer = async |number: u64| {
            let io = &containers[number as usize / 4];
            until_refused(async |count| {
                write(io, number, count * piece, piece).await.map(|()| stored.update(|sum| sum + piece))
            })
            .await;
            first_refusal.update(|first| first.min(stored.get()));
        };
        join_all((0..16).map(writer)).await;
        println!("of {quota} bytes {first_refusal:?} at the first refusal, and {stored:?} in the end");
        assert!(first_refusal.get() >= quota / 100 * 95, "refused at {first_refusal:?}");
        assert!((stored.get()..=quota).contains(&used(pool).await), "{stored:?} are stored");
    });
}

#[test]
fn sixteen_writers_get_the_quota_and_no_more() {
    seeds_of(0..2).for_each(|seed| race_for(16 << 20, seed));
}

#[test]
fn sixteen_writers_get_a_gibibyte_and_no_more() {
    race_for(1 << 30, 0);
}

#[test]
fn an_owner_cannot_get_round_a_quota() {
    let site = Site::with(QuotaSubject::User(ALICE));
    let lifted = site.cluster.run(&site.alice, |client| async move {
        (
            set(&client, QuotaSubject::User(ALICE), bytes(2 * QUOTA)).await,
            client.service.quota_list(name("tank")).await,
        )
    });
    assert_eq!([status(lifted.0), status(lifted.1)], [Some(Status::NOT_PERMITTED); 2]);
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        assert_eq!(fill(&io, 1).await, FITTING);
        for quota in [100 * QUOTA, 0] {
            let set = PropertiesSet { quota: Some(quota), ..PropertiesSet::default() };
            io.container().properties_set(&set).await.expect("its own quota is the owner's");
            assert_eq!(fill(&io, 2).await, 0);
        }
        let other = make(pool, "b", History::default()).await;
        assert_eq!(fill(&other, 2).await, 0);
        assert_eq!(status(io.container().set_owner(Some(BOB), None).await), Some(Status::NOT_PERMITTED));

        let snapshot = io.container().snapshot_create(EPOCH_NOW).await.expect("a snapshot");
        remove(&io, 1).await.expect("removed");
        assert_eq!(fill(&other, 2).await, 0, "the snapshot has it all");
        io.container().snapshot_destroy(snapshot).await.expect("destroyed");
        assert_eq!(fill(&other, 2).await, FITTING, "the history of the first container gives way");
        pool.container_destroy(name("b"), true).await.expect("destroyed");
        assert_eq!(fill(&io, 3).await, FITTING);
    });
    site.as_user(&site.bob, async |pool| {
        let io = make(pool, "c", History::default()).await;
        write(&io, 1, 0, 2 * QUOTA).await.expect("Bob has no quota");
        assert_eq!(status(io.container().set_owner(Some(ALICE), None).await), Some(Status::NOT_PERMITTED));
    });
}

#[test]
fn names_and_keys_count() {
    let site = Site::new(0, 64 << 20);
    site.set(QuotaSubject::User(ALICE), bytes(64 << 10)).expect("set");
    site.alice(async |pool| {
        let io = make(pool, "a", History::None).await;
        let empty = [UpdateRecord::Free { key: b"mode" }, UpdateRecord::Value { key: b"mode", value: b"" }];
        let create = async |number: u64| {
            io.update(at(0, document(1)), EPOCH_NOW, flags::LAST_WINS, &number.to_le_bytes(), &empty).await
        };
        assert!((300..=327).contains(&until_refused(create).await));
        io.punch(at(0, document(1)), EPOCH_NOW, flags::OBJECT | flags::LAST_WINS, b"", &[])
            .await
            .expect("removed");
        for _ in 0..2 {
            let put = async |number| {
                let records = [UpdateRecord::Value { key: &[number as u8; 4000], value: b"" }];
                io.update(at(0, kv(1)), EPOCH_NOW, flags::LAST_WINS, b"", &records).await
            };
            assert_eq!(until_refused(put).await, 15);
            io.punch(at(0, kv(1)), EPOCH_NOW, flags::OBJECT | flags::LAST_WINS, b"", &[])
                .await
                .expect("removed");
        }
    });
}

#[test]
fn an_overdraft_is_granted_once_and_leaves_room_for_removals() {
    let site = Site::with(QuotaSubject::User(ALICE));
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        assert_eq!(fill(&io, 1).await, FITTING);
        assert_eq!(until_refused(async |number| smuggle(&io, number).await).await, OVERDRAFT / PIECE);
    });
    site.cluster.restart(Loss::Power);
    site.alice(async |pool| {
        let io = open(pool, "a").await;
        assert_eq!(until_refused(async |number| smuggle(&io, 100 + number).await).await, 0);
        // Removals of nothing leave records, too.
        let all = PropertiesSet { history: Some(History::All), ..PropertiesSet::default() };
        io.container().properties_set(&all).await.expect("set");
        let punch = async |number| {
            io.punch(
                at(0, document(2)),
                EPOCH_NOW,
                flags::DKEY | flags::LAST_WINS,
                &[number as u8; 4000],
                &[],
            )
            .await
        };
        assert!(until_refused(punch).await > OVERDRAFT / 4400);
        assert!(used(pool).await <= QUOTA + 2 * OVERDRAFT);
        let none = PropertiesSet { history: Some(History::None), ..PropertiesSet::default() };
        io.container().properties_set(&none).await.expect("set");
        remove(&io, 1).await.expect("removed");
        assert_eq!(fill(&io, 2).await, FITTING - OVERDRAFT / PIECE);
    });
}

#[test]
fn an_owner_far_beyond_a_quota_can_only_shrink() {
    let site = Site::new(0, 64 << 20);
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        for object in 0..3 {
            write(&io, object, 0, 2 * QUOTA).await.expect("written");
        }
    });
    let refused = site.set(QuotaSubject::DefaultUser, bytes(QUOTA)).expect_err("it may be a typing error");
    assert!(refused.to_string().contains("user 2001 holds 6.00 MiB"), "{refused}");
    site.set(QuotaSubject::DefaultUser, QuotaChange { force: true, ..bytes(QUOTA) }).expect("set");
    site.alice(async |pool| {
        let io = open(pool, "a").await;
        remove(&io, 0).await.expect("removed");
        assert_eq!(fill(&io, 5).await, 0);
        assert!(
            until_refused(async |number| smuggle(&io, number).await).await <= OVERDRAFT / PIECE,
            "freed space is not lent again"
        );
    });
    site.as_user(&site.root, async |pool| {
        write(&make(pool, "gift", History::None).await, 0, 0, 4 * QUOTA).await
    })
    .expect("root follows no default");
    let offered = site.as_user(&site.root, async |pool| {
        open(pool, "gift").await.container().set_owner(Some(ALICE), None).await
    });
    assert_eq!(status(offered), Some(Status::NO_SPACE), "as a gateway does with a new bucket");
    let given = site.cluster.run(&site.root, |client| async move {
        client.service.container_set_owner(name("tank"), name("gift"), Some(ALICE), None).await
    });
    given.expect("given");
    site.alice(async |pool| {
        let (io, gift) = (open(pool, "a").await, open(pool, "gift").await);
        for (io, object) in [(&io, 1), (&io, 2), (&gift, 0)] {
            assert_eq!(fill(io, 5).await, 0);
            remove(io, object).await.expect("removed");
        }
        assert!(fill(&gift, 5).await >= FITTING - OVERDRAFT / PIECE);
    });
}

#[test]
fn a_group_shares_its_quota_and_keeps_the_history_of_other_members() {
    let site = Site::with(QuotaSubject::Group(GROUP));
    site.set(QuotaSubject::User(ALICE), bytes(QUOTA / 2)).expect("set");
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        assert_eq!(fill(&io, 1).await, 7);
        remove(&io, 1).await.expect("removed");
    });
    site.as_user(&site.bob, async |pool| {
        let io = make(pool, "b", History::default()).await;
        assert_eq!(fill(&io, 1).await, FITTING - 7);
        assert_eq!(status(io.container().set_owner(None, Some(BOB)).await), Some(Status::NOT_PERMITTED));
        let subjects: Vec<_> = pool.quotas().await.expect("told").iter().map(|quota| quota.subject).collect();
        assert_eq!(subjects, [QuotaSubject::User(BOB), QuotaSubject::Group(GROUP)]);
    });
    assert_eq!(site.alice(async |pool| fill(&open(pool, "a").await, 2).await), 7);
}

#[test]
fn both_quotas_of_a_container_hold() {
    let site = Site::new(0, 64 << 20);
    site.cluster.run(&site.root, |client| async move {
        let pool = connect(&client).await.expect("connected");
        let io = make(&pool, "a", History::default()).await;
        let subject = QuotaSubject::Container(io.container().container());
        let own = async |pieces| {
            let set = PropertiesSet { quota: Some(pieces * PIECE + 1000), ..PropertiesSet::default() };
            io.container().properties_set(&set).await.expect("set");
        };
        own(4).await;
        set(&client, subject, bytes(QUOTA)).await.expect("set");
        assert_eq!(fill(&io, 1).await, 4);
        own(20).await;
        assert_eq!(fill(&io, 2).await, FITTING - 4);
        set(&client, subject, QuotaChange { bytes: Some(QuotaLimit::Unlimited), ..QuotaChange::default() })
            .await
            .expect("set");
        assert_eq!(fill(&io, 3).await, 21 - FITTING);
        pool.container_destroy(name("a"), true).await.expect("destroyed");
        assert_eq!(
            client.service.quota_list(name("tank")).await.expect("listed").len(),
            2,
            "only the defaults are left"
        );
    });
}

#[test]
fn a_new_quota_stops_writers_that_are_under_way() {
    for seed in seeds_of(0..4) {
        let site = Site::new(seed, 64 << 20);
        site.cluster.run(&site.root, |client| async move {
            let pool = connect(&client).await.expect("connected");
            let (io, written) = (make(&pool, "a", History::None).await, Cell::new(0));
            let writer = async |object| {
                until_refused(async |piece| {
                    write(&io, object, piece * 4 * PIECE, 4 * PIECE)
                        .await
                        .map(|()| written.update(|sum| sum + 1))
                })
                .await
            };
            let limit = async {
                while written.get() < 8 {
                    io.env().clock().sleep_until(io.env().clock().now() + Duration::from_micros(50)).await;
                }
                set(&client, QuotaSubject::User(0), QuotaChange { force: true, ..bytes(QUOTA) })
                    .await
                    .expect("set");
                written.get()
            };
            let (_, before) = both(join_all((0..8).map(writer)), limit).await;
            assert!(written.get() <= before + 8, "{written:?} after {before}");
            for object in 0..8 {
                remove(&io, object).await.expect("what was under way has not used the overdraft up");
            }
        });
    }
}

#[test]
fn each_user_has_so_many_containers_and_handles() {
    let mut site = Site::new(0, 64 << 20);
    let change = QuotaChange { containers: Some(QuotaLimit::AtMost(2)), ..QuotaChange::default() };
    site.set(QuotaSubject::DefaultUser, change).expect("set");
    assert_eq!(status(site.set(QuotaSubject::Group(GROUP), change)), Some(Status::INVALID));
    site.cluster.config.limits = Limits { user_handles: 3, ..Limits::default() };
    site.cluster.restart(Loss::Process);
    for (user, [a, b]) in [(&site.alice, ["a1", "a2"]), (&site.bob, ["b1", "b2"])] {
        site.cluster.run(user, move |client| async move {
            let pool = connect(&client).await.expect("connected");
            let (first, _second) = (make(&pool, a, History::None).await, make(&pool, b, History::None).await);
            let create = async || pool.container_create(None, ContainerProperties::default(), None).await;
            assert_eq!(status(create().await), Some(Status::LIMIT_REACHED));
            assert_eq!(status(first.container().set_owner(Some(7), None).await), Some(Status::NOT_PERMITTED));
            let _third = open(&pool, b).await;
            assert_eq!(
                status(pool.container_open(name(b), OpenOptions::READ).await),
                Some(Status::LIMIT_REACHED)
            );
            pool.container_destroy(name(a), true).await.expect("destroyed");
            create().await.expect("there is room again");
            open(&pool, b).await;
            let (second, _third) =
                (connect(&client).await.expect("a second"), connect(&client).await.expect("a third"));
            assert_eq!(status(connect(&client).await), Some(Status::LIMIT_REACHED));
            second.disconnect().await.expect("disconnected");
            connect(&client).await.expect("there is room again");
        });
    }
}

/// The debt from the first default counted under the second one, so the overdraft was used up before the first removal.
#[test]
fn a_default_that_is_lifted_and_set_again_lets_its_users_remove() {
    let site = Site::with(QuotaSubject::DefaultUser);
    site.alice(async |pool| write(&make(pool, "a", History::None).await, 0, 0, PIECE).await)
        .expect("written");
    let none = QuotaChange { bytes: Some(QuotaLimit::Unlimited), ..QuotaChange::default() };
    site.set(QuotaSubject::DefaultUser, none).expect("lifted");
    site.alice(async |pool| write(&open(pool, "a").await, 1, 0, 6 * QUOTA).await).expect("written");
    site.set(QuotaSubject::DefaultUser, QuotaChange { force: true, ..bytes(QUOTA) }).expect("set");
    site.alice(async |pool| remove(&open(pool, "a").await, 1).await).expect("removed");
}

/// History was taken off the use, by a count that still had data which was gone.
#[test]
fn a_quota_that_would_cost_history_needs_force() {
    let site = Site::new(0, 64 << 20);
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        let pause = || io.env().clock().sleep_until(io.env().clock().now() + Duration::from_secs(15));
        write(&io, 0, 0, 2 * QUOTA).await.expect("written");
        pause().await;
        remove(&io, 0).await.expect("removed");
        pause().await;
        let own = pool.quotas().await.expect("told").remove(0);
        assert!(own.history_bytes > QUOTA, "{own:?}");
    });
    assert_eq!(status(site.set(QuotaSubject::User(ALICE), bytes(QUOTA))), Some(Status::INVALID));
}

/// Each open file is a record in its container. Those of a reader used up the owner's overdraft.
#[test]
fn open_files_do_not_count() {
    let site = Site::with(QuotaSubject::User(ALICE));
    site.alice(async |pool| {
        let io = make(pool, "a", History::None).await;
        write(&io, 0, 0, PIECE).await.expect("written");
        let before = used(pool).await;
        for user in 1..=100 {
            io.begin_use(at(0, array(0)), user).await.expect("in use");
        }
        io.env().clock().sleep_until(io.env().clock().now() + Duration::from_secs(2)).await;
        assert_eq!(used(pool).await, before);
    });
}

/// Each use that had ended left a record, which `history:all` kept for ever.
#[test]
fn files_that_were_open_do_not_count() {
    for history_before in [History::All, History::None] {
        let site = Site::with(QuotaSubject::User(ALICE));
        site.alice(async move |pool| {
            let io = make(pool, "a", history_before).await;
            write(&io, 0, 0, PIECE).await.expect("written");
            pause(&io, 6).await;
            let all = PropertiesSet { history: Some(History::All), ..PropertiesSet::default() };
            io.container().properties_set(&all).await.expect("set");
            write(&io, 2, 0, PIECE).await.expect("written");
            pause(&io, 1).await;
            remove(&io, 2).await.expect("removed");
            let read = async || {
                let reader = pool.container_open(name("a"), OpenOptions::READ).await.expect("opened");
                for user in 1..=400 {
                    reader.objects().begin_use(at(0, array(0)), user).await.expect("in use");
                }
                pause(&io, 1).await;
                reader.close().await.expect("closed");
            };
            let before = used(pool).await;
            read().await;
            pause(&io, 6).await;
            assert!((2 * PIECE..=before).contains(&used(pool).await));
            read().await;
            assert_eq!(fill(&io, 1).await, FITTING - 2, "no refusal rests on them, and the history stays");
        });
    }
}

/// A member who filled the quota cost each other one all history, at their next write.
#[test]
fn a_full_quota_of_a_group_costs_history_only_if_it_has_one_owner() {
    let site = Site::with(QuotaSubject::Group(GROUP));
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        assert_eq!(fill(&io, 1).await, FITTING);
        remove(&io, 1).await.expect("removed");
        write(&io, 2, 0, 7 * PIECE).await.expect("her history gives way to herself");
        pause(&io, 1).await;
        remove(&io, 2).await.expect("removed");
    });
    site.as_user(&site.bob, async |pool| {
        assert_eq!(fill(&make(pool, "b", History::default()).await, 1).await, FITTING - 7);
    });
    site.alice(async |pool| {
        let io = open(pool, "a").await;
        assert_eq!(fill(&io, 3).await, 0);
        assert!(used(pool).await >= 7 * PIECE, "her history stays");
        let none = PropertiesSet { history: Some(History::None), ..PropertiesSet::default() };
        io.container().properties_set(&none).await.expect("set");
        assert_eq!(fill(&io, 3).await, 7);
    });
}

/// The last count of history was kept when new data had taken its place.
#[test]
fn history_that_has_given_way_is_not_reported() {
    let site = Site::with(QuotaSubject::User(ALICE));
    site.alice(async |pool| {
        let io = make(pool, "a", History::default()).await;
        let history = async || pool.quotas().await.expect("told")[0].history_bytes;
        assert_eq!(fill(&io, 0).await, FITTING);
        pause(&io, 1).await;
        remove(&io, 0).await.expect("removed");
        pause(&io, 15).await;
        assert!(history().await >= FITTING * PIECE);
        assert_eq!(fill(&io, 2).await, FITTING);
        assert!(history().await < PIECE);
    });
}

#[test]
fn gifts_do_not_get_round_the_usual_limit_of_containers() {
    let mut site = Site::new(0, 64 << 20);
    site.cluster.config.limits = Limits { user_containers: 2, ..Limits::default() };
    site.cluster.restart(Loss::Process);
    site.alice(async |pool| {
        for (container, uid, refusal) in
            [("a", 7, None), ("b", 8, None), ("c", 9, Some(Status::NOT_PERMITTED))]
        {
            let io = make(pool, container, History::None).await;
            assert_eq!(status(io.container().set_owner(Some(uid), None).await), refusal);
        }
    });
}

#[test]
fn a_mount_gets_its_own_count_anew_and_those_of_other_containers_once_a_second() {
    let site = Site::with(QuotaSubject::User(ALICE));
    site.alice(async |pool| {
        let (own, other) = (make(pool, "a", History::None).await, make(pool, "b", History::None).await);
        let pieces = async || own.container().quotas().await.expect("told")[0].bytes.used / PIECE;
        assert_eq!(pieces().await, 0);
        write(&own, 0, 0, PIECE).await.expect("written");
        write(&other, 0, 0, PIECE).await.expect("written");
        assert_eq!(pieces().await, 1);
        own.env().clock().sleep_until(own.env().clock().now() + Duration::from_secs(1)).await;
        assert_eq!(pieces().await, 2);
    });
}

#[test]
fn a_long_list_comes_in_pages() {
    let site = Site::new(0, 64 << 20);
    site.cluster.run(&site.root, |client| async move {
        for uid in 1..=150 {
            set(&client, QuotaSubject::User(uid), bytes(uid.into())).await.expect("set");
        }
        let all = client.service.quota_list(name("tank")).await.expect("listed");
        assert!(all[2..].iter().map(|quota| quota.bytes.limit).eq((1..=150).map(Some)));
    });
}
