"""Engines with drives, for tests and benchmarks: loop devices, folders, and a tmpfs that stands for persistent memory."""

import json
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, Cluster, System, wait_until

MIB = 1 << 20
Tier = dict[str, Any]


class Loop:
    """A loop device with direct I/O over a sparse image."""

    def __init__(self, image: Path, size: int, sector: int) -> None:
        self.image, self.sector, self.path = image, sector, ""
        with image.open("wb") as file:
            file.truncate(size)
        self.attach()

    def attach(self) -> None:
        command = ["losetup", "--find", "--show", "--direct-io=on", f"--sector-size={self.sector}", str(self.image)]
        self.path = subprocess.check_output(command, text=True).strip()

    def detach(self) -> None:
        if self.path:
            subprocess.check_call(["losetup", "--detach", self.path])
            wait_until("the device is gone", lambda: not subprocess.check_output(["losetup", "--associated", self.image]))
            self.path = ""

    def enlarge(self, size: int) -> None:
        subprocess.check_call(["truncate", f"--size={size}", self.image])
        subprocess.check_call(["losetup", "--set-capacity", self.path])

    def wipe(self) -> None:
        """Has all of it read as zeros, also while it is in use."""
        subprocess.check_call(["fallocate", "--punch-hole", f"--length={self.image.stat().st_size}", self.image])


def kdev(loops: list[Loop]) -> Tier:
    return {"class": "kdev", "bdev_list": [loop.path for loop in loops]}


class Node(System):
    """One engine with a server file of its own."""

    def __init__(self, folder: Path, top: dict[str, Any], engine: dict[str, Any], programs: Path | None) -> None:
        super().__init__(folder, programs)
        self.file, self.top, self.engine = folder.with_suffix(".yml"), top, engine
        self.process: subprocess.Popen[bytes] | None = None

    def configure(self, *tiers: Tier) -> None:
        storage = [{"class": "ram", "scm_mount": self.folder, "scm_size": 1}, *tiers]
        self.file.write_text(json.dumps({**self.top, "engines": [{**self.engine, "storage": storage}]}, default=str))

    def launch(self) -> None:
        with open(f"{self.folder}.log", "ab") as log:
            self.process = subprocess.Popen(["daos_engine", "--config", self.file], env=self.environment, stdout=log, stderr=log)

    def await_answer(self, *command: str) -> None:
        def answers() -> bool:
            assert self.process and self.process.poll() is None, f"the engine has ended:\n{self.logs()}"
            return self.run("dmg", *command, check=False).returncode == 0

        wait_until("the engine answers", answers)

    def start(self) -> None:
        self.launch()
        self.await_answer("system", "query")

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        if self.process:
            self.process.send_signal(how)
            self.process.wait(TIMEOUT_SECONDS)
            self.process = None

    def refused(self, *command: str | Path) -> str:
        """The output of a command that must fail."""
        done = self.run(*command, check=False)
        assert done.returncode == 1, done
        return done.stdout + done.stderr

    def drives(self, state: str = "normal") -> list[dict[str, Any]]:
        """Those of the whole system that are in this state."""
        answer = json.loads(self.run("dmg", "-j", "storage", "query", "list-devices", check=False).stdout)
        return [drive for drive in (answer["response"] or {"drives": []})["drives"] if drive["state"] == state]


class Rack(ExitStack):
    """Makes devices and engines in a folder, and removes them at its end."""

    def __init__(self, folder: Path, programs: Path | None = None) -> None:
        super().__init__()
        self.folder, self.programs = folder, programs
        self.nodes: list[Node] = []
        self.devices = self.enter_context(ExitStack())

    def loop(self, size: int = 1024 * MIB, sector: int = 4096) -> Loop:
        loop = Loop(self.folder / f"{len(list(self.folder.glob('*.img')))}.img", size, sector)
        self.devices.callback(loop.detach)
        return loop

    def pmem(self, size: int = 256 * MIB) -> Tier:
        point = self.folder / f"pmem{len(list(self.folder.glob('pmem*')))}"
        point.mkdir()
        subprocess.check_call(["mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", point])
        self.devices.callback(subprocess.check_call, ["umount", "--lazy", point])
        return {"class": "dcpm", "scm_mount": point, "scm_emulated": True}

    def node(self, *tiers: Tier, top: dict[str, Any] | None = None, **engine: int) -> Node:
        """An engine that does not run yet."""
        node = Node(
            self.folder / f"engine{len(self.nodes)}", top or {}, {"targets": 2, "fabric_iface_port": 0, **engine}, self.programs
        )
        node.configure(*tiers)
        self.nodes.append(node)
        self.callback(node.stop)
        return node

    def network(self, replicas: int, copies: int = 1) -> tuple[int, dict[str, Any]]:
        """The first of some free ports, 8 for each engine; and the keys of a system."""
        ports, secret = Cluster(self.folder / "ports"), self.folder / "secret"
        first = ports._reserve_ports()
        self.callback(ports.stop)
        secret.touch(0o600)
        secret.write_text("c2VjcmV0IG9mIGEgdGVzdCwgYW5kIG5vIG90aGVyIQ==\n")
        return first, {
            "copies": copies,
            "secret_file": secret,
            "mgmt_svc_replicas": [f"127.0.0.1:{first + 8 * rank}" for rank in range(replicas)],
        }

    def system(self, layouts: list[list[Tier]], replicas: int = 3, copies: int = 1) -> list[Node]:
        """An engine for each layout, formatted and serving."""
        first, top = self.network(replicas, copies)
        nodes = [
            self.node(*tiers, top=top, targets=1, first_core=rank % 2, fabric_iface_port=first + 8 * rank)
            for rank, tiers in enumerate(layouts)
        ]
        for node in nodes:
            node.start()
        formats = [
            subprocess.Popen(["dmg", "storage", "format"], env=node.environment, stdout=subprocess.DEVNULL) for node in nodes
        ]
        assert not any(process.wait(TIMEOUT_SECONDS) for process in formats)
        for node in nodes:
            node.await_answer("pool", "list")
        return nodes
