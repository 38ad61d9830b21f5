//! Lengths of time, as people type them: `30d`, `30D`, `2 weeks`, `1h30m` or `1.5h`.

use std::ops::RangeInclusive;

use daos::History;

const DAY: u64 = 86_400;
/// The names of each unit, and its seconds.
const UNITS: [(&str, u64); 7] = [
    ("s sec secs second seconds", 1),
    ("m min mins minute minutes", 60),
    ("h hr hrs hour hours", 3600),
    ("d day days", DAY),
    ("w wk wks week weeks", 7 * DAY),
    ("mo mos month months", 30 * DAY),
    ("y yr yrs year years", 365 * DAY),
];

/// The text in small letters. `None` for a capital `M` that follows no hours: it is months for some, and minutes for others.
pub fn lowercase(text: &str) -> Option<String> {
    let units = text.split(|letter: char| !letter.is_ascii_alphabetic());
    let mut before_hours = units.take_while(|unit| !unit.starts_with(['h', 'H']));
    (!before_hours.any(|unit| unit == "M")).then(|| text.to_ascii_lowercase())
}

/// The whole seconds that numbers with units add up to. A month has 30 days, and a year 365.
pub fn seconds(text: &str) -> Option<u64> {
    let text = lowercase(text)?;
    let (mut rest, mut sum) = (text.trim(), 0u64);
    loop {
        let (number, after) = split_while(rest, |letter| letter.is_ascii_digit() || letter == '.');
        let (unit, after) = split_while(after, |letter| letter.is_ascii_alphabetic());
        let (_, length) = UNITS.iter().find(|(names, _)| names.split(' ').any(|name| name == unit))?;
        sum = sum.checked_add(product(number, *length)?)?;
        rest = after;
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    let (first, rest) = text.split_at(text.find(|letter| !belongs(letter)).unwrap_or(text.len()));
    (first, rest.trim_start())
}

/// A decimal number times `length`, if that is whole.
fn product(number: &str, length: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10u64.checked_pow(fraction.len().try_into().ok()?)?;
    let scaled = format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(length)?;
    scaled.is_multiple_of(scale).then_some(scaled / scale)
}

/// The parser of a flag that counts seconds. It takes a unit, too.
pub fn seconds_within(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| match text.parse().ok().or_else(|| seconds(text)) {
        Some(seconds) if range.contains(&seconds) => Ok(seconds),
        Some(_) => Err(format!("write {} to {} seconds", range.start(), range.end())),
        None => Err("write whole seconds, or a time such as 30s or 5m".to_owned()),
    }
}

/// `none`, `all`, or a length of time.
pub fn history(text: &str) -> Result<History, String> {
    match (&*text.trim().to_ascii_lowercase(), seconds(text)) {
        ("none", _) | (_, Some(0)) => Ok(History::None),
        ("all", _) => Ok(History::All),
        (_, Some(seconds)) => Ok(History::Seconds(seconds)),
        _ => text.parse::<History>().map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_read_as_people_type_them() {
        for (texts, length) in [
            (&["30d", "30D", " 30 Days ", "1mo", "4w2d"][..], 30 * DAY),
            (&["90m", "90MIN", "1h30m", "1H 30M", "1.5h", "5400 seconds"], 5400),
        ] {
            texts.iter().for_each(|text| assert_eq!(seconds(text), Some(length), "{text}"));
        }
        let too_long = ["99999999999999999999d", "213503982334602d", "213503982334601d 1d"];
        for text in
            ["", "h", "1", "6M", "1Y6M", "-1h", "1h30", "0.5s", "1.2.3h", ".h", "1é"].iter().chain(&too_long)
        {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    #[test]
    fn a_flag_of_seconds_needs_no_unit() {
        let parse = seconds_within(1..=3600);
        assert_eq!((parse("15"), parse("5m")), (Ok(15), Ok(300)));
        assert!(["0", "2h", "soon"].iter().all(|text| parse(text).is_err()));
    }
}
