//! What administrators hear of metadata replicas that have gone back or forked.

use daos_dsm::rpc::notices::Finding;
use daos_dsm_rdb::group::{Group, News};
use daos_dsm_target::Host;
use daos_xstream::Env;

use crate::system::{System, several::Links};

/// Turns the news of this engine's replica into events. Returns when the replica needs a new number.
pub async fn report<E: Env>(env: &E, group: &Group<E>, rank: u32) {
    let (host, mut told) = (Host::of(env).await, 0);
    loop {
        let Some(&news) = group.news().get(told) else {
            group.announced().await;
            continue;
        };
        told += 1;
        match news {
            News::Forked => host.notify("MetadataForked", forked(rank)),
            News::WentBack | News::Superseded => host.notify("MetadataWentBack", went_back(rank)),
            News::LeftBehind => return,
        }
        if news == News::Superseded {
            return;
        }
    }
}

pub fn went_back(rank: u32) -> String {
    format!(
        "the metadata replica of engine {rank} has gone back to an older state, and catches up from the others; \
         unless it was restored from a backup, check whether its disk loses flushed writes"
    )
}

fn forked(rank: u32) -> String {
    format!(
        "the metadata replica of engine {rank} has acknowledged changes that the others have lost; it keeps its files and takes no part. \
         To give those changes up, stop that engine, move system/ out of its folder, and start it. \
         To give up the others' changes instead, stop all engines and run daos_engine --take-over there"
    )
}

fn silent(rank: u32) -> String {
    format!(
        "engine {rank} runs, but its metadata replica takes no part; see its log, or choose other engines with dmg system set-replicas"
    )
}

fn foreign(rank: u32) -> String {
    format!(
        "another system runs at the address of engine {rank}: empty storage founds one if mgmt_svc_replicas names no other engine. \
         To make it a member, stop it, erase it with daos_engine --config SERVER_FILE --clear, name running engines in that list, \
         run dmg system replace {rank}, and start and format it"
    )
}

impl<E: Env> System<E> {
    pub async fn metadata_findings(&self) -> Vec<Finding> {
        let Some(session) = &self.service.leadership.session else { return Vec::new() };
        let ranks = session.forked_ranks(self.seats.numbered_seats()).await;
        let mut texts: Vec<String> = ranks.iter().copied().map(forked).collect();
        texts.extend(self.seats.silent_seats().into_iter().filter(|rank| !ranks.contains(rank)).map(silent));
        if let Some(links) = self.service.env.locals().get::<Links<E>>() {
            texts.extend(links.engines().foreign_ranks().await.into_iter().map(foreign));
        }
        texts.into_iter().map(|text| Finding::fault(&text)).chain(self.seats.seat_findings()).collect()
    }
}
