"""Engines in memory, programs that move data on command, and the processor time of both: the parts of bandwidth.py."""

import mmap
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import builds
from builds import LIBRARY, REPOSITORY

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Cluster, System, lay_out_python_package, wait_until
from configured import Configured
from mounts import server_of

MIB = 1 << 20
MADV_POPULATE_WRITE = 23
PACKAGES = (*builds.PACKAGES, "daos-capi", "daos-s3", "daos-python")
PROGRAMS = ("daos_engine", "daos", "dmg", "dfuse", "daos_s3", "transfers", LIBRARY, "lib_daos.so")
# Engines, and copies.
CLUSTERS = {"encoded": (6, 2), "replicated": (3, 1)}
WORKER = REPOSITORY / "bench/transfers.py"


def programs_of(build: str) -> Path:
    """A folder with `PROGRAMS`. `build` is that folder, or a commit. One without the program `transfers` gets that of this checkout."""
    if Path(build).is_dir():
        return builds.programs_of(build, PROGRAMS)
    tree = builds.tree_of(build)
    if not (source := tree / "bench/src/bin/transfers.rs").exists():
        shutil.copy(REPOSITORY / "bench/src/bin/transfers.rs", source)
    print(f"building {build} in {tree} (some minutes, once)", file=sys.stderr)
    chosen = (f"--package={package}" for package in PACKAGES)
    return builds.build_in(tree, *chosen)


def thread_seconds(pid: int) -> dict[int, float]:
    """The processor time of each thread of a process."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            times[int(task.name)] = int((task / "schedstat").read_text().split()[0]) / 1e9
    return times


def process_seconds(pid: int) -> float:
    """That of all its threads, those that have ended too."""
    return time.clock_gettime((~pid << 3) | 2)


def page_faults(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[7])


@dataclass(frozen=True)
class Cost:
    """Of one GiB. Times are seconds. `client` is the process with our client, and `whole` adds the engines and a program on a mount."""

    whole: float
    client: float
    main_thread: float
    data_threads: tuple[float, ...]
    page_faults: float
    elapsed: float


@contextmanager
def metered(client: int, others: Sequence[int], moved: int) -> Iterator[list[Cost]]:
    """The list has the cost of the block afterwards."""
    pids, scale = [client, *others], (1 << 30) / moved
    cost: list[Cost] = []
    threads, faults = thread_seconds(client), page_faults(client)
    processes, begun = list(map(process_seconds, pids)), time.monotonic()
    yield cost
    elapsed = time.monotonic() - begun
    used = [(process_seconds(pid) - before) * scale for pid, before in zip(pids, processes, strict=True)]
    by_thread = {thread: (now - threads.get(thread, 0)) * scale for thread, now in thread_seconds(client).items()}
    data = [part for thread, part in by_thread.items() if "daos-data" in Path(f"/proc/{client}/task/{thread}/comm").read_text()]
    cost.append(Cost(sum(used), used[0], by_thread[client], tuple(data), (page_faults(client) - faults) * scale, elapsed * scale))


class Worker:
    """A program `transfers`. `client` is the process with our client: that program, or `dfuse`."""

    def __init__(self, process: subprocess.Popen[str], client: int) -> None:
        self.process, self.client = process, client
        self._await("ready")

    def begin(self, kind: str, length: int, calls: int, depth: int, span: int) -> None:
        assert self.process.stdin
        print(kind, length, calls, depth, span, file=self.process.stdin, flush=True)

    def finish(self) -> None:
        self._await("done")

    def run(self, kind: str, length: int, calls: int, depth: int, span: int) -> None:
        self.begin(kind, length, calls, depth, span)
        self.finish()

    def _await(self, word: str) -> None:
        assert self.process.stdout
        assert self.process.stdout.readline() == f"{word}\n", f"{self.process.args!r} has failed"


class Rig:
    """A system of one build with the pool `tank`. Each `way` but `local` and `tcp` is encrypted. Those of `CLUSTERS` have several engines."""

    def __init__(self, stack: ExitStack, programs: Path, way: str, targets: int, has_fresh_pages: bool = False) -> None:
        self.folder, self.programs = Path(stack.enter_context(tempfile.TemporaryDirectory())), programs
        # How scattered small pages are would change the cost of a read by a third.
        subprocess.check_call(["mount", "-t", "tmpfs", "-o", "huge=within_size,mode=700", "rig", self.folder])
        stack.callback(subprocess.check_call, ["umount", "--lazy", self.folder])
        self.secret = self.folder / "secret"
        self.file_class = "EC_4P2GX" if way == "encoded" else "SX"
        self.system = self._start_cluster(stack, *CLUSTERS[way]) if way in CLUSTERS else self._start_engine(stack, way, targets)
        self.system.run("dmg", "pool", "create", "--size", "2GiB", "tank")
        if isinstance(self.system, Cluster):
            self.system.wait_for_copies("tank", CLUSTERS[way][1])
        elif not has_fresh_pages:
            self.populate("pools/*/*/*")
        environment = self.system.environment if way == "local" else self.system.afar()
        self.environment = {**environment, "PYTHONPATH": str(self.folder), "LD_LIBRARY_PATH": str(self.folder)}
        self.engines = list(map(int, self.system.run("pgrep", "--full", f"^daos_engine .*{self.folder}").stdout.split()))
        if (programs / "lib_daos.so").exists():
            lay_out_python_package(self.folder, programs)
        (self.folder / "libdaos.so.2").symlink_to(programs / LIBRARY)
        headers = REPOSITORY / "client/capi/include"
        self.system.run("cc", "-O2", "-I", headers, WORKER.with_suffix(".c"), "-o", self.folder / "c", programs / LIBRARY)

    def populate(self, pattern: str) -> None:
        """Gives these files of the engine all their pages. The first write to a page of a tmpfs costs more than all else."""
        for path in self.system.folder.glob(pattern):
            with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
                pages.madvise(MADV_POPULATE_WRITE)

    def _start_engine(self, stack: ExitStack, way: str, targets: int) -> System:
        node = Configured(self.folder)
        node.programs = self.programs
        self.secret.touch(0o600)
        self.secret.write_text(secrets.token_hex(32))
        node.write(f"secret_file: {self.secret}\nbulk_encryption: {'off' if way in ('local', 'tcp') else 'required'}")
        drive = f"  - class: file\n    bdev_list: [{node.folder}/blocks]\n    bdev_size: 3\n"
        node.file.write_text(node.file.read_text().replace("targets: 1", f"targets: {targets}") + drive)
        stack.enter_context(node.running())
        node.run("dmg", "storage", "format")
        wait_until("pools are served", lambda: node.run("dmg", "pool", "list", check=False).returncode == 0)
        return node

    def _start_cluster(self, stack: ExitStack, engines: int, copies: int) -> System:
        cluster = Cluster(self.folder / "engines", self.programs)
        stack.callback(cluster.stop)
        cluster.start(engines, copies, size_gib=3)
        return cluster

    def cluster(self) -> Cluster:
        assert isinstance(self.system, Cluster)
        return self.system

    @contextmanager
    def container(self) -> Iterator[str]:
        name = f"c{time.monotonic_ns()}"
        self.system.run("daos", "container", "create", "tank", name, "--type", "POSIX", "--file-oclass", self.file_class)
        yield name
        self.system.run("daos", "container", "destroy", "--force", "tank", name)

    @contextmanager
    def worker(self, interface: str, container: str, threads: int = 0) -> Iterator[Worker]:
        """`interface` is `C`, `Rust`, `Python` or `mount`. It works on the container's `file`."""
        environment, point = {**self.environment, "DAOS_DATA_THREADS": str(threads)}, self.folder / "mount"
        starts: dict[str, list[str | Path]] = {
            "C": [self.folder / "c"],
            "Rust": ["transfers"],
            "Python": [sys.executable, WORKER],
        }
        with ExitStack() as stack:
            mount = None
            if interface not in starts:
                point.mkdir(exist_ok=True)
                mount = stack.enter_context(subprocess.Popen(["dfuse", "-f", f"tank/{container}", point], env=environment))
                stack.callback(mount.terminate)
                wait_until("the mount is there", lambda: os.path.ismount(point))
            command = [*starts["Python"], point / "file"] if mount else [*starts[interface], "tank", container]
            process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            yield Worker(process, server_of(mount.pid) if mount else process.pid)
