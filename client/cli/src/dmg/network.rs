//! `dmg network test`: whether data gets from engine to engine unchanged, and about as fast on all links.

use std::collections::{BTreeMap, BTreeSet};

use daos::{Client, Drain, LinkFigures, MemberState};
use daos_program::output::{Answer, Failure, show_latency, table};
use daos_types::show_size;
use daos_xstream::join_all;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;

use super::drives::engines;

/// Each engine is tested with so many others.
const PEERS: usize = 3;
const PAIRS_AT_ONCE: usize = 32;
/// A link is slow below this part of the upper quartile. The median would not do: one slow engine of four spoils half the links.
const SLOW_PART: u64 = 4;
/// So many of the slow links are tested again, alone, and so often.
const RETESTS: (usize, usize) = (24, 2);
/// A longer table has only the slowest links.
const ROWS_MAX: usize = 60;

/// The outcome from one engine to another.
#[derive(Serialize)]
struct Link {
    from: u32,
    to: u32,
    #[serde(flatten)]
    figures: Option<LinkFigures>,
    error: Option<String>,
    is_slow: bool,
}

impl Link {
    /// `None`: there is nothing to test.
    async fn test(client: &Client, from: u32, to: u32) -> Option<Self> {
        let (figures, error) = match client.link_test(from, to).await.map_err(Failure::from) {
            Ok(figures) => (Some(figures?), None),
            Err(Failure { message, .. }) => (None, Some(message)),
        };
        Some(Self { from, to, figures, error, is_slow: false })
    }

    /// That of the slower direction.
    fn rate(&self) -> Option<u64> {
        self.figures.as_ref().map(|figures| figures.read_bytes_per_second.min(figures.write_bytes_per_second))
    }
}

/// The rounds of a tournament: no engine is twice in one, and each pair is in one.
fn rounds(ranks: &[u32]) -> impl Iterator<Item = Vec<(u32, u32)>> {
    // One seat stays, and the others turn. With an odd number of engines that seat is empty.
    let turning = ranks.len().saturating_sub(1) | 1;
    (0..turning).map(move |round| {
        let opposite =
            (1..=turning / 2).map(|step| ((round + step) % turning, (round + turning - step) % turning));
        opposite
            .chain([(round, turning)])
            .filter_map(|(one, other)| Some((*ranks.get(one)?, *ranks.get(other)?)))
            .collect()
    })
}

/// The rate below which a link is slow. Links within one machine are much faster, and do not count.
fn least_rate(links: &[Link]) -> u64 {
    let host = |link: &Link| Some((link.to, link.figures.as_ref()?.address.rsplit_once(':')?.0.to_owned()));
    let hosts = BTreeMap::from_iter(links.iter().filter_map(host));
    let cables = links.iter().filter(|link| hosts.get(&link.from) != hosts.get(&link.to));
    let mut rates = Vec::from_iter(cables.filter_map(Link::rate));
    rates.sort_unstable();
    rates.get(rates.len() * 3 / 4).map_or(0, |quartile| quartile / SLOW_PART)
}

/// Marks the slow links, and says which engines are to blame.
async fn find_slow(client: &Client, links: &mut [Link]) -> Vec<String> {
    let least = least_rate(links);
    let is_slow = |link: &Link| link.rate().is_some_and(|rate| rate < least);
    // The other tests may have been in its way.
    for link in links.iter_mut().filter(|link| is_slow(link)).take(RETESTS.0) {
        for _ in 0..RETESTS.1 {
            if is_slow(link)
                && let Some(again) = Link::test(client, link.from, link.to).await
            {
                *link = again;
            }
        }
    }
    links.iter_mut().for_each(|link| link.is_slow = is_slow(link));
    let ends = |is_slow: bool| {
        let links = links.iter().filter(move |link| link.is_slow == is_slow && link.error.is_none());
        BTreeSet::from_iter(links.flat_map(|link| [link.from, link.to]))
    };
    let (blamed, usual) = (&ends(true) - &ends(false), show_size(least * SLOW_PART));
    let engines = blamed.iter().map(|rank| format!("engine {rank}: all its links are slow, beside {usual}/s of others; check its cable, port and load"));
    let rest = links
        .iter()
        .filter(|link| link.is_slow && !blamed.contains(&link.from) && !blamed.contains(&link.to));
    let rest = rest.map(|Link { from, to, .. }| format!("engine {from} to engine {to} is slow, beside {usual}/s of others; check the switches between them"));
    engines.chain(rest).collect()
}

/// No engine is in two tests at a time. `is_fit` in the response says whether all links work.
pub async fn test(client: &Client, ranks: &[u32], all_pairs: bool) -> Result<Answer, Failure> {
    let (mut joined, mut problems) = (Vec::new(), Vec::new());
    for member in engines(client, ranks).await? {
        match member.state {
            // It may be switched off.
            _ if ranks.is_empty() && matches!(member.drain, Some(Drain::Done { .. })) => {}
            MemberState::Joined => joined.push(member.rank),
            state => problems.push(format!("engine {} was not tested: {state}; see its log", member.rank)),
        }
    }
    let rounds = Vec::from_iter(rounds(&joined).take(if all_pairs { usize::MAX } else { PEERS }));
    let (progress, mut links) =
        (ProgressBar::new(rounds.iter().map(|pairs| pairs.len() as u64).sum()), Vec::new());
    let both_ways = async |&(one, other): &(u32, u32)| {
        [Link::test(client, one, other).await, Link::test(client, other, one).await]
    };
    for pairs in rounds.iter().flat_map(|pairs| pairs.chunks(PAIRS_AT_ONCE)) {
        links.extend(join_all(pairs.iter().map(both_ways)).await.into_iter().flatten().flatten());
        progress.inc(pairs.len() as u64);
    }
    if let [only] = joined[..] {
        links.extend(Link::test(client, only, only).await);
    }
    links.sort_by_key(|link| (link.from, link.to));
    let slow = find_slow(client, &mut links).await;
    progress.finish_and_clear();
    let failed = |Link { from, to, error, .. }: &Link| {
        Some(format!("engine {from} to engine {to}: {}", error.as_ref()?))
    };
    problems.extend(links.iter().filter_map(failed).chain(slow));
    // A leader of the last release names no machines.
    let machines = client.machines().await.unwrap_or_default();
    let named = Vec::from_iter(problems.iter().map(|problem| machines.added_to(problem)));
    let verdict = match links.len() {
        _ if !problems.is_empty() => named.join("\n"),
        0 => "nothing was tested: that takes two engines, or two targets with a network; dmg network scan lists the providers".to_owned(),
        1 => "one engine: its provider works between two of its targets; no cable or switch was tested".to_owned(),
        count => format!("all {count} links work, and all bytes came back unchanged"),
    };
    let text = if links.is_empty() { verdict } else { rows(&links) + &verdict };
    Ok(Answer::new(json!({ "links": links, "problems": problems, "is_fit": problems.is_empty() }), text))
}

fn rows(links: &[Link]) -> String {
    let rate = |bytes| format!("{}/s", show_size(bytes));
    let mut rows = vec![
        ["From", "To", "Result", "Round trip", "Bulk read", "Bulk write", "Address"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let (mut listed, left_out) = (Vec::from_iter(links), links.len().saturating_sub(ROWS_MAX));
    if left_out > 0 {
        listed.sort_by_key(|link| link.rate());
        listed.truncate(ROWS_MAX);
    }
    for Link { from, to, figures, is_slow, .. } in listed {
        let mut row = vec![from.to_string(), to.to_string()];
        match figures {
            Some(figures) => row.extend([
                if *is_slow { "slow" } else { "ok" }.to_owned(),
                show_latency(figures.round_trip_ns),
                rate(figures.read_bytes_per_second),
                rate(figures.write_bytes_per_second),
                figures.address.clone(),
            ]),
            None => row.push("failed".to_owned()),
        }
        rows.push(row);
    }
    table(&rows)
        + &if left_out > 0 {
            format!("{left_out} faster links are left out; -j lists all\n")
        } else {
            String::new()
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_is_in_one_round_and_no_engine_is_twice_in_any() {
        for count in 0..12 {
            let (ranks, mut seen) = (Vec::from_iter((0..count).map(|index| 3 * index)), BTreeSet::new());
            for pairs in rounds(&ranks) {
                let engines = BTreeSet::from_iter(pairs.iter().flat_map(|(one, other)| [one, other]));
                assert_eq!((engines.len(), pairs.len()), (2 * pairs.len(), ranks.len() / 2));
                assert!(pairs.iter().all(|(one, other)| seen.insert((*one.min(other), *one.max(other)))));
            }
            assert_eq!(seen.len(), ranks.len() * ranks.len().saturating_sub(1) / 2);
        }
    }
}
