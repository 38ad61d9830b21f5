"""Server files as they are written for DAOS, and with several engines."""

import os
import socket
from pathlib import Path

import pytest
from siblings import siblings_in


@pytest.fixture
def node(folder):
    with siblings_in(folder) as node:
        yield node


def kdev(*paths, **keys):
    return {"class": "kdev", "bdev_list": paths, **keys}


def assert_one_line_each(said, parts):
    assert [sum(part in line for line in said.splitlines()) for part in parts] == [1] * len(parts), said


def test_all_problems_are_reported_at_once(node):
    first = node.section(0, kdev("/dev/absent", bdev_roles=["wal", "data"]), tragets=2, targets=2, pinned_numa_node=999)
    second = node.section(1, kdev("/dev/absent"), fabric_iface_port=31317, scrub_rate="fast")
    third = node.section(0, fabric_iface="absent0")
    fourth = node.section(3, {"class": "file", "bdev_size": "2G"})
    node.configure(first, second, third, fourth, copies=9, fault_path="a//b", secret_file=None)
    problems = [
        "engines[0].tragets: unknown key",
        "no drive has the role meta",
        "no NUMA node 999",
        "/dev/absent overlaps",
        "port 31317 is taken",
        "engines[1].scrub_rate",
        f"{node.folder} overlaps",
        "absent0",
        "bdev_list: this key is missing",
        "without a unit",
        "copies: 9",
        "fault_path",
        "without `secret_file`",
    ]
    said = node.refused_start("--check")
    assert_one_line_each(said, problems)
    assert len(said.splitlines()) == len(problems), said


def test_wrong_drives_are_refused(node, folder):
    (folder / "drive").touch()
    (folder / "link").symlink_to("drive")
    for tier, reason in [
        (kdev(), "is empty"),
        (kdev("sda"), "no absolute path"),
        (kdev("/a", bdev_roles=["log"]), "wal, meta and data"),
        (kdev(folder / "drive", folder / "link"), "overlaps"),
        (kdev(*(f"/{number}" for number in range(49))), "at most 48"),
        ({"class": "file", "bdev_list": ["/a"], "bdev_size": 0}, "the size is 0"),
        ({"class": "nvme", "bdev_list": ["/a"]}, "no PCI address"),
    ]:
        node.configure(node.section(0, tier))
        assert reason in node.refused_start("--check")


def test_keys_about_safety_are_never_ignored(node):
    keys = {"fault_cb": "/bin/rack", "fabric_auth_key": "x", "control_iface": "lo", "control_metadata": {"path": "/var/m"}}
    storage = [{"class": "ram", "scm_mount": "/run/engine"}, kdev("/dev/absent")]
    engine = node.section(0, env_vars=["D_PROVIDER_AUTH_KEY=hidden"], storage=storage)
    node.configure(engine, transport_config={"ca_cert": "/ca"}, bdev_exclude=["/dev/absent"], **keys)
    said = node.refused_start("--check")
    assert_one_line_each(said, [*keys, "ca_cert", "D_PROVIDER_AUTH_KEY", "bdev_exclude"])
    assert "hidden" not in said


def test_a_file_for_daos_runs_and_says_what_has_no_effect(node):
    engine = node.section(0, nr_xs_helpers=2, env_vars=["A=1"], fabric_iface="lo", log_mask="ERR")
    keys = {"nr_hugepages": 64, "mgmt_svc_replicas": ["localhost"], "transport_config": {"allow_insecure": True}}
    node.configure(engine, provider="ucx+tcp", fault_path="/hall/rack", secret_file=None, **keys)
    checked = node.run("daos_engine", "--config", node.file, "--check").stdout
    node.start(0)
    node.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    for said in checked, node.logs():
        assert_one_line_each(said, [*keys, "nr_xs_helpers", "env_vars", "no UCX"])


def test_a_replica_named_by_this_machine_must_be_its_fabric_address(node):
    node.configure(
        node.section(0, fabric_iface="127.0.0.7"),
        node.section(1, fabric_iface="127.0.0.7"),
        mgmt_svc_replicas=[socket.gethostname()],
    )
    assert "list 127.0.0.7:31316 instead" in node.refused_start("--check")


def test_pci_addresses_name_the_kernels_devices(node):
    node.run("mount", "-t", "tmpfs", "bus", "/sys/bus")
    controller = "/sys/bus/pci/devices/0000:5e:00.0/nvme/nvme93"
    node.run("mkdir", "-p", *(f"{controller}/{name}" for name in ("nvme93n1", "nvme92c93n2", "ng93n1", "power")))
    node.configure(*(node.section(n, {"class": "nvme", "bdev_list": [f"0000:5E:00.{n}"]}) for n in (0, 1)))
    check = ["daos_engine", "--config", node.file, "--check", "--engine"]
    assert '["/dev/nvme92n2", "/dev/nvme93n1"]' in node.run(*check, 0, check=False).stdout
    assert "bind the drive to the kernel's nvme driver" in node.refused(*check, 1)
    (node.parent / "1").mkdir()
    (node.parent / "1/superblock.json").touch()
    assert "counts as missing" in node.run(*check, 1, check=False).stdout


@pytest.mark.slow
def test_the_engines_of_a_file_form_one_system_on_their_numa_nodes(node):
    *others, last = sorted(os.sched_getaffinity(0))
    for name, text in {"online": "0-1", "node0/cpulist": ",".join(map(str, others)), "node1/cpulist": last}.items():
        path = node.parent / "nodes" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"{text}\n")
    node.run("mount", "--bind", node.parent / "nodes", "/sys/devices/system/node")
    node.configure(
        node.section(0, pinned_numa_node=1, fabric_iface="lo"), node.section(1, pinned_numa_node=0), telemetry_port=9191
    )
    assert "--engine, from 0 to 1" in node.refused_start()
    assert "there is no engine 2" in node.refused_start("--engine", 2)
    checked = node.run("daos_engine", "--config", node.file, "--check").stdout
    assert "engine 1: " in checked and "all engines: the memory budget is 2.00 GiB" in checked
    node.start(0)
    node.start(1)
    node.wait_for_all()
    for number, cpus in enumerate([{last}, set(others)]):
        threads = Path(f"/proc/{node.processes[number].pid}/task").iterdir()
        used = [
            os.sched_getaffinity(int(thread.name)) for thread in threads if (thread / "comm").read_text().startswith("xstream")
        ]
        assert used and set().union(*used) <= cpus
        assert os.sched_getaffinity(node.processes[number].pid) == cpus
    node.run("env", "-u", "DAOS_DIR", "dmg", "pool", "create", "--size", "512MiB", "tank")
