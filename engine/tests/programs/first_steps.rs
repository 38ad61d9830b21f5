//! What an administrator does first, and what he does when something does not work.

use std::{fs, process::Command};

use rustix::process::Signal;

use crate::engine::{Engine, engine_command, output};

/// Writes the server file of an engine that has ended, with these arguments besides.
fn init(engine: &Engine, more: &[&str]) {
    let (file, storage) = (engine.server_file().display().to_string(), engine.dir().display().to_string());
    let usual = ["system", "init", "--yes", "--output", &file, "--storage", &storage, "--targets", "2"];
    engine.dmg(&[&usual[..], &["--memory", "1GiB", "--size", "4GiB"], more].concat()).ok();
    // The usual port may be somebody else's here.
    let text =
        fs::read_to_string(&file).expect("written").replace("telemetry_port: 9191", "telemetry_port: 0");
    fs::write(&file, text).expect("written");
}

/// What was formatted keeps its sizes, however they were rounded.
pub fn again() {
    fn written(engine: &Engine, more: &[&str]) -> String {
        let (file, storage) =
            (engine.server_file().display().to_string(), engine.dir().display().to_string());
        let usual = ["system", "init", "--yes", "--force", "--output", &file, "--storage", &storage];
        engine.dmg(&[&usual[..], &["--port", "17416"], more].concat()).ok();
        let text = fs::read_to_string(&file).expect("written").replace("port: 9191", "port: 0");
        fs::write(&file, &text).expect("written");
        text
    }
    let mut engine = Engine::start();
    assert!(engine.signal(Signal::TERM).success());
    fs::remove_dir_all(engine.dir()).expect("removed");
    let first = written(&engine, &["--targets", "3", "--size", "5GiB", "--memory", "2GiB"]);
    engine.start_again();
    engine.dmg(&["storage", "format"]).ok();
    assert!(engine.signal(Signal::TERM).success());
    assert_eq!(written(&engine, &[]), first);
}

pub fn server_file() {
    let mut engine = Engine::start_with(&["--size", "4GiB"]);
    assert!(engine.signal(Signal::TERM).success());
    init(&engine, &["--port", "17316"]);
    let file = engine.server_file();
    let check = |arguments: &[&str]| output(engine_command().arg("--config").arg(&file).args(arguments), b"");
    let findings = check(&["--check"]).ok();
    assert!(findings.lines().count() > 5 && !findings.contains("wrong"), "{findings}");
    let name = file.display().to_string();
    engine.dmg(&["system", "init", "--yes", "--output", &name]).refused(&["is there already", "--force"]);
    engine.start_again();
    engine.make("256MiB");
    engine.dmg(&["system", "check", "--config", "/absent"]).ok();
    assert!(engine.signal(Signal::TERM).success());
    // It keeps the capacity that it has, until somebody gives up all data.
    let text = fs::read_to_string(&file).expect("there");
    fs::write(&file, text.replace("bdev_size: 3", "bdev_size: 2")).expect("written");
    let found = check(&["--check"]);
    assert!(found.code == Some(1) && found.stdout.contains("formatted with"), "{found:?}");
    fs::write(&file, text).expect("written");
    engine.start_again();
    check(&["--clear"]).refused(&["another engine uses this folder"]);
    assert!(engine.dmg(&["pool", "list"]).ok().contains("tank"));
    assert!(engine.signal(Signal::TERM).success());
    assert!(check(&["--clear"]).ok().contains("dmg storage format"));
    engine.start_again();
    engine.dmg(&["storage", "format"]).ok();
    assert!(!engine.dmg(&["pool", "list"]).ok().contains("tank"));
    assert!(engine.signal(Signal::TERM).success());
    // An engine that cannot start there.
    let text = fs::read_to_string(&file).expect("there").replace("127.0.0.1", "192.0.2.77");
    fs::write(&file, text).expect("written");
    let found = output(engine_command().arg("--config").arg(&file).arg("--check"), b"");
    assert_eq!(found.code, Some(1));
    assert!(found.stdout.contains("wrong   this machine does not have the address 192.0.2.77"), "{found:?}");
    let found = engine.dmg(&["system", "check", "--config", "/absent"]);
    assert!(found.code == Some(1) && found.stdout.starts_with("wrong   no engine is reached"), "{found:?}");
}

pub fn report() {
    let mut engine = Engine::start_with(&["--size", "4GiB"]);
    engine.make("256MiB");
    init(&engine, &["--replicas", "127.0.0.1"]);
    let secret = fs::read_to_string(engine.scratch().join("secret")).expect("made");
    assert_eq!(secret.trim().len(), 64);
    let packed = engine.scratch().join("report.tar.gz").display().to_string();
    let collect = ["support", "collect-log", "--output", &packed, "--config"];
    let config = engine.server_file().display().to_string();
    let log = engine.scratch().join("log").display().to_string();
    engine.dmg(&[&collect[..], &[&config, "--add", &log]].concat()).ok();
    let text = output(Command::new("tar").args(["--extract", "--to-stdout", "--file", &packed]), b"").ok();
    for part in ["joined", "tank", "engine_operations_seconds", "mgmt_svc_replicas", "serving"] {
        assert!(text.contains(part), "no {part:?} in the report");
    }
    assert!(!text.contains(secret.trim()), "a secret in the report");
    assert!(engine.signal(Signal::TERM).success());
    // Most reports are written when nothing works.
    let other = engine.scratch().join("other.tar.gz").display().to_string();
    let without = engine.dmg(&["support", "collect-log", "--output", &other, "--config", &config]).ok();
    assert!(without.contains("not to be had: the system"), "{without}");
}
