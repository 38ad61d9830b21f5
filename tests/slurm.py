"""Debian's Slurm with two nodes that have no engine, as docs/jobs.md sets them up. All of it lives in namespaces of its own."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import REPOSITORY, lay_out_python_package, programs, wait_until
from configured import Configured

NODES = ("n1", "n2")
USERS = ("alice", "bob")
# The head has its own /etc, /run and /usr/local, and a bridge.
HEAD = """umount --all --lazy --no-canonicalize --types fuse.dfuse || true # Copies of the mounts of other tests.
    mount -t tmpfs none /run; mount -t tmpfs none /usr/local; mkdir /run/upper /run/work /usr/local/bin
    mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work none /etc
    mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse
    hostname head; echo 192.0.2.1 head >>/etc/hosts
    ip link set lo up; ip link add switch type bridge; ip address add 192.0.2.1/24 dev switch; ip link set switch up"""
CONFIGURATION = """ClusterName=test
SlurmctldHost=head(192.0.2.1)
SlurmUser=root
AuthInfo=socket={folder}/munge/socket
StateSaveLocation={folder}/state
SlurmdSpoolDir=/run/slurmd
SlurmctldPidFile=/run/slurmctld.pid
SlurmdPidFile=/run/slurmd.pid
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
MpiDefault=none
MailProg=/bin/true
GroupUpdateTime=1
NodeName=n1 NodeAddr=192.0.2.11 CPUs=2
NodeName=n2 NodeAddr=192.0.2.12 CPUs=2
PartitionName=all Nodes=ALL Default=YES State=UP
"""


class Site:
    """`head` runs the engine and the controller, and commands."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.stack, self.folder = stack, folder
        self.head = Configured(folder, self._namespaces([], HEAD, "--pid", "--fork", "--kill-child", "--mount-proc"))
        self.nodes: dict[str, list[str]] = {}

    def _namespaces(self, within: list[str], script: str, *options: str) -> list[str]:
        """Returns the command that enters them."""
        command = [*within, "unshare", "--net", "--mount", "--uts", *options, "sh", "-ec", f"{script}\necho; exec sh -c 'cat; :'"]
        holder = self.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout and holder.stdout.readline(), "no namespaces: the test needs root"
        # Both unshare and nsenter fork for a namespace of processes.
        inner = int(Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text())
        return ["nsenter", f"--target={inner}", "--net", "--mount", "--uts", "--pid", f"--wd={self.folder}"]

    def shell(self, script: str, user: str = "root", check: bool = True) -> subprocess.CompletedProcess[str]:
        command = ("setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups", "--reset-env", "bash", "-ec", script)
        return self.head.run(*command, check=check, timeout=120)

    def on(self, node: str, script: str) -> str:
        return subprocess.check_output([*self.nodes[node], "sh", "-ec", script], text=True)

    def start(self, within: list[str], *command: str | Path) -> None:
        """It ends with the namespace of processes."""
        with (self.folder / "slurm.log").open("ab") as log:
            subprocess.Popen([*within, *command], env={"PATH": "/usr/local/bin:/usr/sbin:/usr/bin"}, stdout=log, stderr=log)

    def install(self) -> None:
        built = programs()
        self.head.run("cp", *(built / name for name in ("daos", "dmg", "dfuse")), "/usr/local/bin")
        self.head.run("cp", "-r", REPOSITORY / "engine/package/slurm", "/usr/local/slurm")
        (self.folder / "python").mkdir()
        lay_out_python_package(self.folder / "python")
        self.head.run("cp", "-rL", self.folder / "python", "/usr/local/python")
        shutil.copy(built / "libdaos_capi.so", self.folder / "libdaos.so.2")
        source, headers = REPOSITORY / "client/capi/tests/lending.c", REPOSITORY / "client/capi/include"
        self.head.run(
            "cc", "-pthread", "-I", headers, source, "-o", "/usr/local/bin/lending", "libdaos.so.2", f"-Wl,-rpath,{self.folder}"
        )
        for user in USERS:
            self.head.run("useradd", "--user-group", "--no-log-init", "--home-dir", self.folder, user)

    def start_engine(self) -> None:
        (self.folder / "secret").touch(0o600)
        (self.folder / "secret").write_text("the secret of this site")
        self.head.write(f"secret_file: {self.folder}/secret", "fabric_iface: switch")
        self.start(list(self.head.prefix), self.head.programs / "daos_engine", "--config", self.head.file)
        wait_until("it is formatted", lambda: self.head.run("dmg", "storage", "format", check=False).returncode == 0)
        wait_until(
            "it has a pool",
            lambda: self.head.run("dmg", "pool", "create", "--size", "512MiB", "tank", check=False).returncode == 0,
        )
        self.head.run("dmg", "pool", "update-acl", "--entry", "A::EVERYONE@:rc", "tank")
        self.head.run(
            "sh",
            "-ec",
            "mkdir -p /etc/daos; cp engine/daos.json /etc/daos; umask 077; dmg node add all --days 1 >/etc/daos/node.key",
        )

    def start_slurm(self) -> None:
        guide = (REPOSITORY / "docs/jobs.md").read_text().split("```ini\n")[1].split("```")[0]
        settings = CONFIGURATION.format(folder=self.folder) + guide.replace("/usr/libexec/daos/slurm", "/usr/local/slurm")
        self.head.run(
            "sh", "-ec", "mkdir -p /etc/slurm munge state; cat >/etc/slurm/slurm.conf; mungekey -c -k munge/key", input=settings
        )
        head, files = list(self.head.prefix), {"key-file": "key", "socket": "socket", "pid-file": "pid", "seed-file": "seed"}
        self.start(
            head, "munged", "--foreground", "--force", *(f"--{flag}={self.folder}/munge/{name}" for flag, name in files.items())
        )
        wait_until("munge answers", (self.folder / "munge/socket").exists)
        self.start(head, "slurmctld", "-D")
        for number, name in enumerate(NODES, 1):
            # The engine's folder, with its socket, is out of reach.
            script = f"""hostname {name}; mount -t tmpfs none /run; mount -t tmpfs none {self.head.folder}
                ip link add card type veth peer name {name} netns 1
                ip link set lo up; ip address add 192.0.2.1{number}/24 dev card; ip link set card up"""
            node = self.nodes[name] = self._namespaces(head, script)
            self.head.run("ip", "link", "set", name, "master", "switch", "up")
            self.start(node, "daos", "agent")
            self.start(node, "slurmd", "-D")
        wait_until("both nodes are idle", lambda: self.states() == ["idle", "idle"])

    def states(self) -> list[str]:
        return self.shell("sinfo --noheader --Node --format=%t", check=False).stdout.split()


@contextmanager
def site_in(folder: Path) -> Iterator[Site]:
    subprocess.check_call([REPOSITORY / "scripts/install.sh", "fuse3", "munge", "slurm-client", "slurmctld", "slurmd"])
    with ExitStack() as stack:
        site = Site(stack, folder)
        try:
            site.install()
            site.start_engine()
            site.start_slurm()
            yield site
        finally:
            print(*(log.read_text(errors="replace")[-6000:] for log in folder.glob("*.log")))
