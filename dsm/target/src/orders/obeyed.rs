//! Orders of the leader of the services: each is carried out once.
//!
//! # Invariants
//!
//! * An order that comes again, because its answer was late or lost, gets the answer of the first time.
//! * One that comes after its leader has given it up, or after a newer leader has said something, does nothing.
//! * What makes, opens, closes or removes a pool begins when all such work that leaders have given up has ended.

use std::{cell::Cell, cell::RefCell, collections::BTreeMap};

use daos_dsm::rpc::{
    engine::OrderNumber,
    target::{Answer, Order},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{rpc::Status, sync::Notify};
use uuid::Uuid;

/// Term and number: later orders are greater.
type Place = (u64, u64);

struct Known {
    /// The pool that it makes, opens, closes or removes.
    pool: Option<Uuid>,
    /// `None` while it is carried out.
    answer: Option<Result<Answer, Refusal>>,
}

/// What a target knows of orders.
#[derive(Default)]
pub struct Obeyed {
    /// Leaders have the answers to all orders before this one, or have given them up.
    oldest: Cell<Place>,
    orders: RefCell<BTreeMap<Place, Known>>,
    ended: Notify,
}

/// The pool whose files or handles an order makes, opens, closes or removes.
fn pool_of(order: &Order) -> Option<Uuid> {
    match order {
        Order::PoolCreate { pool, .. }
        | Order::PoolCreateShared { pool, .. }
        | Order::PoolResize { pool, .. }
        | Order::PoolOpen { pool }
        | Order::PoolClose { pool }
        | Order::VpoolSuspend { pool }
        | Order::PoolVacate { pool }
        | Order::PoolRemove { pool } => Some(*pool),
        _ => None,
    }
}

impl Obeyed {
    /// Carries out an order by `work`, unless that was done before.
    pub async fn once(
        &self,
        number: OrderNumber,
        order: Order,
        work: impl AsyncFnOnce(Order) -> Result<Answer, Refusal>,
    ) -> Result<Answer, Refusal> {
        let OrderNumber { term, number, oldest } = number;
        let (place, oldest) = ((term, number), (term, oldest));
        if term < self.oldest.get().0 {
            return Err(Refusal::new(Status::NOT_LEADER, "another engine leads the services now"));
        }
        if oldest > self.oldest.get() {
            self.oldest.set(oldest);
            self.orders.borrow_mut().retain(|place, known| *place >= oldest || known.answer.is_none());
        }
        let is_new = !self.orders.borrow().contains_key(&place);
        if !is_new {
            return self.answer_of(place).await;
        }
        self.check(place)?;
        let pool = pool_of(&order);
        self.orders.borrow_mut().insert(place, Known { pool, answer: None });
        while pool.is_some() && self.is_pool_busy(pool, oldest) {
            self.ended.notified().await;
        }
        let answer = match self.check(place) {
            Ok(()) => work(order).await,
            Err(refusal) => Err(refusal),
        };
        match &answer {
            // It was not carried out, and may be when it comes again.
            Err(refusal) if refusal.status.retry_helps() => drop(self.orders.borrow_mut().remove(&place)),
            _ => {
                let mut orders = self.orders.borrow_mut();
                let known = orders.get_mut(&place).expect("an order is known until it has its answer");
                let first = known.answer.replace(answer.clone());
                assert!(first.is_none(), "an order was carried out twice");
            }
        }
        self.ended.notify_all();
        answer
    }

    /// Whether an order is still wanted.
    fn check(&self, place: Place) -> Result<(), Refusal> {
        match place < self.oldest.get() {
            true => Err(Refusal::new(Status::TRY_AGAIN, "the order was given up")),
            false => Ok(()),
        }
    }

    async fn answer_of(&self, place: Place) -> Result<Answer, Refusal> {
        loop {
            match self.orders.borrow().get(&place) {
                Some(Known { answer: Some(answer), .. }) => return answer.clone(),
                Some(_) => {}
                None => return Err(Refusal::new(Status::TRY_AGAIN, "the order was given up")),
            }
            self.ended.notified().await;
        }
    }

    /// Whether something that was given up is still being done to a pool.
    fn is_pool_busy(&self, pool: Option<Uuid>, oldest: Place) -> bool {
        let orders = self.orders.borrow();
        orders.range(..oldest).any(|(_, known)| known.pool == pool && known.answer.is_none())
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use daos_xstream::{Class, Clock, Env, Spawn};
    use daos_xstream_sim::{Config, Simulation};

    use super::*;

    fn at(number: u64, oldest: u64) -> OrderNumber {
        OrderNumber { term: 1, number, oldest }
    }

    /// The disk was slow: the order to make a pool came again, and found that the pool was there.
    #[test]
    fn an_order_that_comes_again_is_not_carried_out_again() {
        let sim = Simulation::new(1, Config::default());
        let node = sim.add_node(1);
        let done = sim.block_on(&node, |env| async move {
            let (obeyed, count) = (Rc::new(Obeyed::default()), Rc::new(Cell::new(0)));
            let order = || Order::PoolRemove { pool: Uuid::from_u128(1) };
            let work = {
                let (env, count) = (env.clone(), count.clone());
                move || {
                    let (env, count) = (env.clone(), count.clone());
                    async move |_| {
                        count.set(count.get() + 1);
                        env.clock().sleep_until(env.clock().now() + std::time::Duration::from_secs(1)).await;
                        count.set(count.get() + 100);
                        Ok(Answer::Done)
                    }
                }
            };
            let (first, begun) = (obeyed.clone(), work());
            env.scheduler().spawn(Class::Service, "first", async move {
                first.once(at(1, 1), order(), begun).await.expect("done");
            });
            env.clock().sleep_until(env.clock().now() + std::time::Duration::from_millis(1)).await;
            assert!(obeyed.once(at(1, 1), order(), work()).await.is_ok());
            assert_eq!(count.get(), 101, "once");
            // Given up while it is under way: the next one waits for its end.
            let (second, begun) = (obeyed.clone(), work());
            env.scheduler().spawn(Class::Service, "second", async move {
                let _ = second.once(at(2, 2), order(), begun).await;
            });
            env.clock().sleep_until(env.clock().now() + std::time::Duration::from_millis(1)).await;
            assert!(obeyed.once(at(3, 3), order(), work()).await.is_ok());
            assert_eq!(count.get(), 303);
            // Late: it was carried out, although it was given up meanwhile.
            assert!(obeyed.once(at(2, 2), order(), work()).await.is_ok());
            assert_eq!(count.get(), 303);
            // Late, and never heard of before.
            let (fifth, late) = (obeyed.once(at(5, 5), order(), work()).await, at(4, 4));
            assert!(fifth.is_ok());
            let late = obeyed.once(late, order(), work()).await.expect_err("it was given up");
            assert_eq!((late.status, count.get()), (Status::TRY_AGAIN, 404));
            let old = OrderNumber { term: 0, number: 9, oldest: 9 };
            let old = obeyed.once(old, order(), work()).await.expect_err("of an older leader");
            assert_eq!((old.status, count.get()), (Status::NOT_LEADER, 404));
        });
        done.expect("it ends");
    }
}
