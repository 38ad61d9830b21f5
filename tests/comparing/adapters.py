"""Adapters as processes. `calls` describes their protocol."""

import os
import random
import select
import subprocess
import sys
import threading
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import cast

from cluster import REPOSITORY, TIMEOUT_SECONDS, Engine, System, lay_out_python_package
from mounts import Home

from comparing.calls import SOURCE_BYTES, Answer, Call


class AdapterLost(Exception):
    """An adapter has crashed, or hangs."""


class Adapter:
    """One caller. Paths start at `root`. `client` is the process that holds our client: the adapter, or its `dfuse`."""

    def __init__(self, command: Sequence[str | Path], environment: dict[str, str], root: str, client: int | None) -> None:
        self.process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, umask=0o022)
        assert self.process.stdin and self.process.stdout
        self.requests, self.answers = self.process.stdin, self.process.stdout
        self.root, self.client = root, client or self.process.pid

    def send(self, call: Call, folder: str = "") -> None:
        self._write(call.request(self.root + folder))

    def queue(self, calls: Iterable[Call], folder: str = "") -> None:
        """Has the adapter parse calls that `run` will make."""
        self._write(b"".join(b"+" + call.request(self.root + folder) for call in calls))
        self.ask(Call("umask", permissions=0o022))

    def _write(self, requests: bytes) -> None:
        # `receive` reports the end of the process.
        with suppress(BrokenPipeError):
            self.requests.write(requests)
            self.requests.flush()

    def answers_within(self, seconds: float) -> bool:
        return bool(select.select([self.answers], [], [], seconds)[0])

    def receive(self) -> Answer:
        if not self.answers_within(TIMEOUT_SECONDS):
            raise AdapterLost(f"no answer for {TIMEOUT_SECONDS:.0f} s")
        if not (line := self.answers.readline()):
            raise AdapterLost(f"exit code {self.process.wait()}")
        status, length = line.decode().split()
        return Answer.parse(status, self.answers.read(int(length)))

    def ask(self, call: Call, folder: str = "") -> Answer:
        self.send(call, folder)
        return self.receive()

    def children_seconds(self) -> float:
        """The processor time of the commands that it has run, in steps of a clock tick."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def end(self) -> None:
        with suppress(BrokenPipeError):
            self.requests.close()
        try:
            self.process.wait(5)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait(TIMEOUT_SECONDS)
        self.answers.close()


class Launcher:
    """Starts adapters for a system with the pool `tank`. It keeps their files in the new folder `folder`."""

    def __init__(self, system: System, folder: Path) -> None:
        self.system, self.folder, self.source = system, folder, folder / "source"
        self.compiling = threading.Lock()
        folder.mkdir()
        self.source.write_bytes(random.Random(0).randbytes(SOURCE_BYTES))
        lay_out_python_package(folder, system.programs)
        self.environment = {**system.environment, "PYTHONPATH": f"{folder}:{REPOSITORY / 'tests'}", "PYTHONUTF8": "1"}
        # The environment of the tests has no compiled modules, and each adapter would compile fsspec.
        self.environment["PYTHONPYCACHEPREFIX"] = str(folder / "compiled")
        self.environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def _c_program(self) -> Path:
        program, library = self.folder / "file_calls", self.folder / "libdaos.so.2"
        if program.exists():
            return program
        library.symlink_to(self.system.programs / "libdaos_capi.so")
        options = ["-O2", "-Wall", "-Wextra", "-Werror", f"-I{REPOSITORY}/client/capi/include", f"-Wl,-rpath,{self.folder}"]
        self.system.run("cc", *options, Path(__file__).with_name("file_calls.c"), "-o", program, library)
        return program

    def container(self, stack: ExitStack) -> Home:
        """A new container, which is destroyed when `stack` ends."""
        mounts = ExitStack()
        home = Home(cast(Engine, self.system), mounts, writes_back=False)
        stack.callback(self.system.run, "daos", "container", "destroy", "--force", "tank", home.label)
        stack.enter_context(mounts)
        return home

    def start(self, stack: ExitStack, adapter: str, way: str, place: Home | Path, timeout: int = 60) -> Adapter:
        """An adapter that ends with `stack`. `adapter` and `way` are those of an `Interface`, and `timeout` is in seconds."""
        container, root, client = "", os.fspath(place) if isinstance(place, Path) else "", None
        if isinstance(place, Home):
            container = f"tank/{place.label}"
            if way == "mount":
                point = place.mount("--timeout", str(timeout))
                root, client = str(point), place.server(point)
            elif way == "url":
                root = f"daos://{container}"
        command: list[str | Path]
        if adapter == "rust":
            command = [self.system.programs / "file_calls"]
        elif adapter in ("dfs", "dfs_sys"):
            with self.compiling:
                command = [self._c_program(), adapter]
        else:
            command = [sys.executable, "-m", "comparing.worker", adapter]
        started = Adapter([*command, self.source, container], {**self.environment, "DAOS_TIMEOUT": str(timeout)}, root, client)
        stack.callback(started.end)
        return started
