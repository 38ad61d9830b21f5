"""Large reads and writes of mounts, C and Python: with data threads, with lent memory, and on each fabric."""

import fcntl
import mmap
import os
import random
import re
import secrets
import signal
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS, programs, wait_until
from configured import Configured
from mounts import Home

MIB = 1 << 20
TARGETS = 2


class Node(Configured):
    """An engine whose clients reach it in one way."""

    def __init__(self, parent, way):
        super().__init__(parent)
        self.way, self.remote = way, None
        (secret := parent / "secret").touch(0o600)
        secret.write_text(secrets.token_hex(32))
        self.write(f"secret_file: {secret}\nbulk_encryption: {'required' if way == 'encrypted' else 'off'}")
        drive = f"  - class: file\n    bdev_list: [{self.folder}/blocks]\n    bdev_size: 1\n"
        self.file.write_text(self.file.read_text().replace("targets: 1", f"targets: {TARGETS}") + drive)

    @property
    def environment(self):
        return self.remote or super().environment

    def pid(self):
        return int(self.run("pgrep", "--full", f"^daos_engine --config {self.file}").stdout)


@pytest.fixture(scope="module", params=["local", "tcp", "encrypted"])
def node(request, tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("n"), request.param)
    with node.running():
        node.run("dmg", "storage", "format")
        wait_until("pools are served", lambda: node.run("dmg", "pool", "list", check=False).returncode == 0)
        node.run("dmg", "pool", "create", "--size", "90%", "tank")
        node.remote = None if node.way == "local" else node.afar()
        yield node


@contextmanager
def home_of(system, writes_back=False):
    with ExitStack() as mounts:
        yield Home(system, mounts, writes_back)


@pytest.fixture(scope="module")
def lending(tmp_path_factory):
    folder, library = tmp_path_factory.mktemp("c"), programs() / "libdaos_capi.so"
    (folder / "libdaos.so.2").symlink_to(library)
    source, headers = REPOSITORY / "client/capi/tests/lending.c", REPOSITORY / "client/capi/include"
    subprocess.check_call(
        ["cc", "-Wall", "-Werror", "-pthread", "-I", headers, source, "-o", folder / "lending", library, f"-Wl,-rpath,{folder}"]
    )
    return folder / "lending"


def data_threads(pid):
    """The status of each."""
    statuses = (path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return [status for status in statuses if status.startswith("Name:\tdaos-data-")]


def write_at(path, offset, data):
    """From aligned memory, so that the kernel sends whole cells."""
    with mmap.mmap(-1, len(data)) as memory, open(os.open(path, os.O_WRONLY | os.O_CREAT), "wb", buffering=0) as file:
        memory.write(data)
        assert os.pwrite(file.fileno(), memory, offset) == len(data)


@pytest.mark.parametrize("writes_back", [False, True])
def test_a_mount_moves_large_files_by_its_threads(node, writes_back):
    with home_of(node, writes_back) as home:
        one, other = home.mount("--data-threads", "3"), home.mount("-o", "data-threads=4")
        (one / "small").write_bytes(bytes(100_000))
        assert (other / "small").read_bytes() == bytes(100_000)
        assert data_threads(home.server(one)) == []

        files = {str(number): random.Random(number).randbytes(5 * MIB + number * 4321) for number in range(4)}
        with ThreadPoolExecutor(4) as callers:
            list(callers.map(lambda name: write_at(one / name, 0, files[name]), files))
            assert all(callers.map(lambda name: (other / name).read_bytes() == files[name], files))
        # The main thread reads the device again.
        for number in range(40):
            (one / f"folder{number}").mkdir()

        for point, count in [(one, 3), (other, 4)]:
            pid = home.server(point)
            masks = [int(re.search(r"SigBlk:\t(\w+)", status)[1], 16) for status in data_threads(pid)]
            assert len(masks) == count and all(
                mask >> (signal.SIGTERM - 1) & 1 > mask >> (signal.SIGSEGV - 1) & 1 for mask in masks
            )
            sockets = node.run("ss", "-Hnp", "--tcp", "state", "established").stdout.splitlines()
            peers = [line.split()[3] for line in sockets if f"pid={pid}," in line]
            assert max(map(peers.count, peers), default=0) == (0 if node.way == "local" else 2)
            assert home.unmount(point) == 0


@pytest.mark.parametrize("threads", ["0", "2"])
@pytest.mark.parametrize("story", ["ends", "fork", pytest.param("late", marks=pytest.mark.slow)])
def test_c_lends_its_memory_for_the_call_alone(node, lending, story, threads):
    variables = {"DAOS_DATA_THREADS": threads, **({"DAOS_TIMEOUT": "3"} if story == "late" else {})}
    engine = node.pid()
    with home_of(node) as home:
        try:
            node.run(lending, "tank", home.label, story, engine, env={**node.environment, **variables}, timeout=TIMEOUT_SECONDS)
        finally:
            os.kill(engine, signal.SIGCONT)


PYTHON = """
import daos, os, random, sys
from concurrent.futures import ThreadPoolExecutor
file = daos.connect().pool("tank").open(sys.argv[1]).mount().open("/file", "w")
parts = [random.Random(number).randbytes((3 << 20) + 1) for number in range(4)]
counts = list(map(sys.getrefcount, parts))
with ThreadPoolExecutor(4) as callers:
    list(callers.map(lambda number: file.write(number * len(parts[0]), parts[number]), range(4)))
assert file.read(0, 20 << 20) == b"".join(parts)
assert list(map(sys.getrefcount, parts)) == counts
print(sum("daos-data" in open(f"/proc/self/task/{task}/comm").read() for task in os.listdir("/proc/self/task")))
"""


def test_python_moves_its_bytes_by_threads(node, python_site):
    with home_of(node) as home:
        environment = {**node.environment, "PYTHONPATH": str(python_site), "DAOS_DATA_THREADS": "2"}
        assert node.run(sys.executable, "-c", PYTHON, home.label, env=environment).stdout == "2\n"


def test_a_wrong_number_of_threads_is_refused(shared_engine, python_site, lending, folder):
    environment = {**shared_engine.environment, "PYTHONPATH": str(python_site), "DAOS_DATA_THREADS": "65"}
    for command in [("dfuse", "tank/none", folder), (sys.executable, "-c", PYTHON, "none"), (lending, "tank", "none", "ends")]:
        done = shared_engine.run(*command, env=environment, check=False)
        assert done.returncode == 1 and 'DAOS_DATA_THREADS is "65"; give auto, or a number of threads from 0 to 64' in done.stderr


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(("cores", "callers", "threads"), [(6, 3, 3), (3, 3, 0), (6, 1, 0)])
def test_threads_start_under_the_load_of_several_callers(shared_engine, lending, cores, callers, threads):
    environment = {**shared_engine.environment, "DAOS_FAKED_CORES": str(cores), "DAOS_DATA_THREADS": "auto"}
    with home_of(shared_engine) as home:
        command = [lending, "tank", home.label, "busy", str(callers)]
        with running(command, env=environment, stdout=subprocess.PIPE) as process:
            # 12 GiB, or more until the threads are there.
            assert len(process.stdout.read(4096)) == 4096
            wait_until("the threads have started", lambda: len(data_threads(process.pid)) >= threads)
            assert len(data_threads(process.pid)) == threads and process.poll() is None


def test_a_busy_mount_starts_threads(shared_engine, monkeypatch):
    monkeypatch.setenv("DAOS_FAKED_CORES", "4")
    with home_of(shared_engine) as home, ExitStack() as readers:
        root = home.mount("--data-threads", "auto")
        with (root / "holes").open("wb") as file:
            file.truncate(1 << 40)
        for _ in range(4):
            readers.enter_context(running(["dd", f"if={root}/holes", "iflag=direct", "bs=1M", "of=/dev/null"]))
        wait_until("the threads have started", lambda: len(data_threads(home.server(root))) == 2)


def test_a_mount_of_root_reads_ahead_in_whole_cells(shared_engine):
    with home_of(shared_engine) as home:
        device = home.mount().stat().st_dev
        assert Path(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}/read_ahead_kb").read_text() == "1024\n"


def test_a_delayed_answer_leaves_no_stale_page(home, monkeypatch):
    monkeypatch.setenv("DAOS_FAKED_RING_DELAY", "4000")
    mounts = [home.mount("--data-threads", "2") / "file" for _ in range(2)]
    write_at(mounts[0], 0, bytes(2 * MIB))
    with mounts[1].open("rb", buffering=0) as file:
        for version in range(1, 40):
            # Its pages are on their way when the write comes: through the other mount, or through its own.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            os.posix_fadvise(file.fileno(), 0, 2 * MIB, os.POSIX_FADV_WILLNEED)
            time.sleep(version % 5 / 1000)
            write_at(mounts[version % 2], MIB - 100, bytes([version]) * 200)
            assert os.pread(file.fileno(), 200, MIB - 100) == bytes([version]) * 200


def test_a_lock_does_not_overtake_the_close_that_frees_it(home, monkeypatch):
    monkeypatch.setenv("DAOS_FAKED_RING_DELAY", "10000")
    root, whole = home.mount("--data-threads", "4"), struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 0, 0)
    for _ in range(25):
        with (root / "lock").open("wb") as second:
            with (root / "lock").open("wb") as first:
                fcntl.fcntl(first, fcntl.F_OFD_SETLK, whole)
                # From now on the data threads read the requests.
                write_at(root / "file", MIB, bytes(MIB))
            fcntl.fcntl(second, fcntl.F_OFD_SETLK, whole)


def test_killed_writers_end_although_their_interrupts_come_first(engine, monkeypatch):
    monkeypatch.setenv("DAOS_FAKED_RING_DELAY", "50000")
    with home_of(engine) as home, ExitStack() as stack:
        root = home.mount("--data-threads", "4", "--timeout", "3000")
        names = [root / str(number) for number in range(8)]
        commands = (["dd", "if=/dev/zero", f"of={name}", "bs=256k", "count=200"] for name in names)
        writers = [stack.enter_context(running(command)) for command in commands]
        wait_until("all write", lambda: all(name.exists() and name.stat().st_size > MIB // 2 for name in names))
        # From now on only an interrupt ends a write. Some writes are still in the rings.
        engine.process.send_signal(signal.SIGSTOP)
        stack.callback(engine.process.send_signal, signal.SIGCONT)
        for writer in writers:
            writer.kill()
        for writer in writers:
            writer.wait(TIMEOUT_SECONDS)
