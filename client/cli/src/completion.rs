//! Completion scripts for shells.

use daos_program::output::Answer;

/// What completes the program's commands in a shell. Not written to standard output directly, where a failure would be a panic.
pub fn completion(shell: clap_complete::Shell, command: &mut clap::Command, program: &str) -> Answer {
    let mut script = Vec::new();
    clap_complete::generate(shell, command, program, &mut script);
    Answer::new(serde_json::Value::Null, String::from_utf8_lossy(&script))
}
