//! The first xstream of an engine asks the leader which engines hold cells, and reports the cells of its primaries.
//!
//! # Invariant
//!
//! * What it says of cells was found with the edition of the list that it names, and in just the primaries that it names.

use std::{collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use daos_dsm::rpc::cells::{self, CellCount, HoldersAsked, Weaknesses};
use daos_dsm_base::{leader::leader, refusal::Refusal};
use daos_xstream::{Class, CoreId, Env, Mailbox, Media, Spawn, join_all, race, rpc::Status, submit_to};
use uuid::Uuid;

use crate::{FOLDER, holders::Holders, site::Site, tier::Survey};

/// How often the leader is asked; and how soon again, after news or without an answer.
const INTERVAL: Duration = Duration::from_millis(500);
const AGAIN: Duration = Duration::from_millis(50);
/// How often it is asked while no pool has a table or cells.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Entries of each list in a count, at most.
const USED_MAX: usize = 128;
const NEEDED_MAX: usize = 64;
const HELD_MAX: usize = 64;
const WEAKNESSES_MAX: usize = 512;
/// How often cells of destroyed pools are looked for, and about how many pools the leader is asked at once.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const POOLS_AT_ONCE: usize = 32;

/// Does so for ever.
pub async fn run<E: Env>(site: Rc<Site<E>>) {
    site.env().scheduler().spawn(Class::Background, "sweep cells", sweep(site.clone()));
    let mut asked = HoldersAsked { rank: site.config.rank, ..HoldersAsked::default() };
    let mut has_weaknesses = false;
    loop {
        let subject =
            |asked: &HoldersAsked| (asked.edition, asked.count.as_ref().map(|count| count.primaries));
        let known = subject(&asked);
        let pause =
            exchange(&site, &mut asked, &mut has_weaknesses).await.ok().filter(|_| subject(&asked) == known);
        site.sleep(AGAIN).await;
        if let Some(pause) = pause {
            let _ = race(site.has_news.notified(), site.sleep(pause - AGAIN)).await;
        }
    }
}

/// Asks the leader, tells all xstreams, and notes what is to be said next. Returns how long that may wait.
/// `has_weaknesses`: the leader may know of some.
async fn exchange<E: Env>(
    site: &Site<E>,
    asked: &mut HoldersAsked,
    has_weaknesses: &mut bool,
) -> Result<Duration, Refusal> {
    let (env, host) = (site.env(), site.in_service().await);
    asked.life = host.life();
    let mut list = leader(env)?.holders(asked.clone()).await?;
    while list.more {
        let next =
            leader(env)?.holders(HoldersAsked { skip: list.holders.len() as u32, ..asked.clone() }).await?;
        if next.edition != list.edition {
            return Err(Status::TRY_AGAIN.into());
        }
        list.more = next.more;
        list.holders.extend(next.holders);
    }
    let has_stops = list.holders.iter().any(|holder| holder.is_stopped);
    let paused = if has_stops { leader(env)?.paused_pools().await? } else { None };
    let list = Arc::new(list);
    let told = (0..env.mailbox().cores()).map(|core| {
        let (list, paused) = (list.clone(), paused.clone());
        submit_to(env, CoreId(core), move |env: &E| {
            let site =
                env.locals().get::<Site<E>>().expect("all xstreams of an engine that serves have started");
            async move { learn(&site, &list, paused).await }
        })
    });
    let all =
        join_all(told).await.into_iter().try_fold(Survey::default(), |all, one| one.map(|one| all + one))?;
    *has_weaknesses |= !all.weaknesses.is_empty();
    if *has_weaknesses {
        let found = all.weaknesses.iter().copied().take(WEAKNESSES_MAX).collect();
        leader(env)?.report_weaknesses(Weaknesses { rank: asked.rank, life: asked.life, found }).await?;
        *has_weaknesses = !all.weaknesses.is_empty();
    }
    let holders = site.holders();
    let leaving = holders.all.values().filter(|holder| holder.is_leaving).map(|holder| holder.rank);
    let used = at_most(USED_MAX, leaving.filter(|rank| all.ranks.contains(rank)));
    let is_idle = !list.has_tables && all.ranks.is_empty();
    let held = if is_idle { None } else { held_pools(site).await };
    let needed = at_most(NEEDED_MAX, all.needed.into_iter());
    let count = CellCount { primaries: all.primaries, state: all.state, used, needed, held };
    // An engine that stops has closed some pools by now.
    (asked.edition, asked.count) = (list.edition, host.is_in_service().then_some(count));
    Ok(if is_idle { IDLE_INTERVAL } else { INTERVAL })
}

fn at_most<T>(most: usize, items: impl Iterator<Item = T>) -> Option<Vec<T>> {
    Some(items.collect::<Vec<_>>()).filter(|items| items.len() <= most)
}

/// The pools that have a folder of cells here, if they are few and the disk answers.
async fn held_pools<E: Env>(site: &Site<E>) -> Option<Vec<Uuid>> {
    let names = site.env().media().list(FOLDER).await.ok()?;
    at_most(HELD_MAX, names.iter().filter_map(|name| name.parse().ok()))
}

async fn learn<E: Env>(site: &Site<E>, list: &cells::Holders, paused: Option<BTreeSet<Uuid>>) -> Survey {
    if list.edition != site.holders().edition {
        let mut holders = Holders::new(list.edition, &list.holders, 0);
        holders.paused = paused;
        site.set_holders(holders);
    }
    site.shelf.close_files();
    let mut all = Survey::default();
    for tier in site.tiers() {
        all = all + tier.survey().await;
    }
    all
}

/// Removes the cells of destroyed pools, for ever.
async fn sweep<E: Env>(site: Rc<Site<E>>) {
    let (env, rank) = (site.env(), site.config.rank);
    loop {
        site.sleep(SWEEP_INTERVAL).await;
        for names in env.media().list(FOLDER).await.unwrap_or_default().chunks(POOLS_AT_ONCE) {
            let (life, edition) = (site.in_service().await.life(), site.holders().edition);
            let pools = names.iter().filter_map(|name| name.parse().ok()).collect();
            let asked = HoldersAsked { rank, life, edition, pools, ..HoldersAsked::default() };
            let holders = async { leader(env)?.holders(asked).await };
            for pool in holders.await.unwrap_or_default().destroyed {
                if let Err(error) = env.media().remove(&format!("{FOLDER}/{pool}")).await {
                    tracing::warn!(%pool, %error, "cells of a destroyed pool are left for now");
                }
            }
        }
    }
}
