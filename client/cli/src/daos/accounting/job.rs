//! `daos filesystem account`. Each round connects anew. So it finds engines at new addresses, and between rounds no handle keeps the
//! container from a rollback.

use daos::{OpenOptions, fs::accounting::RoundKind};
use daos_program::{
    output::{Answer, Failure},
    system::SystemArguments,
};
use daos_xstream::rpc::Status;
use serde_json::json;

use super::{arguments::Job, is_remote, with_files};
use crate::daos::{
    files::{Remote, failure, progress_bar},
    options::place_of,
    rounds::Rounds,
};

/// Failures that no later round mends.
const LASTING: [Status; 5] =
    [Status::INVALID, Status::NOT_FOUND, Status::NOT_PERMITTED, Status::ACCESS_DENIED, Status::BAD_PROTOCOL];

fn container_of(text: &str) -> Result<Remote, Failure> {
    let place = match is_remote(text) || text.starts_with(['/', '.']) {
        true => place_of(text),
        false => format!("daos://{text}").parse(),
    };
    let wrong =
        || Failure::new(22, format!("{text:?} names no container: write POOL/CONT, or a path on a mount"));
    place.map_err(|_| wrong())
}

pub fn run(system: &SystemArguments, arguments: &Job) -> Result<Answer, Failure> {
    let place = container_of(&arguments.place)?;
    if arguments.stop {
        with_files(system, (&place, OpenOptions::WRITE), async |_, files| {
            files.stop_accounting().await.map_err(failure)
        })?;
        return Ok(Answer::new(json!({}), "the sums and the snapshot of accounting are removed"));
    }
    let mut recounts = arguments.recount;
    let mut count = || round(system, &place, &mut recounts, arguments.quiet);
    let Some(every) = arguments.every else { return count().map(|(answer, _)| answer) };
    Rounds { name: "accounting", every, lasting: &LASTING, json_wanted: system.json }.run(|| {
        count().map(|(answer, kind)| (!arguments.quiet && kind != RoundKind::Unchanged).then_some(answer))
    })
}

fn round(
    system: &SystemArguments,
    place: &Remote,
    recounts: &mut bool,
    is_quiet: bool,
) -> Result<(Answer, RoundKind), Failure> {
    let bar = progress_bar(is_quiet || system.json);
    let round = with_files(system, (place, OpenOptions::WRITE), async |_, files| {
        if *recounts {
            files.distrust_sums().await.map_err(failure)?;
            *recounts = false;
        }
        files.account(&mut |records| bar.set_message(format!("{records} records"))).await.map_err(failure)
    });
    bar.finish_and_clear();
    let (round, seconds) = (round?, bar.elapsed().as_secs_f64());
    let (kind, text) = match round.kind {
        RoundKind::Unchanged => ("unchanged", "the sums are up to date".to_owned()),
        RoundKind::Changes => {
            ("changes", format!("counted the changes: {} records in {seconds:.1} s", round.records))
        }
        _ => ("everything", format!("counted everything: {} records in {seconds:.1} s", round.records)),
    };
    let response =
        json!({ "counted": kind, "records": round.records, "epoch": round.epoch, "seconds": seconds });
    Ok((Answer::new(response, text), round.kind))
}
