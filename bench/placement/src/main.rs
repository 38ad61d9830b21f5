//! `placement`: balance, movement and spread of repair, computed with the code that places data. One line of JSON for each size of pool.
//!
//! `bench/placement.py` makes a table and a plot of it.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "a benchmark says what it has found")]

use std::{collections::BTreeSet, hint::black_box};

use clap::Parser;
use daos_bench::machine::own_cpu_s;
use daos_dsm::rpc::cells::CellHolder;
use daos_dsr::{
    class::{Schema, class_by_name, object_id},
    placement::{Layout, PlacedTarget, Placement, Standing, hash::mix},
};
use daos_parity::{Code, Holders};
use daos_types::ObjectType;
use serde_json::json;
use uuid::Uuid;

const TARGETS_OF_ENGINE: u32 = 8;
const CODE: Code = Code { data: 4, parity: 2 };
/// Columns of 32 MiB on the engine that is lost: 4 TiB.
const LOST_COLUMNS: u64 = 1 << 17;
/// Columns on each engine when their balance is computed.
const COLUMNS: u64 = 4000;

/// Computes where data lies in pools that cannot be built here.
#[derive(Parser)]
struct Arguments {
    /// Sizes of pools, in targets.
    #[arg(long, value_delimiter = ',', default_value = "1000,3200,10000,32000,100000")]
    targets: Vec<u32>,
    /// Shards on each target when their balance is computed. More of them are more even.
    #[arg(long, default_value_t = 4000)]
    shards: u64,
}

fn pool(targets: u32) -> Placement {
    let (rank, standing) = (|ordinal| ordinal / TARGETS_OF_ENGINE, Standing::Placed);
    let place = |ordinal| PlacedTarget { rank: rank(ordinal), target: ordinal % TARGETS_OF_ENGINE, standing };
    Placement::new(1, (0..targets).map(place).collect())
}

fn layouts(placement: &Placement, name: &str, count: u64) -> impl Iterator<Item = Layout> {
    let class = class_by_name(name).expect("a class");
    let schema = Schema::of(class).expect("a class");
    (0..count)
        .map(move |number| placement.layout(object_id(ObjectType::Array, class, (0, 1, number)), &schema))
}

/// The fullest of so many places, as a multiple of the mean.
fn imbalance(count: u32, places: impl Iterator<Item = u32>) -> f64 {
    let mut load = vec![0u32; count as usize];
    places.for_each(|place| load[place as usize] += 1);
    let all: f64 = load.iter().copied().map(f64::from).sum();
    f64::from(load.into_iter().max().unwrap_or(0)) * f64::from(count) / all
}

/// Nanoseconds of the processor for a layout with all its shards: the best of five runs, for the machine is shared.
fn nanoseconds(placement: &Placement, name: &str, count: u64) -> f64 {
    let run = |_| {
        let begun = own_cpu_s();
        black_box(layouts(placement, name, count).map(|layout| layout.ordinals().fold(0, u32::max)).max());
        (own_cpu_s() - begun) * 1e9 / count as f64
    };
    (0..5).map(run).fold(f64::INFINITY, f64::min)
}

/// The part of all shards that lies elsewhere once the pool has a tenth more targets.
fn moved_by_growth(targets: u32) -> f64 {
    const OBJECTS: u64 = 100_000;
    let more = targets + targets / 10;
    let (before, after) = (pool(targets), pool(more).with_spans(vec![0..targets, 0..more, targets..more], 0));
    let pairs = layouts(&before, "S4", OBJECTS).zip(layouts(&after, "S4", OBJECTS));
    let moved =
        pairs.map(|(was, is)| was.ordinals().zip(is.ordinals()).filter(|(was, is)| was != is).count());
    moved.sum::<usize>() as f64 / (4 * OBJECTS) as f64
}

fn holders(engines: u32) -> Holders {
    let holder = |rank| CellHolder {
        rank,
        storage: Uuid::max(),
        fault_domain: Some(format!("node{rank}")),
        targets: vec![Vec::new()],
        is_leaving: false,
        is_stopped: false,
        lacks_drive_in: None,
    };
    Holders::new(Uuid::max(), &(0..engines).map(holder).collect::<Vec<_>>(), CODE.parity as u8)
}

/// Engine 0 is lost. Gives the parts of the others that are read from, and written to.
fn spread_of_repair(holders: &Holders, engines: u32) -> (f64, f64) {
    let (mut sources, mut destinations) = (BTreeSet::new(), BTreeSet::new());
    let choose = |taken, turn, is_fit: fn(u32) -> bool| {
        holders.choose(CODE, taken, mix(turn), is_fit).iter().map(|holder| holder.rank).collect::<Vec<_>>()
    };
    for region in 0..LOST_COLUMNS {
        // Ranks are alike, so any region shows one of the lost engine once they are turned.
        let columns = choose(Vec::new(), region, |_| true);
        let lost = columns[region as usize % columns.len()];
        let turned = columns.iter().map(|rank| (rank + engines - lost) % engines);
        let left: Vec<u32> = turned.filter(|rank| *rank != 0).collect();
        sources.extend(left.iter().take(CODE.data).copied());
        destinations.extend(choose(left, !region, |rank| rank != 0));
    }
    let part = |ranks: BTreeSet<u32>| ranks.len() as f64 / f64::from(engines - 1);
    (part(sources), part(destinations))
}

fn main() {
    let Arguments { targets, shards } = Arguments::parse();
    for targets in targets.into_iter().map(|targets| targets.max(8 * TARGETS_OF_ENGINE)) {
        let (placement, engines) = (pool(targets), targets / TARGETS_OF_ENGINE);
        let (holders, all) = (holders(engines), shards * u64::from(targets));
        let first_shards = |name| layouts(&placement, name, all).map(|layout| layout.ordinal(0));
        let regions = 0..COLUMNS * u64::from(engines) / CODE.width() as u64;
        let columns = regions.flat_map(|turn| holders.choose(CODE, Vec::new(), mix(turn), |_| true));
        let (sources, destinations) = spread_of_repair(&holders, engines);
        let line = json!({
            "targets": targets,
            "engines": engines,
            "shard_imbalance": imbalance(targets, first_shards("S1")),
            "column_imbalance": imbalance(engines, columns.map(|holder| holder.rank)),
            "moved_by_growth": moved_by_growth(targets),
            "repair_sources": sources,
            "repair_destinations": destinations,
            "three_shards_ns": nanoseconds(&placement, "S3", 200_000),
            "all_targets_ns": nanoseconds(&placement, "SX", 20) / f64::from(targets),
        });
        println!("{line}");
    }
}
