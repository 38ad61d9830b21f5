//! The metric of the orders that vpools get.

use daos_dsm::rpc::target::Order;
use daos_xstream::telemetry::{Counter, Metrics};

/// The orders that the vpools of one xstream have got, by kind.
pub struct OrderCounts {
    /// Steps of transactions over several vpools.
    pub transaction: Counter,
    /// Orders that ask about the space of a vpool, or that of containers.
    pub space: Counter,
    /// Orders that ask for the mark of a vpool. The leader sends them at its own pace.
    pub mark: Counter,
    /// All others.
    pub other: Counter,
}

impl OrderCounts {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let help = "Orders that the target's vpools have got from the leader, or from other vpools in a transaction.";
        let [transaction, space, mark, other] = ["transaction", "space", "mark", "other"]
            .map(|kind| metrics.with("kind", kind).counter("engine_vpool_orders_total", help));
        Self { transaction, space, mark, other }
    }

    pub(crate) fn count(&self, order: &Order) {
        let counter = match order {
            Order::Prepare { .. }
            | Order::Promise { .. }
            | Order::Keep { .. }
            | Order::Break { .. }
            | Order::Outcome { .. }
            | Order::Carry { .. }
            | Order::Width { .. }
            | Order::Release { .. } => &self.transaction,
            Order::PoolSpace { .. }
            | Order::ContainerSpace { .. }
            | Order::Weigh { .. }
            | Order::KeepMargin { .. } => &self.space,
            Order::Mark { .. } => &self.mark,
            _ => &self.other,
        };
        counter.add(1);
    }
}
