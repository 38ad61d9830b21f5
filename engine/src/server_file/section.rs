//! Reads one mapping of a server file key by key. A derived `Deserialize` would stop at the first wrong key.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::foreign::Foreign;
use crate::config::Report;

pub const SEE_MANUAL: &str = "operations.md has the keys (in docs/, or /usr/share/doc/daos-server/)";

/// The keys of a mapping that were not read yet.
pub struct Section<'a> {
    place: String,
    unread: Map<String, Value>,
    known: Vec<&'static str>,
    pub report: &'a mut Report,
}

impl<'a> Section<'a> {
    /// `place` is empty for the top level.
    pub fn new(place: String, value: Value, report: &'a mut Report) -> Option<Self> {
        let Value::Object(unread) = value else {
            // The value is not quoted: the file may be a secret that was named by mistake.
            let place = if place.is_empty() { "top level" } else { &place };
            report.problem(place, "expected lines of the form `key: value`", SEE_MANUAL);
            return None;
        };
        Some(Self { place, unread, known: Vec::new(), report })
    }

    pub fn place_of(&self, key: &str) -> String {
        if self.place.is_empty() { key.to_owned() } else { format!("{}.{key}", self.place) }
    }

    pub fn problem(&mut self, key: &str, what: &str, remedy: &str) {
        self.report.problem(self.place_of(key), what, remedy);
    }

    pub fn has(&self, key: &str) -> bool {
        self.unread.get(key).is_some_and(|value| !value.is_null())
    }

    /// `None` if the key is absent, or if its value was reported as wrong.
    pub fn optional<T: DeserializeOwned>(&mut self, key: &'static str) -> Option<T> {
        self.known.push(key);
        let value = self.unread.remove(key).filter(|value| !value.is_null())?;
        let remedy = match key {
            "scm_size" | "bdev_size" => "scm_size and bdev_size are whole numbers of GiB, without a unit",
            _ => SEE_MANUAL,
        };
        T::deserialize(&value)
            .or_else(|error| T::deserialize(retyped(&value)).map_err(|_| error))
            .map_err(|error| self.problem(key, &error.to_string(), remedy))
            .ok()
    }

    /// `None` if a problem was reported.
    pub fn required<T: DeserializeOwned>(&mut self, key: &'static str) -> Option<T> {
        if !self.has(key) {
            self.problem(key, "this key is missing", &format!("add it: {SEE_MANUAL}"));
        }
        self.optional(key)
    }

    /// Reads each mapping of a required list. An entry is `None` if its problems leave nothing to check.
    pub fn list<T>(
        &mut self,
        key: &'static str,
        read: fn(Section<'_>) -> Option<T>,
    ) -> Option<Vec<Option<T>>> {
        let (values, place) = (self.required::<Vec<Value>>(key)?, self.place_of(key));
        let entry = |(number, value)| read(Section::new(format!("{place}[{number}]"), value, self.report)?);
        Some(values.into_iter().enumerate().map(entry).collect())
    }

    /// Reports the keys that were not read: as `foreign` says, or as unknown.
    pub fn finish(mut self, foreign: &[(&[&str], Foreign)]) {
        for (key, _) in std::mem::take(&mut self.unread) {
            match foreign.iter().find(|(keys, _)| keys.contains(&&*key)) {
                Some((_, Foreign::NoEffect(why))) => {
                    self.report.notice(self.place_of(&key), format!("no effect: {why}"))
                }
                Some((_, Foreign::Refused(what, remedy))) => self.problem(&key, what, remedy),
                None => {
                    let what = format!("unknown key, expected one of {}", self.known.join(", "));
                    self.problem(&key, &what, "correct it or remove it");
                }
            }
        }
    }
}

/// The other reading of a scalar. In YAML the key decides whether `"2"` is a number, `yes` a boolean, or `7` a text.
fn retyped(value: &Value) -> Value {
    match value {
        Value::String(text) => serde_saphyr::from_str::<u64>(text)
            .map(Value::from)
            .or_else(|_| serde_saphyr::from_str::<bool>(text).map(Value::from))
            .unwrap_or_default(),
        Value::Number(_) | Value::Bool(_) => value.to_string().into(),
        Value::Array(items) => {
            items.iter().map(|item| if item.is_string() { retyped(item) } else { item.clone() }).collect()
        }
        _ => Value::Null,
    }
}
