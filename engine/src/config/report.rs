//! Collects the problems and notices of a server file, so that one run shows all of them.

use std::fmt;

/// A file that is no server file at all must not fill the screen.
const PROBLEMS_SHOWN_MAX: usize = 50;

/// Why a configuration cannot be used. Nothing was started or changed.
#[derive(Debug, thiserror::Error)]
pub struct ConfigError {
    /// One line for each problem: the file, key or flag, what is wrong, and what to do.
    pub problems: Vec<String>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problems.join("\n"))
    }
}

pub(crate) fn wrong(
    place: impl fmt::Display,
    what: impl fmt::Display,
    remedy: impl fmt::Display,
) -> ConfigError {
    ConfigError { problems: vec![format!("{place}: {what}; {remedy}")] }
}

/// What was found so far. A place is a path of keys, such as `engines[0].targets`.
#[derive(Default)]
pub(crate) struct Report {
    problems: Vec<String>,
    notices: Vec<String>,
    /// The engine that is asked for; `None` for all.
    wanted: Option<usize>,
}

impl Report {
    pub fn for_engine(wanted: Option<usize>) -> Self {
        Self { wanted, ..Self::default() }
    }

    pub fn problem(&mut self, place: impl fmt::Display, what: impl fmt::Display, remedy: impl fmt::Display) {
        self.problems.extend(wrong(place, what, remedy).problems);
    }

    /// Hardware that one engine lacks. It does not keep the other engines from starting.
    pub fn missing_hardware(&mut self, error: ConfigError) {
        if error.problems.iter().any(|line| self.concerns_wanted(line)) {
            self.problems.extend(error.problems);
        }
    }

    /// The value of `result`. Its error is recorded.
    pub fn take<T>(&mut self, result: Result<T, ConfigError>) -> Option<T> {
        result.map_err(|error| self.problems.extend(error.problems)).ok()
    }

    /// A key that is accepted, and does not do what it does in DAOS.
    pub fn notice(&mut self, place: impl fmt::Display, text: impl fmt::Display) {
        let line = format!("{place}: {text}");
        if self.concerns_wanted(&line) {
            self.notices.push(line);
        }
    }

    fn concerns_wanted(&self, line: &str) -> bool {
        !line.starts_with("engines[")
            || self.wanted.is_none_or(|number| line.starts_with(&format!("engines[{number}]")))
    }

    /// The notices, if `source` has no problem.
    pub fn finish(self, source: &str) -> Result<Vec<String>, ConfigError> {
        let Self { mut problems, notices, .. } = self;
        if problems.is_empty() {
            return Ok(notices);
        }
        if problems.len() > PROBLEMS_SHOWN_MAX {
            let more = problems.split_off(PROBLEMS_SHOWN_MAX).len();
            problems.push(format!("and {more} more problems"));
        }
        Err(ConfigError { problems: problems.iter().map(|line| format!("{source}: {line}")).collect() })
    }
}
