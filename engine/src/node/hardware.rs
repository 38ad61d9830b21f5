//! What this engine answers about its drives and its network.

use std::{future::ready, path::Path, rc::Rc, time::Duration};

use daos_dsm::rpc::node::{
    DriveEntry, DriveOperations, DriveRoles, DriveState, LinkFigures, NodeReply, Reshape, Vitals,
};
use daos_dsm_base::{link_test, refusal::Refusal, replication::mirroring::Work};
use daos_dsm_target::{Hardware, offer_hardware};
use daos_xstream::{
    Address, CoreId, Env,
    rpc::{Endpoint, Status},
};
use uuid::Uuid;

use super::{Node, alerts::Alerts};
use crate::{
    drives::{Manager, adding, reports, reshaping},
    fabric::NodeEnv,
};

struct NodeHardware {
    node: Node,
    endpoint: Endpoint<NodeEnv>,
    alerts: Rc<Alerts>,
}

/// Lets administrators ask about the hardware. To be called on every xstream, before its services start.
pub(super) fn start(node: &Node, endpoint: &Endpoint<NodeEnv>) {
    link_test::serve(endpoint, node.0.secret.is_some());
    if endpoint.env().core() == CoreId(0) {
        let alerts = Alerts::start(endpoint.env(), &node.0.registry);
        offer_hardware(
            endpoint.env(),
            Box::new(NodeHardware { node: node.clone(), endpoint: endpoint.clone(), alerts }),
        );
    }
}

impl Hardware for NodeHardware {
    fn vitals(&self) -> Vitals {
        self.alerts.vitals(self.node.info())
    }

    fn drives(&self) -> Work<Result<Vec<DriveEntry>, Refusal>> {
        let node = self.node.clone();
        match self.endpoint.env().locals().get::<Manager>() {
            Some(manager) => {
                Box::pin(async move { Ok(reports::entries(&manager, &node.0.config.drives).await) })
            }
            None => Box::pin(ready(Ok(vec![self.folder()]))),
        }
    }

    fn add_drives(&self, force: bool, replaces: Option<Uuid>) -> Work<Result<Vec<Uuid>, Refusal>> {
        let (env, config, engine) =
            (self.endpoint.env().clone(), self.node.0.config.clone(), self.node.info().uuid);
        if let Some(manager) = env.locals().get::<Manager>() {
            return Box::pin(
                async move { adding::add(&env, &manager, config, engine, force, replaces).await },
            );
        }
        let text = "this engine keeps its data in one folder; list drives in its server file, stop the engine, and run \
                    daos_engine --config SERVER_FILE --move-to-drives";
        Box::pin(ready(Err(Refusal::new(Status::INVALID, text))))
    }

    fn reshape(&self, request: Reshape) -> Work<Result<NodeReply, Refusal>> {
        let env = self.endpoint.env().clone();
        if env.locals().get::<Manager>().is_some() {
            return Box::pin(reshaping::answer(env, self.node.0.config.clone(), request));
        }
        let text = "this engine has no drives, and keeps its data in one folder; to enlarge that, raise its bdev_size (--size of a \
                    development engine) and restart it";
        Box::pin(ready(Err(Refusal::new(Status::INVALID, text))))
    }

    fn test_link(&self, rank: u32, address: Address) -> Work<Result<LinkFigures, Refusal>> {
        Box::pin(link_test::run(self.endpoint.clone(), rank, address))
    }

    fn probe_link(&self, rank: u32, address: Address) -> Work<Option<Duration>> {
        Box::pin(link_test::probe(self.endpoint.clone(), rank, address))
    }

    fn timed_drives(&self) -> Work<Result<Vec<DriveEntry>, Refusal>> {
        if self.endpoint.env().locals().get::<Manager>().is_some() {
            return self.drives();
        }
        let counted = device_counts(self.node.0.storage.directory());
        let folder =
            counted.map(|[reads, writes, flushes]| DriveEntry { reads, writes, flushes, ..self.folder() });
        Box::pin(ready(Ok(Vec::from_iter(folder))))
    }

    fn bytes_served(&self) -> u64 {
        ["engine_bytes_read_total", "engine_bytes_written_total"]
            .map(|name| self.node.0.registry.sum(name))
            .iter()
            .sum()
    }
}

impl NodeHardware {
    /// The engine's folder, with the space of its file system.
    fn folder(&self) -> DriveEntry {
        let folder = self.node.0.storage.directory();
        let entry = DriveEntry {
            uuid: self.node.info().uuid,
            path: folder.display().to_string(),
            class: DriveEntry::FOLDER.to_owned(),
            roles: DriveRoles::ALL,
            ..DriveEntry::default()
        };
        match rustix::fs::statvfs(folder) {
            Ok(space) => DriveEntry {
                total_bytes: space.f_blocks.saturating_mul(space.f_frsize),
                free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
                ..entry
            },
            Err(error) => DriveEntry { state: DriveState::Faulty, reason: error.to_string(), ..entry },
        }
    }
}

/// The reads, writes and flushes that the kernel has counted for the block device of a folder, if it has one.
fn device_counts(folder: &Path) -> Option<[DriveOperations; 3]> {
    let device = rustix::fs::stat(folder).ok()?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    counts_of(&std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?)
}

/// The kernel's `Documentation/block/stat.rst` has the fields.
fn counts_of(line: &str) -> Option<[DriveOperations; 3]> {
    let fields = line.split_whitespace().map(|field| field.parse().ok()).collect::<Option<Vec<u64>>>()?;
    let &[reads, _, read, read_ms, writes, _, written, write_ms, _, _, _, _, _, _, _, flushes, flush_ms, ..] =
        &fields[..]
    else {
        return None;
    };
    let counts = [(reads, read, read_ms), (writes, written, write_ms), (flushes, 0, flush_ms)];
    Some(counts.map(|(count, sectors, ms)| DriveOperations {
        count,
        errors: 0,
        bytes: sectors * 512,
        latency_sum_ns: ms * 1_000_000,
    }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_kernels_counts_of_a_device_are_read() {
        let counts = super::counts_of("  10 1 80 20   5 2 16 30   0 9 9   7 7 7 7   4 8\n").unwrap();
        assert_eq!(
            counts.map(|of| (of.bytes, of.latency_mean_ns())),
            [(40960, Some(2_000_000)), (8192, Some(6_000_000)), (0, Some(2_000_000))]
        );
    }
}
