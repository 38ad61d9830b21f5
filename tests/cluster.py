"""Engines as processes, for tests: `Engine` is one development engine, `Cluster` a system of several.

Tests get them from the fixtures in `conftest.py`. Nothing here sleeps for a fixed time: `wait_until` polls a condition.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

REPOSITORY = Path(__file__).resolve().parent.parent
# Generous, because tests share two cores. No test measures time with it.
TIMEOUT_SECONDS = 180.0
# Blocks of ports as scripts/cluster.sh uses them.
PORT_BLOCKS = range(20000, 30240, 256)

Argument = str | bytes | int | Path
T = TypeVar("T")


def programs() -> Path:
    """The folder of the programs under test."""
    return Path(os.environ.get("DAOS_PROGRAMS", REPOSITORY / "target/debug")).resolve()


def lay_out_python_package(site: Path, programs_folder: Path | None = None) -> None:
    """Puts the Python package `daos` into the folder `site`, as a wheel would, but without the wheel's metadata."""
    shutil.copytree(REPOSITORY / "client/python/python/daos", site / "daos", ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    (site / "daos/_daos.abi3.so").symlink_to(((programs_folder or programs()) / "lib_daos.so").resolve(strict=True))


def detach_everywhere(point: Path) -> None:
    """Ends the copies of an unmounted mount. The mount namespace of another test may have one, and would keep `dfuse` running."""
    with suppress(OSError):
        point.rmdir()
        point.mkdir()


def wait_until(what: str, condition: Callable[[], T], seconds: float = TIMEOUT_SECONDS) -> T:
    """Polls `condition` until it returns something true, and returns that."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds:.0f} s until {what}")
        time.sleep(0.05)
    return result


@contextmanager
def frozen(process: subprocess.Popen[bytes]) -> Iterator[None]:
    process.send_signal(signal.SIGSTOP)
    try:
        # Its other threads answer on until one of them has taken the signal.
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def data_may_fail(pool: Any) -> int:
    """What the data survives, by the response of `dmg pool query`. Release 0.2.0 calls that `may_fail`."""
    return int(pool["copies"].get("data_may_fail", pool["copies"]["may_fail"]))


class System:
    """A folder of engines, and the programs that talk to them."""

    def __init__(self, folder: Path, programs_folder: Path | None = None) -> None:
        self.folder = folder
        self.programs = programs_folder or programs()

    @property
    def environment(self) -> dict[str, str]:
        """What a process needs to find the programs and this system."""
        path = f"{self.programs}:{os.environ['PATH']}"
        return {**os.environ, "PATH": path, "DAOS_DIR": str(self.folder), "DAOS_PROGRAMS": str(self.programs)}

    def run(self, *command: Argument, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end. With `check` a failure raises an error that holds the command's output."""
        words = [word if isinstance(word, bytes) else str(word) for word in command]
        options = {"env": self.environment, "timeout": TIMEOUT_SECONDS, **options}
        done = subprocess.run(words, capture_output=True, text=True, errors="surrogateescape", check=False, **options)
        if check and done.returncode != 0:
            raise AssertionError(f"{words} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done

    def json(self, program: str, *arguments: Argument) -> Any:
        """The response of `daos -j` or `dmg -j`."""
        return json.loads(self.run(program, "-j", *arguments).stdout)["response"]

    @contextmanager
    def mounted(self, container: str, *options: str) -> Iterator[Path]:
        """Mounts `POOL/CONTAINER` on a new folder."""
        point = self.folder.parent / f"mount-{time.monotonic_ns()}"
        point.mkdir()
        self.run("dfuse", *options, container, point)
        try:
            yield point
        finally:
            self.run("umount", "--lazy", point)
            detach_everywhere(point)

    def afar(self) -> dict[str, str]:
        """The environment of a client on a machine without an engine. It has root's key if the system needs one."""
        system = json.loads((self.folder / "daos.json").read_text())
        for target in (target for rank in system["ranks"] for target in rank["targets"]):
            target["addresses"] = [address for address in target["addresses"] if not address.startswith("local")]
        agent, key = self.folder.parent / "afar.json", self.folder.parent / "key"
        agent.write_text(json.dumps(system))
        if system.get("secured"):
            key.touch(0o600)
            key.write_text(self.json("dmg", "user", "add", "root")["key"])
        environment = {name: value for name, value in self.environment.items() if name != "DAOS_DIR"}
        return {**environment, "DAOS_AGENT_FILE": str(agent), "DAOS_KEY_FILE": str(key)}

    def logs(self) -> str:
        """The last lines of each engine's log."""
        files = sorted(self.folder.parent.glob(f"{self.folder.name}.log")) + sorted(self.folder.glob("*.log"))
        tails = (f"--- {log}\n" + "".join(log.read_text(errors="replace").splitlines(True)[-30:]) for log in files)
        return "\n".join(tails)


class Engine(System):
    """One development engine. `arguments` follow `daos_engine --dev`."""

    def __init__(self, folder: Path, *arguments: str, programs_folder: Path | None = None) -> None:
        super().__init__(folder, programs_folder)
        self.arguments = arguments or ("--targets", "2", "--size", "2GiB")
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts the engine, and waits until it serves."""
        with open(f"{self.folder}.log", "ab") as log:
            command = ["daos_engine", "--dev", *self.arguments]
            process = subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.process = process

        def serves() -> bool:
            assert process.poll() is None, f"the engine has ended:\n{self.logs()}"
            return self.run("dmg", "system", "query", check=False).returncode == 0

        wait_until("the engine serves", serves)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Ends the engine if it runs. `SIGKILL` is a crash."""
        if self.process is not None:
            self.process.send_signal(how)
            self.process.send_signal(signal.SIGCONT)
            self.process.wait(TIMEOUT_SECONDS)
            self.process = None


class Cluster(System):
    """Several engines, run by scripts/cluster.sh."""

    def __init__(self, folder: Path, programs_folder: Path | None = None) -> None:
        super().__init__(folder, programs_folder)
        self.reservation: socket.socket | None = None

    def start(self, engines: int, copies: int | None = 0, size_gib: int = 2, targets: int = 1) -> None:
        """Makes a new system, and waits until all its engines serve. With `copies=None` the server files name none."""
        settings = {
            "COPIES": "" if copies is None else copies,
            "SIZE": size_gib,
            "TARGETS": targets,
            "FIRST_PORT": self._reserve_ports(),
        }
        self.control("up", engines, **{name: str(value) for name, value in settings.items()})

    def control(self, *command: Argument, **settings: str) -> None:
        """A command of scripts/cluster.sh, such as `kill 1`, `start 1` or `wipe 2`."""
        script = REPOSITORY / "scripts/cluster.sh"
        self.run(script, *command, "--dir", self.folder, env={**self.environment, **settings})

    def status(self) -> str:
        """One line for each engine, with its process."""
        return self.run(REPOSITORY / "scripts/cluster.sh", "status", "--dir", self.folder).stdout

    def wait_for_copies(self, pool: str, may_fail: int = 1) -> None:
        """Waits until the data of `pool` would survive the loss of `may_fail` engines."""
        wait_until("all copies are in sync", lambda: data_may_fail(self.json("dmg", "pool", "query", pool)) >= may_fail)

    def vpools(self, pool: str) -> list[dict[str, Any]]:
        """The vpools of `pool`, by ordinal."""
        return list(self.json("dmg", "pool", "query", "--vpools", pool)["vpools"])

    def wait_for_vpools(self, pool: str, what: str, holds: Callable[[dict[str, Any]], object]) -> list[dict[str, Any]]:
        """Waits until `holds` is true of each vpool of `pool`, and returns them."""
        return wait_until(what, lambda: vpools if all(map(holds, vpools := self.vpools(pool))) else [])

    def stop(self) -> None:
        """Stops all engines."""
        if self.folder.exists():
            self.control("down")
        if self.reservation is not None:
            self.reservation.close()

    def _reserve_ports(self) -> int:
        """Takes a block of ports by listening on its last one, which no engine uses."""
        for first in PORT_BLOCKS:
            try:
                self.reservation = socket.create_server(("127.0.0.1", first + 255))
            except OSError:
                continue
            if not self.run("ss", "-Htln", f"sport >= :{first} and sport < :{first + 255}").stdout:
                return first
            self.reservation.close()
        raise OSError("all blocks of ports are in use")
