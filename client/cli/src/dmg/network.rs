//! `dmg network test`: whether data gets from every engine to every other, unchanged.

use daos::{Client, Drain, LinkFigures, MemberState};
use daos_program::output::{Answer, Failure, show_latency, table};
use daos_types::show_size;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;

use super::drives::engines;

/// The outcome from one engine to another.
#[derive(Serialize)]
struct Link {
    from: u32,
    to: u32,
    #[serde(flatten)]
    figures: Option<LinkFigures>,
    error: Option<String>,
}

/// Tests one link at a time, so that they do not slow each other. `is_fit` in the response says whether all work.
pub async fn test(client: &Client, ranks: &[u32]) -> Result<Answer, Failure> {
    let (mut joined, mut problems) = (Vec::new(), Vec::new());
    for member in engines(client, ranks).await? {
        match member.state {
            // It may be switched off.
            _ if ranks.is_empty() && matches!(member.drain, Some(Drain::Done { .. })) => {}
            MemberState::Joined => joined.push(member.rank),
            state => problems.push(format!("engine {} was not tested: {state}; see its log", member.rank)),
        }
    }
    let pairs = joined.iter().flat_map(|from| joined.iter().map(move |to| (*from, *to)));
    let pairs: Vec<_> = pairs.filter(|(from, to)| from != to || joined.len() == 1).collect();
    let (progress, mut links) = (ProgressBar::new(pairs.len() as u64), Vec::new());
    for (from, to) in progress.wrap_iter(pairs.into_iter()) {
        match client.link_test(from, to).await.map_err(Failure::from) {
            Ok(None) => {}
            Ok(figures) => links.push(Link { from, to, figures, error: None }),
            Err(Failure { message, .. }) => {
                problems.push(format!("engine {from} to engine {to}: {message}"));
                links.push(Link { from, to, figures: None, error: Some(message) });
            }
        }
    }
    progress.finish_and_clear();
    let verdict = match links.len() {
        _ if !problems.is_empty() => problems.join("\n"),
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
    for Link { from, to, figures, .. } in links {
        let mut row = vec![from.to_string(), to.to_string()];
        match figures {
            Some(figures) => row.extend([
                "ok".to_owned(),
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
}
