//! All that the server file says, and its text.

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use daos_types::text::escape_json;
use serde::Serialize;
use serde_json::json;

/// The engines of this machine.
pub struct Plan {
    /// `socket`, or libfabric's name.
    pub provider: String,
    /// At least one.
    pub engines: Vec<Engine>,
    /// What the administrator has to know about the choice.
    pub notes: Vec<String>,
}

#[derive(Serialize)]
pub struct Engine {
    /// Its folder.
    pub storage: PathBuf,
    pub numa_node: Option<u32>,
    pub targets: u32,
    pub memory_gib: u64,
    /// The space of its drives; without drives, that for large values in its folder.
    pub blocks_gib: u64,
    pub drives: Vec<PathBuf>,
    pub pmem: Option<PathBuf>,
    pub address: IpAddr,
    pub port: u16,
}

/// Lines of YAML.
struct Text(String);

impl Text {
    fn line(&mut self, line: &str, comment: &str) {
        self.0 += &if comment.is_empty() { format!("{line}\n") } else { format!("{line:33} # {comment}\n") };
    }
}

/// A JSON string is a YAML string, whatever it holds.
fn quoted(path: &Path) -> String {
    escape_json(&json!(path.to_string_lossy()).to_string()).to_string()
}

impl Plan {
    /// The server file.
    pub fn text(&self, replicas: &[IpAddr], copies: u8, secret: Option<&Path>) -> String {
        let mut text = Text("# Written by dmg system init. operations.md says what else may stand here (/usr/share/doc/daos-server/).\n".to_owned());
        text.line("name: daos_server", "");
        text.line(&format!("provider: {}", daos_machine::shown_provider(&self.provider)), "");
        text.line("telemetry_port: 9191", "http://127.0.0.1:9191 shows how the engine is");
        if !replicas.is_empty() {
            let place =
                |replica: &IpAddr| format!("\"{}\"", SocketAddr::from((*replica, self.engines[0].port)));
            let places: Vec<_> = replicas.iter().map(place).collect();
            text.line("# The same on all machines: the engines that keep the metadata, and a secret", "");
            text.line(&format!("mgmt_svc_replicas: [{}]", places.join(", ")), "");
        }
        if let Some(secret) = secret {
            text.line(&format!("secret_file: {}", quoted(secret)), "");
        }
        if !replicas.is_empty() {
            text.line(&format!("copies: {copies}"), "rd_fac of new pools: how many engines may fail at once");
        }
        text.line("engines:", "");
        self.engines.iter().for_each(|engine| engine.write(&mut text));
        text.0
    }
}

impl Engine {
    fn write(&self, text: &mut Text) {
        let Self { storage, targets, memory_gib, blocks_gib, address, port, .. } = self;
        text.line(&format!("- targets: {targets}"), "one core each");
        if let Some(node) = self.numa_node {
            text.line(&format!("  pinned_numa_node: {node}"), "its cores and memory, near its drives");
        }
        text.line(&format!("  fabric_iface: {address}"), "");
        text.line(&format!("  fabric_iface_port: {port}"), "the other targets have the next ones");
        text.line("  storage:", "");
        text.line("  - class: ram", "metadata and small values: on disk, and cached in this much memory");
        text.line(&format!("    scm_mount: {}", quoted(storage)), "");
        text.line(&format!("    scm_size: {memory_gib}"), "GiB");
        if let Some(pmem) = &self.pmem {
            text.line("  - class: dcpm", "persistent memory: logs, metadata and small values");
            text.line(&format!("    scm_mount: {}", quoted(pmem)), "");
        }
        if self.drives.is_empty() {
            text.line("  - class: file", "large values");
            text.line(&format!("    bdev_list: [{}]", quoted(&storage.join("blocks"))), "");
            text.line(&format!("    bdev_size: {blocks_gib}"), "GiB");
        } else {
            text.line("  - class: kdev", "raw devices, which dmg storage format overwrites");
            text.line("    bdev_list:", "");
            self.drives.iter().for_each(|drive| text.line(&format!("    - {}", quoted(drive)), ""));
        }
    }

    /// One line for people.
    pub fn summary(&self) -> String {
        let Self { targets, memory_gib, blocks_gib, address, .. } = self;
        let sizes = format!("{targets} targets, {memory_gib} GiB in memory and {blocks_gib} GiB");
        let mut text = match &self.drives[..] {
            [] => format!("{sizes} on disk in {}", self.storage.display()),
            [drive] => format!("{sizes} on {}, at {address}", drive.display()),
            drives => format!("{sizes} on {} drives, at {address}", drives.len()),
        };
        text.extend(self.numa_node.map(|node| format!(", on NUMA node {node}")));
        text.extend(self.pmem.as_ref().map(|pmem| format!(", with persistent memory in {}", pmem.display())));
        text
    }
}
