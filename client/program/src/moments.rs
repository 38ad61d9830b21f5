//! Moments in the life of a container, as people name them: a snapshot, an epoch, or a time.

use daos::{Container, DaosError, Epoch, EpochState, History, history::CutCause};
use daos_xstream::rpc::Status;
use jiff::{Span, Timestamp, ZonedDateTime, civil::DateTime};

use crate::{durations, output::Failure};

/// A time, in seconds since 1970, as people read it.
pub fn utc(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.map_or_else(|| "long after our time".to_owned(), |time| time.to_string())
}

/// An older epoch is over on the clocks of all engines.
const SETTLED_AFTER_MS: u64 = 1000;

/// The time that a text names, in milliseconds since 1970: one of the calendar (of this place, unless it says another), or how long
/// ago.
fn time_of(text: &str, now: &ZonedDateTime) -> Option<u64> {
    let text = text.trim();
    let ago = || now.checked_sub(age_of(text)?.abs()).ok();
    let named = text.parse::<Timestamp>().ok();
    let here = || text.parse::<DateTime>().ok()?.to_zoned_datetime(now.time_zone().clone()).ok();
    let time = named.or_else(|| here().or_else(ago).map(|time| time.timestamp()))?;
    u64::try_from(time.as_millisecond()).ok()
}

/// How long ago a text says. Days and months are those of the calendar, unless it has a fraction of one.
fn age_of(text: &str) -> Option<Span> {
    let span = |text: &str| text.strip_suffix("ago").unwrap_or(text).trim().parse::<Span>().ok();
    span(text).or_else(|| match &*durations::lowercase(text)? {
        "now" => span("0s"),
        "yesterday" => span("1 day"),
        text => {
            span(text).or_else(|| span(&format!("{}s", durations::seconds(text.trim_end_matches("ago"))?)))
        }
    })
}

/// The same as of now.
pub fn time_named(text: &str) -> Option<u64> {
    time_of(text, &ZonedDateTime::now())
}

/// The epoch that a change of a timed container gets now.
fn present(epochs: &EpochState) -> Epoch {
    Epoch(epochs.container_hce.0 + 1)
}

/// The epoch of a container at a time, if that is still kept. Nothing changes in it any more.
pub async fn epoch_at(container: &Container, text: &str) -> Result<Epoch, Failure> {
    let epoch = epoch_named(container, text).await?;
    let epochs = container.epochs().await?;
    // This machine's clock may be ahead of the engines'.
    let (oldest, present) = (epochs.lre, present(&epochs));
    let epoch = epoch.min(present);
    // Changes can still get the epoch of the present tick. A copy shows a snapshot.
    if epoch.0 + SETTLED_AFTER_MS > present.0
        && container.handle().copy_state().await.map_err(daos::DaosError::from)?.is_none()
    {
        container.settle(Some(epoch)).await?;
    }
    if epoch >= oldest || container.snapshots().await?.contains(&epoch) {
        return Ok(epoch);
    }
    let message = format!(
        "what was there before {} is not kept any more, or the container is younger; {}",
        utc(container.timeline().await?.time_ms(oldest).div_ceil(1000)),
        cause_of_reach(container, oldest).await?
    );
    Err(Failure::new(Status::EPOCH_GONE.0, message))
}

/// An epoch, with its time if it is one and the system tells it.
pub async fn shown(container: &Container, epoch: Epoch) -> String {
    match container.timeline().await {
        Ok(timeline) if container.handle().is_timed() => {
            format!("epoch {epoch} ({})", utc(timeline.time_ms(epoch) / 1000))
        }
        _ => format!("epoch {epoch}"),
    }
}

/// Which moments a container still has, and why no more.
pub async fn reach(container: &Container) -> Result<String, Failure> {
    let handle = container.handle();
    let space = handle.query_with_space().await.map_err(DaosError::from)?.space.unwrap_or_default();
    let oldest = space.oldest.max(container.epochs().await?.container_lre);
    let mut text = format!("history reaches back to {}", shown(container, oldest).await);
    let whole_from = handle.reach().await.map_err(DaosError::from)?.whole_from;
    if whole_from > oldest {
        text += &format!(", with files of over 1 MiB to {}", shown(container, whole_from).await);
    }
    if let Some(first) = container.snapshots().await?.first().filter(|first| **first < oldest) {
        text += &format!(", and snapshots to {}", shown(container, *first).await);
    }
    Ok(format!("{text}; {}", cause_of_reach(container, oldest.max(whole_from)).await?))
}

/// Why the whole moments of a container begin at `oldest`, and what to do.
async fn cause_of_reach(container: &Container, oldest: Epoch) -> Result<String, DaosError> {
    /// The engines drop what has expired a little later.
    const SLACK_MS: u64 = 2000;
    let (reply, cause) = (container.handle().query().await?, container.handle().reach().await?.cause);
    let (history, reach_ms) = (reply.properties.history, present(&reply.epochs).0.saturating_sub(oldest.0));
    let is_short = container.handle().is_timed()
        && history.kept().is_none_or(|kept| u128::from(reach_ms + SLACK_MS) < kept.as_millis());
    Ok(match cause {
        Some(CutCause::Quota) => {
            "it was cut early, because a quota was reached: remove something, or raise the quota".to_owned()
        }
        Some(_) => {
            "it was cut early, because the pool was nearly full: remove something, or ask for a larger pool"
                .to_owned()
        }
        None if is_short => format!(
            "history:{history} was set later, or the pool or a quota was short of space: dmg system events lists such cuts"
        ),
        None => {
            let longer = [7, 30, 365]
                .into_iter()
                .find(|days| history.kept().is_some_and(|kept| kept.as_secs() < days * 86_400));
            let longer = longer.map_or(History::All.to_string(), |days| format!("{days}d"));
            format!(
                "the container has history:{history}. To keep more from now on: daos container set-prop POOL CONT --properties history:{longer}"
            )
        }
    })
}

/// The epoch of the snapshot that has this name or epoch, and what `.snapshots` calls it.
pub async fn snapshot_named(container: &Container, text: &str) -> Result<(Epoch, String), Failure> {
    let snapshots = container.snapshot_list().await?;
    let named =
        snapshots.iter().find(|snapshot| snapshot.name.as_ref().is_some_and(|name| name.as_str() == text));
    let found = named.or_else(|| snapshots.iter().find(|snapshot| text.parse() == Ok(snapshot.epoch.0)));
    let message = || format!("there is no snapshot {text:?}; daos container list-snaps shows all");
    let found = found.ok_or_else(|| Failure::new(Status::NOT_FOUND.0, message()))?;
    Ok((found.epoch, found.name.as_ref().map_or_else(|| found.epoch.to_string(), ToString::to_string)))
}

/// A time as people write it here, in a form that means the same to another process. Anything else stays as it is.
pub fn with_zone(text: &str) -> String {
    let now = ZonedDateTime::now();
    let time = time_of(text, &now).filter(|time| *time as i64 != now.timestamp().as_millisecond());
    time.and_then(|time| Timestamp::from_millisecond(time as i64).ok())
        .map_or_else(|| text.to_owned(), |time| time.to_string())
}

/// The time of a text that has date, time and zone, in milliseconds since 1970.
pub fn fixed_time(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok()
}

/// The epoch of a container at a time, kept or not.
pub async fn epoch_named(container: &Container, text: &str) -> Result<Epoch, Failure> {
    if !container.handle().is_timed() {
        let message = "epochs of a transactional container are no times: name an epoch or a snapshot";
        return Err(Failure::new(22, message));
    }
    let now = ZonedDateTime::now();
    match time_of(text, &now) {
        // This machine's clock may be behind the engines', and would miss the last changes.
        Some(time) if time as i64 == now.timestamp().as_millisecond() => {
            Ok(present(&container.epochs().await?))
        }
        Some(time) if time as i64 <= now.timestamp().as_millisecond() => {
            Ok(container.timeline().await?.epoch_at(time))
        }
        Some(_) => Err(Failure::new(22, format!("{text:?} is yet to come"))),
        None => {
            let message = format!("{text:?} is no time: write '10 minutes ago' or '2026-12-24 18:00'");
            Err(Failure::new(22, message))
        }
    }
}

/// The epoch that a text names: that of a snapshot, the epoch itself, or a time.
pub async fn epoch_of(container: &Container, text: &str) -> Result<Epoch, Failure> {
    let snapshots = container.snapshot_list().await?;
    let named = |name: &daos::Label| name.as_str() == text;
    if let Some(snapshot) = snapshots.iter().find(|snapshot| snapshot.name.as_ref().is_some_and(named)) {
        return Ok(snapshot.epoch);
    }
    match text.parse() {
        Ok(epoch) => Ok(Epoch(epoch)),
        Err(_) => epoch_at(container, text).await.map_err(|failure| {
            if failure.status == Status::EPOCH_GONE.0 {
                return failure;
            }
            let message = format!("there is no snapshot {text:?}, and {}", failure.message);
            Failure::new(failure.status, message)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let now: ZonedDateTime = "2026-12-19T12:00:00+01:00[+01:00]".parse().expect("a time");
        let at = |text: &str| time_of(text, &now).map(|time| utc(time / 1000));
        for (text, time) in [
            ("10 minutes ago", "2026-12-19T10:50:00Z"),
            ("1h30m ago", "2026-12-19T09:30:00Z"),
            ("now", "2026-12-19T11:00:00Z"),
            ("yesterday", "2026-12-18T11:00:00Z"),
            ("2 days", "2026-12-17T11:00:00Z"),
            ("30D", "2026-11-19T11:00:00Z"),
            ("2 Weeks Ago", "2026-12-05T11:00:00Z"),
            ("1.5d", "2026-12-17T23:00:00Z"),
            ("2026-12-18 18:00", "2026-12-18T17:00:00Z"),
            ("2026-12-18T18:00:00Z", "2026-12-18T18:00:00Z"),
            ("2026-12-18", "2026-12-17T23:00:00Z"),
        ] {
            assert_eq!(at(text).as_deref(), Some(time), "{text}");
        }
        for text in ["", "soon", "ago", "10 ago", "6M", "2026-13-01"] {
            assert_eq!(at(text), None, "{text}");
        }
    }
}
