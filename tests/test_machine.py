"""The scans, `dmg system init`, and the engines of one server file.

Each test has namespaces of its own, in which sysfs shows two NUMA nodes, and only the test's loop devices, as NVMe drives.
"""

import fcntl
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import TIMEOUT_SECONDS, System, wait_until

SERVER_FILE = "/etc/daos/server.yml"
# The namespaces live until the input of `cat` is closed.
SETUP = """
ip link set lo up
mkdir -p block lib
cp -a /etc etc
rm -rf etc/daos
mount --bind etc /etc
mount --bind lib /var/lib
mount --bind block /sys/class/block
mount --bind nodes /sys/devices/system/node
mount -t tmpfs tmpfs /run
echo ready
exec cat
"""


def write(folder, **files):
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(f"{text}\n")


class Machine(System):
    def __init__(self, folder, stack):
        super().__init__(folder)
        self.stack = stack
        cpus = sorted(os.sched_getaffinity(0))
        for node, cpu in enumerate([cpus[0], cpus[-1]]):
            write(
                folder / f"nodes/node{node}",
                cpulist=cpu,
                meminfo=f"Node {node} MemTotal: {2 << 20} kB\nNode {node} MemFree: 1 kB",
            )
        command = ["unshare", "--net", "--mount", "sh", "-ec", SETUP]
        keeper = stack.enter_context(subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert keeper.stdout.readline(), "cannot make namespaces; run the tests as root"
        self.inside = ["nsenter", f"--target={keeper.pid}", "--net", "--mount"]
        self.file = folder / "etc/daos/server.yml"

    @property
    def environment(self):
        return {name: value for name, value in super().environment.items() if name != "DAOS_DIR"}

    def run(self, *command, **options):
        return super().run(*self.inside, *command, **options)

    def refusal(self, *arguments):
        done = self.run("dmg", *arguments, check=False)
        assert done.returncode != 0, done
        return done.stdout + done.stderr

    def drive(self, node, model="Fast 3000"):
        image = self.folder / f"image{len(list(self.folder.glob('image*')))}"
        self.run("truncate", "--size", "4G", image)
        device = Path(subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip())
        self.stack.callback(subprocess.check_call, ["losetup", "--detach", device])
        entry = self.folder / "block" / device.name
        write(entry, size=8 << 20, dev=Path("/sys/block", device.name, "dev").read_text())
        write(entry / "device", transport="pcie", numa_node=node, model=model)
        return str(device)

    def start(self, number):
        """Starts an engine as its unit does."""
        runtime = f"/run/daos-engine-{number}"
        self.run("mkdir", runtime)
        command = [*self.inside, "daos_engine", "--config", SERVER_FILE, "--engine", str(number)]
        with open(self.folder / f"{number}.log", "ab") as log:
            process = subprocess.Popen(command, env={**self.environment, "RUNTIME_DIRECTORY": runtime}, stdout=log, stderr=log)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)

        def answers():
            assert process.poll() is None, self.logs()
            return self.run("test", "-e", f"{runtime}/daos.json", check=False).returncode == 0

        wait_until("the engine answers", answers)
        return process

    def stop(self, engines):
        assert self.json("dmg", "system", "stop")["engines"] == len(engines)
        for number, engine in enumerate(engines):
            assert engine.wait(TIMEOUT_SECONDS) == 0
            self.run("rm", "-r", f"/run/daos-engine-{number}")

    def store_and_read(self):
        def states():
            return [member["state"] for member in self.json("dmg", "system", "query")["members"]]

        wait_until("both engines serve", lambda: states() == ["joined"] * 2)
        assert self.json("dmg", "pool", "create", "--size", "1GiB", "tank")["targets"] == 2
        self.run("daos", "container", "create", "tank", "box")
        for number in range(1, 7):
            self.run("daos", "kv", "put", "tank", "box", number, "key", "value")
            assert self.run("daos", "kv", "get", "tank", "box", number, "key").stdout.strip() == "value"


@pytest.fixture
def machine(folder):
    with ExitStack() as stack:
        machine = Machine(folder, stack)
        yield machine
        print(machine.logs())


def test_the_scan_tells_what_each_drive_holds(machine):
    blank, used = machine.drive(1, model="evil\x1b[2J\nmodel"), machine.drive(0)

    def contents():
        scan = machine.json("dmg", "storage", "scan")
        assert scan["proposed"] == [blank] and len(scan["numa_nodes"]) == 2
        return next(tuple(sorted(drive["contents"].values())) for drive in scan["drives"] if drive["path"] == used)

    with open(os.open(used, os.O_RDONLY | os.O_EXCL)):
        assert contents() == ("another program's lock", "in_use")
    machine.run("mkswap", used)
    assert contents() == ("foreign", "swap space")
    machine.run("mkfs.ext4", "-qF", used)
    assert contents() == ("an ext2, ext3 or ext4 file system", "foreign")
    assert "only dmg storage format --force" in machine.run("dmg", "system", "init", "--drives", used).stdout
    machine.run("mount", "--mkdir", "-o", "ro", used, "/run/some where")
    assert contents() == ("a file system mounted on /run/some where", "in_use")
    assert "mounted on" in machine.refusal("system", "init", "--force", "--drives", used)
    text = machine.run("dmg", "storage", "scan").stdout
    assert "evil" in text and "\x1b" not in text and "\nmodel" not in text


def test_the_network_scan_lists_providers(machine):
    (loopback,) = (found for found in machine.json("dmg", "network", "scan")["interfaces"] if found["addresses"])
    assert loopback["addresses"][0]["address"] == "127.0.0.1" and "tcp;ofi_rxm" in loopback["addresses"][0]["providers"]
    assert "ofi+tcp;ofi_rxm" in machine.run("dmg", "network", "scan").stdout


@pytest.mark.slow
def test_init_takes_drives_only_if_nothing_else_is_asked_for(machine):
    drive = machine.drive(1)
    init = ("system", "init", "--force")
    odd = '/var/lib/a "b"\n#c: \x1b\x85\u202e'
    for flags in [("--drives", "none"), ("--size", "2GiB"), ("--storage", "/var/lib/daos"), ("--storage", odd)]:
        assert [engine["drives"] for engine in machine.json("dmg", *init, *flags)["engines"]] == [[]]
    machine.stop([machine.start(0)])
    machine.run("test", "-e", f"{odd}/engine.lock")

    for flags, reason in [
        (("--drives", "/dev/null"), "is no block device"),
        (("--drives", f"{drive},{drive}"), "named twice"),
        (("--drives", drive, "--size", "2GiB"), "used whole"),
        (("--targets", "0"), "0 targets do not work"),
        (("--targets", "2", "--port", "65535"), "lower --port"),
        (("--provider", "tcp\nname: x"), "dmg network scan"),
    ]:
        assert reason in machine.refusal(*init, *flags)
    (engine,) = machine.json("dmg", *init)["engines"]
    assert (engine["drives"], engine["numa_node"], engine["storage"]) == ([drive], 1, "/var/lib/daos")
    Path(drive).write_bytes(b"DAOSDRIV")
    assert f"keep them with --drives {drive}" in machine.refusal(*init)


@pytest.mark.slow
def test_one_command_formats_stops_or_clears_all_engines(machine):
    write(machine.file.parent, secret=os.urandom(32).hex())
    machine.file.with_name("secret").chmod(0o600)
    sections = (f"- {{targets: 1, storage: [{{class: ram, scm_mount: /var/lib/e{n}, scm_size: 2}}]}}\n" for n in range(2))
    machine.file.write_text("secret_file: /etc/daos/secret\nengines:\n" + "".join(sections))
    machine.stop([machine.start(0), machine.start(1)])

    engines = [machine.start(0), machine.start(1)]
    assert machine.json("dmg", "storage", "format")["engines"] == 2
    machine.store_and_read()
    assert "formatted already" in machine.refusal("storage", "format", "--force")
    assert "all 2 links work" in machine.run("dmg", "network", "test").stdout
    assert [member["pid"] for member in machine.json("dmg", "system", "query")["members"]] == [one.pid for one in engines]

    # The only replica of the metadata names no other engine. Its local clients used to open no network, and reached none.
    machine.run("rm", "/var/lib/e1/daos.json", "/var/lib/e1/daos.sock")
    machine.run("dmg", "pool", "destroy", "--force", "tank")
    machine.store_and_read()
    engines[1].terminate()
    engines[1].wait(TIMEOUT_SECONDS)
    machine.run("rm", "-r", "/run/daos-engine-1")
    machine.stop([engines[0], machine.start(1)])

    # An engine that was started by hand is not found. Its stopped sibling was once cleared before the refusal.
    with open(machine.folder / "lib/e1/engine.lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert "another engine uses" in machine.refusal("storage", "format", "--force")
    assert len(list(machine.folder.glob("lib/*/superblock.json"))) == 2
    assert machine.json("dmg", "storage", "format", "--force")["engines"] == 2
    assert not list(machine.folder.glob("lib/*/superblock.json"))


@pytest.mark.slow
def test_from_blank_drives_to_an_engine_on_each_numa_node(machine):
    drives = [machine.drive(0), machine.drive(1)]
    answer = machine.json("dmg", "system", "init")
    assert [(engine["numa_node"], engine["drives"]) for engine in answer["engines"]] == [(0, drives[:1]), (1, drives[1:])]
    assert "daos-engine@0 daos-engine@1" in answer["next"][-1]
    assert not [note for note in answer["next"] if "cannot work" in note]

    machine.run("mkswap", drives[1])
    engines = [machine.start(0), machine.start(1)]
    assert "swap space" in machine.refusal("storage", "format")
    assert machine.json("dmg", "storage", "format", "--force")["engines"] == 1
    machine.store_and_read()
    listed = machine.json("dmg", "storage", "query", "list-devices")["drives"]
    assert [(drive["rank"], drive["path"]) for drive in listed] == list(enumerate(drives))
    assert all(drive["writes"]["latency_sum_ns"] for drive in listed)

    second = machine.drive(1)
    machine.file.write_text(f"{machine.file.read_text()}    - {second}\n")
    (uuid,) = machine.json("dmg", "storage", "add", "--rank", 1)["added"]
    assert "no new drive" in machine.run("dmg", "storage", "add", "--rank", 1).stdout
    assert "drives in use: 3" in machine.run("dmg", "system", "check").stdout

    machine.stop(engines)
    machine.run("blkdiscard", "--force", second)
    engines = [machine.start(0), machine.start(1)]
    wait_until(
        "the drive is missed", lambda: f"replace --old-uuid {uuid}" in machine.run("dmg", "system", "check", check=False).stdout
    )
    replaced = machine.json("dmg", "storage", "replace", "--old-uuid", uuid)
    assert replaced["rank"] == 1 and [drive["state"] for drive in replaced["drives"]] == ["normal"] * 2
    machine.stop(engines)


@pytest.mark.slow
def test_a_lone_engine_on_emulated_persistent_memory(machine):
    write(machine.file.parent, secret=os.urandom(32).hex())
    machine.file.with_name("secret").chmod(0o600)
    machine.run("mkdir", "/run/pmem")
    tiers = "{class: ram, scm_mount: /var/lib/daos}, {class: dcpm, scm_mount: /run/pmem, scm_size: 1, scm_emulated: true}"
    machine.file.write_text(f"secret_file: /etc/daos/secret\nengines: [{{targets: 1, storage: [{tiers}]}}]")
    machine.start(0)
    machine.run("dmg", "storage", "format")
    assert "is emulated persistent memory, and not durable" in machine.run("dmg", "system", "check").stdout
    # Its local clients open no network, although it has a secret.
    machine.run("env", "FI_PROVIDER=none", "dmg", "pool", "list")
