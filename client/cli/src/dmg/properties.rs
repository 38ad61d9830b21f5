//! `dmg system get-prop` and `set-prop`.

use daos::{Client, History, SystemProperty};
use daos_program::output::{Answer, Failure, table};
use daos_types::{parse_size, show_size};

/// Parses `NAME:VALUE`, as people type it.
pub fn parse(text: &str) -> Result<SystemProperty, String> {
    let (name, value) = text.split_once([':', '=']).ok_or("write NAME:VALUE, such as repair_delay:30m")?;
    let value = value.trim().to_ascii_lowercase();
    let (property, range): (fn(_) -> _, _) = match &*name.trim().replace('-', "_").to_ascii_lowercase() {
        "repair_delay" => (SystemProperty::RepairDelaySeconds, "10s to 30d, such as 30m or 2h"),
        "engine_timeout" => (SystemProperty::EngineTimeoutSeconds, "2s to 30s"),
        "resync_rate" => {
            let rate = (value != "default").then(|| parse_size(value.trim_end_matches("/s")));
            return rate.transpose().map(SystemProperty::ResyncRate);
        }
        _ => {
            return Err(format!(
                "a system has no property {name:?}; there are repair_delay, engine_timeout and resync_rate"
            ));
        }
    };
    match daos_program::durations::seconds(&value) {
        _ if value == "default" => Ok(property(None)),
        Some(seconds @ 1..) => Ok(property(Some(seconds))),
        _ => Err(format!("write a time with its unit, from {range}, or default")),
    }
}

/// Makes a change, if there is one, and shows all properties.
pub async fn run(client: &Client, change: Option<SystemProperty>) -> Result<Answer, Failure> {
    let properties = match change {
        Some(change) => client.system_set_property(change).await?,
        None => client.system_properties().await?,
    };
    let delay = properties
        .repair_delay_seconds
        .map_or_else(|| "default (10m)".to_owned(), |seconds| History::Seconds(seconds).to_string());
    let timeout = properties
        .engine_timeout_seconds
        .map_or_else(|| "default (2s)".to_owned(), |seconds| format!("{seconds}s"));
    let rate = properties.resync_rate.map_or_else(
        || "default (gives way to applications)".to_owned(),
        |rate| format!("{}/s", show_size(rate)),
    );
    let level = match properties.engines_upgraded {
        0 => properties.feature_level.to_string(),
        count => format!("{} (rises when all engines are upgraded; {count} are)", properties.feature_level),
    };
    let rows = [
        ["Name", "Value"],
        ["repair_delay", &delay],
        ["engine_timeout", &timeout],
        ["resync_rate", &rate],
        ["feature_level", &level],
    ];
    let rows = rows.map(|row| row.map(str::to_owned).to_vec());
    let mut answer = Answer::new(properties, table(&rows));
    answer.response["engine_timeout_seconds"] = properties.engine_timeout_seconds.into();
    answer.response["resync_rate"] = properties.resync_rate.into();
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_read_as_people_type_it() {
        for text in ["resync_rate:200MiB", "Resync-Rate = 200 MiB/s", "resync_rate:200m"] {
            assert_eq!(parse(text), Ok(SystemProperty::ResyncRate(Some(200 << 20))), "{text}");
        }
        assert_eq!(parse("resync_rate:Default"), Ok(SystemProperty::ResyncRate(None)));
        assert!(
            ["", "fast", "-1M", "50%"].iter().all(|value| parse(&format!("resync_rate:{value}")).is_err())
        );
    }

    #[test]
    fn a_delay_is_read_as_people_type_it() {
        for text in ["repair_delay:2h", "Repair-Delay=120M", " repair_delay : 7200s "] {
            assert_eq!(parse(text), Ok(SystemProperty::RepairDelaySeconds(Some(7200))), "{text}");
        }
        assert_eq!(parse("repair_delay:Default"), Ok(SystemProperty::RepairDelaySeconds(None)));
        for value in ["", "30", "0s", "none", "all", "-1h", "0.5s", "99999999999999999999d"] {
            assert!(
                parse(&format!("repair_delay:{value}")).is_err_and(|text| text.contains("30m")),
                "{value}"
            );
        }
        assert!(parse("delay:1h").is_err_and(|text| text.contains("repair_delay")));
    }
}
