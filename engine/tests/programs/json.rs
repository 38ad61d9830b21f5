//! What programs print for other programs, and for shells.

use std::{fs, process::Command};

use rustix::process::Signal;
use serde_json::Value;

use crate::engine::{Engine, Output, output, program};

/// The object in DAOS's form that a program printed.
#[track_caller]
fn parsed(output: &Output) -> Value {
    assert_eq!(output.stderr, "", "{output:?}");
    let value: Value =
        serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let keys: Vec<_> = value.as_object().expect("an object").keys().collect();
    assert_eq!(keys, ["error", "response", "status"]);
    value
}

/// Names of all commands, as the help of a program lists them: `pool query` and so on.
fn commands(name: &str, of: &[&str]) -> Vec<String> {
    let help = output(program(name).args(of).arg("--help"), b"").ok();
    let Some((_, list)) = help.split_once("Commands:\n") else { return vec![of.join(" ")] };
    let lines = list.lines().take_while(|line| line.starts_with("  ") && !line.starts_with("   "));
    let names = lines.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help");
    names.flat_map(|sub| commands(name, &[of, &[sub]].concat())).collect()
}

/// The engine is formatted already, wants no keys, and has nobody who would go on without it.
const REFUSED: [&str; 27] = [
    "dmg node add login",
    "dmg node list",
    "dmg node revoke login",
    "daos agent --node-key /absent",
    "dmg storage add",
    "dmg storage grow",
    "dmg storage remove --uuid 6f1c0e1a-55b7-4c39-9d0e-2a8f3b7c41d5",
    "dmg storage replace --old-uuid 6f1c0e1a-55b7-4c39-9d0e-2a8f3b7c41d5",
    "dmg storage format",
    "dmg user add root",
    "dmg user list",
    "dmg user revoke root",
    "dmg system set-replicas 0",
    "dmg system exclude 0",
    "dmg system clear-exclude 0",
    "dmg system replace 0",
    "dmg system set-prop repair_delay:1h",
    "dmg pool set-prop tank rd_fac:1",
    "dmg system drain 0",
    "dmg system remove 0",
    "dmg system reintegrate 0",
    "dmg pool drain tank 0",
    "dmg pool reintegrate tank 0",
    "dmg pool accept-loss tank",
    "dmg pool revert tank",
    "dmg pool rebuild stop tank",
    "dmg pool rebuild start tank",
];

pub fn every_command() {
    let mut engine = Engine::start();
    let source = engine.scratch().join("source");
    fs::write(&source, "bytes").expect("written");
    let source = source.display().to_string();
    let list = engine.scratch().join("list").display().to_string();
    fs::write(&list, "# everything for the owner\nA::OWNER@:rwcdtTaAo\nA::EVERYONE@:r\n").expect("written");
    let server_file = engine.scratch().join("written.yml").display().to_string();
    let report = engine.scratch().join("report.tar.gz").display().to_string();
    let back = engine.scratch().join("back").display().to_string();
    let stream = engine.scratch().join("stream").display().to_string();
    // (program, arguments that work, and how to make them fail by another last argument.)
    let dmg: &[(&[&str], Option<&str>)] = &[
        (&["system", "query"], None),
        (&["system", "leader-query"], None),
        (&["system", "events"], None),
        (&["system", "top"], None),
        (&["system", "set-time"], None),
        (&["system", "set-replicas", "0"], None),
        (&["system", "check", "--config", "/absent"], None),
        (
            &["system", "init", "--storage", &back, "--yes", "--output", &server_file],
            Some("/proc/absent/server.yml"),
        ),
        (&["support", "collect-log", "--output", &report], Some("/absent/report.tar.gz")),
        (&["system", "exclude", "0"], None),
        (&["system", "clear-exclude", "0"], None),
        (&["system", "replace", "0"], None),
        (&["system", "get-prop"], None),
        (&["system", "set-prop", "repair_delay:1h"], None),
        (&["pool", "create", "--size", "256MiB", "tank"], Some("tank")),
        (&["pool", "list"], None),
        (&["pool", "query", "tank"], Some("absent")),
        (&["pool", "set-quota", "--user", "8", "--handles", "9", "tank"], Some("absent")),
        (&["pool", "list-quotas", "tank"], Some("absent")),
        (&["pool", "get-prop", "tank"], Some("absent")),
        (&["pool", "set-prop", "tank", "rd_fac:1"], None),
        (&["system", "drain", "0"], None),
        (&["system", "remove", "0"], None),
        (&["system", "reintegrate", "0"], None),
        (&["pool", "drain", "tank", "0"], None),
        (&["pool", "reintegrate", "tank", "0"], None),
        (&["pool", "accept-loss", "tank"], None),
        (&["pool", "revert", "tank"], None),
        (&["pool", "rebuild", "stop", "tank"], None),
        (&["pool", "rebuild", "start", "tank"], None),
        (&["pool", "rebuild", "status", "tank"], Some("absent")),
        (&["pool", "extend", "tank"], Some("absent")),
        (&["pool", "resize", "--size", "256MiB", "tank"], Some("absent")),
        (&["storage", "query", "usage"], None),
        (&["storage", "scan"], None),
        (&["network", "scan"], None),
        (&["storage", "query", "list-devices", "--rank", "0"], Some("7")),
        (&["storage", "add"], None),
        (&["storage", "grow"], None),
        (&["storage", "remove", "--uuid", "6f1c0e1a-55b7-4c39-9d0e-2a8f3b7c41d5"], None),
        (&["storage", "replace", "--old-uuid", "6f1c0e1a-55b7-4c39-9d0e-2a8f3b7c41d5"], None),
        (&["network", "test", "--ranks", "0"], Some("7")),
        (&["telemetry", "metrics"], None),
        (&["pool", "get-acl", "tank"], Some("absent")),
        (&["pool", "update-acl", "--entry", "A::EVERYONE@:r", "tank"], Some("absent")),
        (&["pool", "overwrite-acl", "--acl-file", &list, "tank"], Some("absent")),
        (&["pool", "delete-acl", "--principal", "EVERYONE@", "tank"], Some("absent")),
        (&["user", "add", "root"], None),
        (&["node", "add", "login"], None),
        (&["node", "list"], None),
        (&["node", "revoke", "login"], None),
        (&["user", "list"], None),
        (&["user", "revoke", "root"], None),
        (&["user", "s3-key", "root"], Some("absent")),
    ];
    let daos: &[(&[&str], Option<&str>)] = &[
        (&["pool", "list"], None),
        (&["pool", "query", "tank"], Some("absent")),
        (&["container", "create", "--transactional", "tank", "box"], Some("box")),
        (&["container", "create", "--type", "POSIX", "tank", "tree"], Some("no label")),
        (&["pool", "quota", "tank"], Some("absent")),
        (&["pool", "list-containers", "tank"], Some("absent")),
        (&["container", "list", "tank"], Some("absent")),
        (&["container", "query", "tank", "box"], Some("absent")),
        (&["container", "get-prop", "tank", "box"], Some("absent")),
        (&["container", "set-prop", "--properties", "history:2h", "tank", "box"], Some("absent")),
        (&["container", "get-acl", "tank", "box"], Some("absent")),
        (&["container", "update-acl", "--entry", "A:G:root@:rw", "tank", "box"], Some("absent")),
        (&["container", "overwrite-acl", "--acl-file", &list, "tank", "box"], Some("absent")),
        (&["container", "delete-acl", "--principal", "EVERYONE@", "tank", "box"], Some("absent")),
        (&["container", "set-owner", "--group", "7", "tank", "box"], Some("absent")),
        (&["container", "set-attr", "tank", "box", "color", "red"], None),
        (&["container", "get-attr", "tank", "box", "color"], Some("absent")),
        (&["container", "list-attr", "tank", "box"], Some("absent")),
        (&["container", "del-attr", "tank", "box", "color"], None),
        (&["pool", "set-attr", "tank", "color", "red"], None),
        (&["pool", "get-attr", "tank", "color"], Some("absent")),
        (&["pool", "list-attr", "tank"], Some("absent")),
        (&["pool", "del-attr", "tank", "color"], None),
        (&["kv", "put", "--epoch", "9", "tank", "box", "1", "key", "value"], Some("value")),
        (&["kv", "get", "tank", "box", "1", "key"], Some("absent")),
        (&["kv", "list", "tank", "box", "1"], Some("banana")),
        (&["kv", "del", "tank", "box", "1", "key"], None),
        (&["array", "write", "tank", "box", "2", "--input", &source], Some("/absent")),
        (&["array", "read", "tank", "box", "2"], Some("banana")),
        (&["object", "new", "tank", "box", "--type", "kv", "--oclass", "DYN_SX"], Some("banana")),
        (&["object", "list", "tank", "box"], Some("absent")),
        (&["object", "query", "tank", "box", "12001ff00000000.7.1"], Some("banana")),
        (&["container", "create-snap", "--snap", "first", "tank", "box"], Some("absent")),
        (&["container", "list-snaps", "tank", "box"], Some("absent")),
        (&["container", "send", "tank", "box", "--output", &stream, "--snap", "first"], Some("absent")),
        (&["container", "receive", "tank", "copy", "--input", &stream], Some(&source)),
        (&["container", "mirror", "tank", "box", "--to", "tank/copy"], Some("absent/copy")),
        (&["container", "promote", "tank", "copy"], Some("copy")),
        (&["container", "rollback", "tank", "box", "--snap", "first"], Some("absent")),
        (&["container", "destroy-snap", "--snap", "first", "tank", "box"], Some("absent")),
        (&["container", "snapshots", "--every", "1h", "tank", "tree"], Some("absent")),
        (
            &["filesystem", "copy", "--src", &source, "--dst", "daos://tank/tree/file"],
            Some("daos://absent/tree/file"),
        ),
        (
            &["filesystem", "copy", "--src", "daos://tank/tree/file", "--dst", &back],
            Some("/absent/folder/back"),
        ),
        (&["filesystem", "list", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "stat", "daos://tank/tree/file"], Some("daos://tank/tree/absent")),
        (&["filesystem", "locks", "daos://tank/tree/file"], Some("daos://tank/tree/absent")),
        (&["filesystem", "stats", "--all"], None),
        (&["filesystem", "du", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "find", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "account", "tank/tree"], Some("tank/absent")),
        (&["filesystem", "size", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "set-quota", "--files", "99", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "quota", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "verify", "daos://tank/tree/"], Some("daos://tank/tree/absent")),
        (&["filesystem", "mkdir", "daos://tank/tree/folder"], Some("daos://tank/tree/folder")),
        (&["filesystem", "put", "daos://tank/tree/put"], Some("daos://tank/tree/folder")),
        (&["filesystem", "cat", "daos://tank/tree/file"], Some("daos://tank/tree/absent")),
        (&["filesystem", "get-attr", "daos://tank/tree/file"], Some("daos://tank/tree/absent")),
        (
            &["filesystem", "set-attr", "--oclass", "S1", "daos://tank/tree/folder"],
            Some("daos://tank/absent"),
        ),
        (&["filesystem", "versions", "daos://tank/tree/file"], Some("daos://tank/tree/absent")),
        (&["filesystem", "removed", "daos://tank/tree/"], Some("daos://tank/absent/")),
        (&["filesystem", "restore", "daos://tank/tree/file", "--at", "now"], Some("soon")),
        (&["filesystem", "changes", "daos://tank/tree/", "--since", "now"], Some("soon")),
        (&["filesystem", "diff", "daos://tank/tree/", "now"], Some("soon")),
        (
            &["filesystem", "move", "daos://tank/tree/put", "daos://tank/tree/folder"],
            Some("daos://tank/box/put"),
        ),
        (
            &["filesystem", "remove", "--recursive", "daos://tank/tree/folder"],
            Some("daos://tank/tree/folder"),
        ),
        (&["agent", "--node-key", "/absent"], None),
        (&["container", "destroy", "tank", "box"], Some("box")),
    ];
    let last: &[(&[&str], Option<&str>)] = &[
        (&["container", "set-owner", "--user", "7", "tank", "tree"], Some("absent")),
        (&["container", "list", "tank"], Some("absent")),
        (&["client", "list", "--pool", "tank"], Some("absent")),
        (&["client", "evict", "--user", "7"], Some("absent")),
        (&["client", "blocks"], None),
        (&["client", "unblock", "--user", "7"], Some("7")),
        (&["pool", "evict", "tank"], Some("absent")),
        (&["pool", "destroy", "--force", "tank"], Some("tank")),
        (&["storage", "format"], None),
        (&["system", "stop"], None),
    ];
    let mut untried: Vec<String> = Vec::new();
    for name in ["daos", "dmg"] {
        let all = commands(name, &[]).into_iter().filter(|command| command != "completion");
        untried.extend(all.map(|command| format!("{name} {command}")));
    }
    assert!(untried.len() > 20, "{untried:?}");
    for (name, list) in [("dmg", dmg), ("daos", daos), ("dmg", last)] {
        for (arguments, wrong) in list {
            let words = format!("{name} {}", arguments.join(" "));
            untried.retain(|command| !words.starts_with(command.as_str()));
            let output = engine.run(name, &[&["--json"], *arguments].concat());
            let value = parsed(&output);
            if REFUSED.contains(&words.as_str()) {
                assert!(output.code == Some(1) && value["error"].is_string(), "{words}: {value}");
            } else {
                assert_eq!(output.code, Some(0), "{words}: {value}");
                assert!(value["error"].is_null() && value["status"] == 0, "{words}: {value}");
                assert!(!value["response"].is_null(), "{words}: {value}");
            }
            let Some(wrong) = wrong else { continue };
            let wrong = [&arguments[..arguments.len() - 1], &[*wrong, "-j"]].concat();
            let output = engine.run(name, &wrong);
            let value = parsed(&output);
            assert_eq!(output.code, Some(1), "{wrong:?}: {value}");
            assert!(value["response"].is_null() && value["error"].is_string(), "{wrong:?}: {value}");
            assert!(value["status"].as_i64().is_some_and(|status| status > 0), "{wrong:?}: {value}");
        }
    }
    // These ask a mount: `scripts/programs.sh` and `tests/test_mount_usage.py` have one.
    untried.retain(|command| command != "daos filesystem query" && command != "daos filesystem log");
    assert_eq!(untried, [""; 0], "commands without a test");
    // A wrong command line, and no engine.
    let output = engine.dmg(&["pool", "create", "-j", "--size", "plenty", "tank"]);
    assert_eq!(output.code, Some(2));
    let value = parsed(&output);
    assert!(value["status"] == 22 && value["error"].as_str().expect("text").contains("plenty"), "{value}");
    assert!(engine.end().success(), "`dmg system stop` ends it");
    let output = engine.daos(&["-j", "pool", "query", "tank"]);
    assert!(output.code == Some(1) && parsed(&output)["status"] == 111, "{output:?}");
    engine.start_again();
    assert!(engine.signal(Signal::INT).success());
}

pub fn completion() {
    for name in ["daos", "dmg"] {
        let script = output(program(name).args(["completion", "bash"]), b"").ok();
        // What bash does when somebody presses the tabulator key.
        let press = |words: &str| {
            let count = words.split(' ').count();
            let word = words.rsplit(' ').next().expect("a word");
            format!(
                "{script}\nCOMP_WORDS=({words}); [ -n '{word}' ] || COMP_WORDS+=(''); COMP_CWORD={}; COMPREPLY=()\n\
                 _{name} {name} '{word}' ''; echo \"${{COMPREPLY[@]}}\"",
                count - 1
            )
        };
        // The script is longer than an argument may be.
        let typed = |words: &str| output(&mut Command::new("bash"), press(words).as_bytes()).ok();
        assert_eq!(typed(&format!("{name} po")).trim_end(), "pool");
        let subcommands = typed(&format!("{name} pool "));
        assert!(subcommands.contains("query"), "{subcommands:?}");
        for shell in ["zsh", "fish"] {
            let script = output(program(name).args(["completion", shell]), b"").ok();
            assert!(script.contains("telemetry") || script.contains("filesystem"), "{shell}: {script}");
        }
    }
}
