//! Commands that repeat their work with `--every`, and outlast failures.

use std::{
    thread,
    time::{Duration, Instant},
};

use daos_program::output::{Answer, Failure, print, print_json_line, warn};
use daos_xstream::rpc::Status;

/// The pause after a failure doubles from the first to the second, and is never longer than `--every`.
const RETRY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// How a command repeats its work.
pub struct Rounds<'a> {
    /// What goes on after a failure, as the warning calls it.
    pub name: &'a str,
    pub every: Duration,
    /// Failures that no later round mends.
    pub lasting: &'a [Status],
    pub json_wanted: bool,
}

impl Rounds<'_> {
    /// Calls `round` until a lasting failure, and prints each answer that it gives.
    #[expect(
        clippy::disallowed_methods,
        reason = "between two rounds there is no client, and so no clock of its world"
    )]
    pub fn run(&self, mut round: impl FnMut() -> Result<Option<Answer>, Failure>) -> Result<Answer, Failure> {
        let mut retry = RETRY[0];
        loop {
            let begun = Instant::now();
            let wait = match round() {
                Ok(answer) => {
                    match answer {
                        None => {}
                        Some(answer) if self.json_wanted => print_json_line(&answer.response)?,
                        Some(answer) => print(format!("{}\n", answer.text).as_bytes())?,
                    }
                    retry = RETRY[0];
                    self.every.saturating_sub(begun.elapsed())
                }
                Err(failure) if self.lasting.contains(&Status(failure.status)) => return Err(failure),
                Err(failure) => {
                    let wait = retry.min(self.every);
                    warn(&format!(
                        "daos: {}; {} goes on in {} s",
                        failure.message,
                        self.name,
                        wait.as_secs()
                    ));
                    retry = (2 * retry).min(RETRY[1]);
                    wait
                }
            };
            thread::sleep(wait);
        }
    }
}
