//! The programs as a user meets them: `daos_engine`, `daos` and `dmg` as processes, over real shared memory, TCP and disks.
//!
//! This binary is also `daos` and `dmg`: run with `PROGRAM` set in its environment it is that program, made of what was
//! built with the test. So whichever way the tests are started, no old binary is tested.
//!
//! Nothing here depends on how fast anything is; what waits for another process waits a long time before it gives up.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes: they look again until something is there"
)]

mod engine;
mod files;
mod first_steps;
mod input;
mod json;
mod log;
mod many;
mod mapping;
mod objects;
mod raw;
mod restart;
mod scrub;
mod server_file;
mod shutdown;
mod telemetry;

use std::{panic, process::ExitCode};

const TESTS: &[(&str, fn())] = &[
    ("files::they_are_worked_with_as_people_type_it", files::commands),
    ("files::a_copy_between_containers_is_whole", files::between_containers),
    ("files::a_copy_that_is_cut_short_leaves_what_was_there", files::copies_cut_short),
    ("input::storage_that_cannot_be_used_is_refused_and_left_alone", input::storage),
    ("input::wrong_requests_get_one_line_and_lose_nothing", input::requests),
    ("input::garbage_and_foreign_protocols_are_survived", input::garbage),
    ("input::silent_connections_leave_descriptors_for_others", input::silence),
    ("input::more_targets_than_descriptors_are_refused", input::descriptors),
    ("input::lost_output_is_noticed", input::outputs),
    ("json::every_command_answers_in_json", json::every_command),
    ("json::completion_completes", json::completion),
    ("log::a_closed_pipe_does_not_end_the_engine", log::closed),
    ("log::a_pipe_that_nobody_reads_does_not_hold_it_up", log::unread),
    ("log::a_full_disk_does_not_end_it", log::full_disk),
    ("many::copies_into_one_container_do_not_notice_each_other", many::copies),
    ("many::a_file_that_is_overwritten_fills_nothing", many::overwriting),
    ("many::epochs_of_a_timed_container_are_times", many::keys),
    ("many::who_has_a_file_open_writes_on_in_it", many::open_files),
    ("mapping::pages_come_when_touched_and_changed_ones_go_back", mapping::updates),
    ("mapping::a_page_that_cannot_be_read_is_a_bus_error", mapping::lost_snapshot),
    ("objects::they_grow_where_they_were_told_to_and_are_listed", objects::classes),
    ("restart::a_client_outlives_its_engine", restart::client),
    ("restart::a_copy_outlives_the_engine", restart::copy),
    ("restart::an_engine_waits_for_the_end_of_one_that_was_killed", restart::at_once),
    ("scrub::damage_is_found_while_others_are_served", scrub::damage),
    ("server_file::tiers_become_drives", server_file::tiers),
    ("server_file::scalars_are_read_as_their_keys_need", server_file::scalars),
    ("server_file::engines_of_one_file_share_a_system", server_file::several_engines),
    (
        "server_file::sockets_leave_other_engines_their_ports",
        server_file::sockets_leave_other_engines_their_ports,
    ),
    ("shutdown::signals_end_it_cleanly_under_load", shutdown::signals),
    ("first_steps::a_machine_gets_its_server_file_and_an_engine", first_steps::server_file),
    ("first_steps::a_new_server_file_fits_what_is_stored", first_steps::again),
    ("first_steps::a_report_of_a_fault_holds_no_secret", first_steps::report),
    ("telemetry::counts_are_exact", telemetry::counts),
    ("telemetry::the_page_shows_the_system", telemetry::page),
];

fn main() -> ExitCode {
    match std::env::var(engine::PROGRAM).as_deref() {
        Ok("daos") => return daos_cli::daos::main(),
        Ok("dmg") => return daos_cli::dmg::main(),
        Ok("mapper") => return mapping::mapper(),
        _ => {}
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let filters: Vec<&String> = arguments.iter().filter(|argument| !argument.starts_with('-')).collect();
    let wanted =
        |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str()));
    if arguments.iter().any(|argument| argument == "--list") {
        TESTS.iter().filter(|(name, _)| wanted(name)).for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let mut failed = Vec::new();
    for (name, test) in TESTS.iter().filter(|(name, _)| wanted(name)) {
        let outcome = panic::catch_unwind(test);
        println!("test {name} ... {}", if outcome.is_ok() { "ok" } else { "FAILED" });
        if outcome.is_err() {
            failed.push(name);
        }
    }
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("failed: {failed:?}");
    ExitCode::FAILURE
}
