//! The first xstream of an engine asks the leader who holds cells, and tells him how those of all targets are.
//!
//! # Invariant
//!
//! * What it says of cells was found with the edition of the list that it names, on all xstreams, and with all pools open.

use std::{rc::Rc, sync::Arc, time::Duration};

use daos_dsm::{
    rpc::cells::{self, HoldersAsked},
    service::{Refusal, ask_for_holders},
};
use daos_xstream::{Class, CoreId, Env, Mailbox, Media, Spawn, join_all, rpc::Status, submit_to};

use crate::{FOLDER, holders::Holders, site::Site, tier::Survey};

/// How often the leader is asked; and how soon again, after news or without an answer.
const INTERVAL: Duration = Duration::from_millis(500);
const AGAIN: Duration = Duration::from_millis(50);
/// How often cells of destroyed pools are looked for, and about how many pools the leader is asked at once.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const POOLS_AT_ONCE: usize = 32;

/// Does so for ever.
pub async fn run<E: Env>(site: Rc<Site<E>>) {
    site.env().scheduler().spawn(Class::Background, "sweep cells", sweep(site.clone()));
    let mut asked = HoldersAsked { rank: site.config.rank, ..HoldersAsked::default() };
    loop {
        let known = asked.edition;
        let is_calm = exchange(&site, &mut asked).await.is_ok() && asked.edition == known;
        site.sleep(if is_calm { INTERVAL } else { AGAIN }).await;
    }
}

/// Asks the leader, tells all xstreams, and notes what is to be said next.
async fn exchange<E: Env>(site: &Site<E>, asked: &mut HoldersAsked) -> Result<(), Refusal> {
    let (env, target) = (site.env(), site.in_service().await);
    asked.life = target.life();
    let mut list = ask_for_holders(env, asked).await?;
    while list.more {
        let next =
            ask_for_holders(env, &HoldersAsked { skip: list.holders.len() as u32, ..asked.clone() }).await?;
        if next.edition != list.edition {
            return Err(Status::TRY_AGAIN.into());
        }
        list.more = next.more;
        list.holders.extend(next.holders);
    }
    let list = Arc::new(list);
    let told = (0..env.mailbox().cores()).map(|core| {
        let list = list.clone();
        submit_to(env, CoreId(core), move |env: &E| {
            let site =
                env.locals().get::<Site<E>>().expect("all xstreams of an engine that serves have started");
            async move { learn(&site, &list).await }
        })
    });
    let all =
        join_all(told).await.into_iter().try_fold(Survey::default(), |all, one| one.map(|one| all + one))?;
    let holders = site.holders();
    let leaving = holders.all.values().filter(|holder| holder.is_leaving).map(|holder| holder.rank);
    asked.released = leaving.filter(|rank| !all.ranks.contains(rank)).collect();
    asked.needed = all.needed.into_iter().collect();
    // An engine that stops has closed some pools by now.
    (asked.edition, asked.state) = (list.edition, target.is_in_service().then_some(all.state));
    Ok(())
}

async fn learn<E: Env>(site: &Site<E>, list: &cells::Holders) -> Survey {
    if list.edition != site.holders().edition {
        site.set_holders(Holders::new(list.edition, &list.holders, site.config.copies));
    }
    site.is_stopped.set(list.is_stopped);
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
            for pool in ask_for_holders(env, &asked).await.unwrap_or_default().destroyed {
                if let Err(error) = env.media().remove(&format!("{FOLDER}/{pool}")).await {
                    tracing::warn!(%pool, %error, "cells of a destroyed pool are left for now");
                }
            }
        }
    }
}
