//! How full the targets of a pool are, as far as a client knows.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    client::PoolHandle,
    pool_map::{PoolMap, TargetId},
    rpc::control::TargetSpace,
};
use daos_types::ObjectId;
use daos_xstream::{Class, Clock, Env, Rng, Spawn, Time, boxed};

use crate::{
    class::{Family, Schema},
    placement::{Placement, room},
};

/// How long an answer is good.
const GOOD_FOR: Duration = Duration::from_secs(10);

/// What each target has free, as a part of its size.
#[derive(Default)]
pub(super) struct Room {
    free: RefCell<Vec<f64>>,
    /// When, and how many targets there were.
    asked: Cell<Option<(Time, usize)>>,
}

impl Room {
    /// Asks the pool. Without an answer it stays as it was.
    #[boxed]
    pub(super) async fn learn<E: Env>(&self, env: &E, pool: &PoolHandle<E>) {
        self.asked.set(Some((env.clock().now(), pool.map().targets().len())));
        match pool.space(GOOD_FOR).await {
            Ok(None) => {}
            Ok(Some(space)) => return drop(self.free.replace(space.parts_free(pool.map().targets().len()))),
            Err(_) => return,
        }
        let Ok(reply) = pool.query(true).await else { return };
        let map = pool.map();
        let mut free = vec![0.0; map.targets().len()];
        for space in &reply.space {
            if let Some(ordinal) = map.ordinal(TargetId { rank: space.rank, index: space.index }) {
                free[ordinal as usize] = part_free(space);
            }
        }
        self.free.replace(free);
    }

    /// The ordinal of a target of these engines and this level, if the pool has one there.
    pub(super) fn on_ranks<E: Env>(&self, env: &E, map: &PoolMap, ranks: &[u32], level: u8) -> Option<u32> {
        let first = u32::from(level) * TargetId::LEVEL_STRIDE;
        let of = |&rank: &u32| (first..).map_while(move |index| map.ordinal(TargetId { rank, index }));
        let has_place = |ordinal: &u32| map.targets()[*ordinal as usize].state.has_place();
        let ordinals: Vec<u32> = ranks.iter().flat_map(of).filter(has_place).collect();
        room::one_of(&ordinals, &self.free.borrow(), env.rng().next_u64())
    }

    /// An ID like this one whose targets have room. Nobody waits for an answer: the next objects follow it.
    pub(super) fn place<E: Env>(
        self: &Rc<Self>,
        env: &E,
        pool: &PoolHandle<E>,
        placement: &Placement,
        id: ObjectId,
    ) -> ObjectId {
        let wants_near = Schema::of(id.class()).is_ok_and(|schema| schema.family == Family::Affinity);
        if !wants_near && !room::has_choice(placement, id) {
            return id;
        }
        let (now, targets) = (env.clock().now(), placement.targets().len());
        if self.asked.get().is_none_or(|(asked, known)| now.since(asked) > GOOD_FOR || known != targets) {
            self.asked.set(Some((now, targets)));
            let (room, there, pool) = (self.clone(), env.clone(), pool.clone());
            env.scheduler()
                .spawn(Class::Foreground, "ask for room", async move { room.learn(&there, &pool).await });
        }
        let level = Schema::of(id.class()).map_or(0, |schema| placement.level_of(&schema));
        let id = match wants_near {
            true => match self.on_ranks(env, &pool.map(), pool.near_ranks().unwrap_or_default(), level) {
                Some(ordinal) => return placement.anchored(id, ordinal),
                // All targets are equally near.
                None => id.with_top(env.rng().next_u64() as u32),
            },
            false => id,
        };
        let dice = env.rng().next_u64() as f64 / u64::MAX as f64;
        let free = self.free.borrow();
        let id = match placement.spans().len() == 1 || level > 0 {
            true => id,
            false => {
                id.in_span(room::choose(placement.spans(), |span| placement.is_plain(span), &free, dice) + 1)
            }
        };
        room::avoid_full(placement, &free, id)
    }
}

/// Small data and large data have a room each, and either may be used up first. Zero if the target is not there.
fn part_free(space: &TargetSpace) -> f64 {
    let part = |free: u64, all: u64| free as f64 / all.max(1) as f64;
    part(space.scm_bytes_free, space.scm_bytes).min(part(space.block_bytes_free, space.block_bytes))
}
