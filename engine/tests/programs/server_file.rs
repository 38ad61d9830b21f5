//! What server files mean. `tests/test_server_files.py` has their errors, and runs their engines.

use std::{fs, path::Path};

use daos_engine::config::{
    Config,
    DriveClass::{Dcpm, File, Kdev},
};

const GIB: u64 = 1 << 30;
const RAM: &str = "{class: ram, scm_mount: /srv/e, scm_size: 1}";

fn read(text: &str) -> Vec<Config> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, text).expect("written");
    let all = Config::of_all_engines(file.path()).expect(text);
    for config in &all {
        assert_eq!(config.reread().expect("read again").drives, config.drives);
    }
    all
}

/// Tiers become a folder and drives.
pub fn tiers() {
    let (all, data, logs) = ([true; 3], [false, false, true], [true, true, false]);
    let pmem = Dcpm { emulated: false };
    for (tiers, expected) in [
        ("RAM", vec![]),
        ("RAM, {class: file, bdev_list: [/srv/e/a, /srv/e/b], bdev_size: 2}", vec![]),
        (
            "RAM, {class: file, bdev_list: [/srv/e/a, /b], bdev_size: 2}",
            vec![(File, "/srv/e/a", Some(2 * GIB), all), (File, "/b", Some(2 * GIB), all)],
        ),
        (
            "RAM, {class: kdev, bdev_list: [/a], bdev_roles: [WAL, meta]}, {class: kdev, bdev_list: [/b]}",
            vec![(Kdev, "/a", None, logs), (Kdev, "/b", None, all)],
        ),
        ("{class: dcpm, scm_mount: /srv/e}", vec![(pmem, "/srv/e", None, all)]),
        (
            "{class: dcpm, scm_mount: /srv/e}, {class: kdev, bdev_list: [/a]}",
            vec![(pmem, "/srv/e", None, logs), (Kdev, "/a", None, data)],
        ),
        (
            "{class: dcpm, scm_mount: /p, scm_size: 3, scm_emulated: yes}, RAM",
            vec![(Dcpm { emulated: true }, "/p", Some(3 * GIB), all)],
        ),
    ] {
        let config =
            read(&format!("engines: [{{targets: 1, storage: [{}]}}]", tiers.replace("RAM", RAM))).remove(0);
        let found = config.drives.iter().map(|drive| {
            (drive.class, drive.path.to_str().expect("text"), drive.size, [drive.wal, drive.meta, drive.data])
        });
        assert_eq!(Vec::from_iter(found), expected, "{tiers}");
        assert_eq!(config.directory, Path::new("/srv/e"));
        assert!(!tiers.contains("RAM") || config.memory_budget == GIB);
    }
}

/// Names stay as they are spelt, and numbers may have quotes.
pub fn scalars() {
    let engines = format!("engines: [{{targets: '2', log_mask: off, storage: [{RAM}]}}]");
    let config = read(&format!("name: 1.10\nfault_path: 007\nadministrators: ['5', 6]\n{engines}")).remove(0);
    assert_eq!((&*config.system, config.fault_path.as_deref()), ("1.10", Some("007")));
    assert_eq!((config.targets, &*config.log_mask, &*config.administrators), (2, "off", &[5, 6][..]));
}

/// The engines of one file get ports of their own, and share a system and a fault domain.
pub fn several_engines() {
    let first = format!("{{targets: 1, fabric_iface: lo, fabric_iface_port: 4000, storage: [{RAM}]}}");
    let second = format!("{{targets: 1, storage: [{}]}}", RAM.replace("/e", "/f"));
    for replicas in ["", "mgmt_svc_replicas: [localhost]", "access_points: [127.0.0.1]"] {
        let all =
            read(&format!("{replicas}\nsecret_file: /s\ntelemetry_port: 9191\nengines: [{first}, {second}]"));
        for (config, (own, port, telemetry, sibling)) in
            all.iter().zip([(Some(0), 4000, 9191, "/srv/f"), (None, 31416, 9192, "/srv/e")])
        {
            let membership = config.membership.as_ref().expect("a member");
            assert_eq!((membership.replicas.join(","), membership.own), ("127.0.0.1:4000".into(), own));
            assert_eq!(config.fabrics.network.as_ref().expect("a network").port, port);
            assert_eq!(config.telemetry_port, Some(telemetry));
            assert_eq!(config.siblings, [Path::new(sibling)]);
        }
        assert!(all[0].fault_path.is_some() && all[0].fault_path == all[1].fault_path);
    }
}

/// Such a file was valid before engines had sockets.
pub fn sockets_leave_other_engines_their_ports() {
    let engine = |port| {
        format!(
            "{{targets: 1, fabric_iface_port: {port}, storage: [{}]}}",
            RAM.replace("/e", &format!("/{port}"))
        )
    };
    let all = read(&format!("secret_file: /s\nengines: [{}, {}]", engine(21_000), engine(31_000)));
    let has_sockets =
        all.iter().map(|config| config.fabrics.network.as_ref().expect("a network").has_sockets);
    assert_eq!(Vec::from_iter(has_sockets), [true, false]);
}
