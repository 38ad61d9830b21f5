//! Keys of DAOS's server file that this engine does not carry out.
//!
//! A key is refused if an administrator could rely on it for access control or for the safety of data.

/// What becomes of such a key.
pub enum Foreign {
    /// It is accepted with this reason.
    NoEffect(&'static str),
    /// What is wrong, and what to do.
    Refused(&'static str, &'static str),
}

use Foreign::{NoEffect, Refused};

type Table = &'static [(&'static [&'static str], Foreign)];

const HUGE_PAGES: Foreign = NoEffect("the engine reserves no huge pages");
const KERNEL_DRIVES: Foreign = NoEffect("the engine does not bind or manage PCI devices");
const CART: Foreign = NoEffect("it tunes CaRT, and this engine has its own RPC layer");
const CART_KEYS: &[&str] =
    &["crt_timeout", "crt_ctx_share_addr", "disable_srx", "secondary_provider_endpoints"];
const AUTH_KEY: Foreign = Refused(
    "the fabric would not be restricted to this key",
    "remove it, and restrict access with `secret_file`",
);

pub const FILE: Table = &[
    (&["port"], NoEffect("management requests use the engine's `fabric_iface_port`")),
    (&["nr_hugepages", "disable_hugepages", "allow_thp"], HUGE_PAGES),
    (&["disable_vfio", "disable_vmd", "disable_hotplug", "enable_hotplug"], KERNEL_DRIVES),
    (CART_KEYS, CART),
    (&["system_ram_reserved"], NoEffect("`scm_size` of the ram tier sets the memory budget")),
    (&["allow_numa_imbalance"], NoEffect("engines may always be spread unevenly over NUMA nodes")),
    (&["hyperthreads"], NoEffect("targets take CPUs in the kernel's order, from `first_core` on")),
    (&["kernel_config_path"], NoEffect("the engine probes the running kernel")),
    (&["helper_log_file", "firmware_helper_log_file"], NoEffect("there are no helper processes")),
    (&["control_log_json"], NoEffect("the log is always text")),
    (&["support_config"], NoEffect("dmg support only writes local files")),
    (
        &["disable_engine_auto_restart", "engine_auto_restart_min_delay"],
        NoEffect("Restart= and RestartSec= of the systemd unit decide about restarts"),
    ),
    (&["fabric_auth_key"], AUTH_KEY),
    (
        &["fault_cb"],
        Refused(
            "the engine runs no callback, so replicas could share a fault domain",
            "replace it by `fault_path`, with the path that the callback prints",
        ),
    ),
    (
        &["control_iface"],
        Refused(
            "management requests cannot be confined to another interface than `fabric_iface`",
            "remove it, and restrict them with `administrators`",
        ),
    ),
    (
        &["core_dump_filter"],
        Refused(
            "the engine does not limit what a core dump holds",
            "replace it by CoredumpFilter= in the systemd unit",
        ),
    ),
];

pub const TRANSPORT: Table = &[(
    &["ca_cert", "cert", "key", "client_cert_dir"],
    Refused(
        "certificates are not checked",
        "remove the key, and name a `secret_file`: access.md says how users get keys",
    ),
)];

pub const ENGINE: Table = &[
    (&["nr_xs_helpers"], NoEffect("each target does all of its work on its own core")),
    (&["env_pass_through"], NoEffect("the engine inherits its whole environment")),
    (&["modules"], NoEffect("all modules are built in")),
    (&["bypass_health_chk"], NoEffect("the engine does not poll the health logs of drives")),
    (
        &["acceleration", "spdk_rpc_server", "spdk_iobuf"],
        NoEffect("the engine does not use these parts of SPDK"),
    ),
    (CART_KEYS, CART),
    (&["fabric_auth_key"], AUTH_KEY),
    (&["provider"], Refused("all engines of a system have one provider", "move the key to the top level")),
    (
        &["bdev_auto_faulty"],
        Refused(
            "the limits at which a drive counts as failed cannot be set",
            "remove it: drives.md says when a drive fails",
        ),
    ),
];

pub const MEMORY_TIER: Table = &[
    (&["scm_hugepages_disabled"], HUGE_PAGES),
    (&["scm_list"], NoEffect("the engine formats and mounts no file system; it uses the one at `scm_mount`")),
];

pub const BLOCK_TIER: Table = &[
    (&["bdev_busid_range"], KERNEL_DRIVES),
    (&["bdev_number"], NoEffect("`bdev_list` names each drive")),
    (&["bdev_size"], NoEffect("a device is used whole")),
];
