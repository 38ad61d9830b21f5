//! The suite that every fabric has to pass, over two endpoints: on two threads, and in two processes. This program is also the
//! other process.
//!
//! With `OFI_CONFORMANCE_AT=verbs://ADDRESS:0` it runs only there, in two processes. The lab's tests do that.

#![allow(clippy::disallowed_methods, reason = "a world of its own, in real time")]

mod common;

use std::{
    io::{BufRead, BufReader},
    process::{Command, ExitCode, Stdio},
    sync::mpsc,
};

use common::RealClock;
use daos_xstream::{Address, conformance};
use daos_xstream_ofi::{DEFAULT_PROVIDER, OfiConfig, OfiFabric, providers_at};

const ENGINE: &str = "OFI_CONFORMANCE_ENGINE";

/// Serves the suite until the caller says stop; tells the address first.
fn serve(fabric: OfiFabric, tell: impl FnOnce(Address)) {
    let tell = |mut addresses: Vec<Address>| tell(addresses.remove(0));
    conformance::serve(fabric, RealClock::start().reader(), tell);
}

fn call(address: &Address) {
    conformance::call(common::client_of(address), RealClock::start().reader(), address).unwrap();
}

fn main() -> ExitCode {
    let at: Option<Address> = std::env::var("OFI_CONFORMANCE_AT").ok().map(|at| at.parse().unwrap());
    if let Ok(provider) = std::env::var(ENGINE) {
        let config = at.map_or_else(
            || common::listening(&provider),
            |at| OfiConfig::server(at).with_provider(&provider),
        );
        serve(common::open(config), |address| println!("\naddress {address}"));
        return ExitCode::SUCCESS;
    }
    if let Some(at) = at {
        in_two_processes(at.fabric());
        return ExitCode::SUCCESS;
    }
    conformance::run_tests(&[
        ("in_one_process", || in_one_process(|_| ())),
        ("in_two_processes", || in_two_processes(DEFAULT_PROVIDER)),
        ("without_write_order", || in_one_process(OfiFabric::distrust_write_order)),
        ("over_other_providers", over_other_providers),
    ])
}

fn over_other_providers() {
    let found = providers_at("127.0.0.1");
    assert!(found.len() > 2 && found.iter().any(|name| name == DEFAULT_PROVIDER), "{found:?}");
    // `ofi_rxd` repeats a transfer with a refused key, and delivers nothing after it. tests/test_providers.py runs it.
    for provider in found.iter().filter(|name| *name != DEFAULT_PROVIDER && !name.ends_with("ofi_rxd")) {
        println!("{provider}");
        in_two_processes(provider);
    }
}

fn in_one_process(prepare: fn(&OfiFabric)) {
    let (tell, told) = mpsc::channel();
    let engine = std::thread::spawn(move || {
        let fabric = common::open(common::listening(DEFAULT_PROVIDER));
        prepare(&fabric);
        serve(fabric, |address| tell.send(address).unwrap())
    });
    call(&told.recv().unwrap());
    engine.join().unwrap();
}

fn in_two_processes(provider: &str) {
    let mut engine = Command::new(std::env::current_exe().unwrap())
        .env(ENGINE, provider)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Read to the end, so that the engine can write to the end.
    let mut lines = BufReader::new(engine.stdout.take().unwrap()).lines();
    let address =
        lines.by_ref().map_while(Result::ok).find_map(|line| line.strip_prefix("address ")?.parse().ok());
    let address = address.expect("the engine tells its address");
    if std::panic::catch_unwind(|| call(&address)).is_err() {
        // It would poll for ever.
        engine.kill().unwrap();
    }
    lines.for_each(drop);
    assert!(engine.wait().unwrap().success());
}
