"""What a program has written stays, whoever else has the file open and whatever crashes."""

import errno
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cluster import wait_until
from mounts import Home


@pytest.fixture
def alone(engine):
    """A file system with default mounts, on an engine that the test may kill."""
    with ExitStack() as mounts:
        yield Home(engine, mounts, writes_back=False)


def crash(engine):
    engine.stop(signal.SIGKILL)
    engine.start()


def requests(engine):
    lines = engine.run("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count").stdout.splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("engine"))


def test_a_crash_forgets_no_writer(alone):
    """The second writer's close stored too small a size, and an append overwrote the first writer's bytes."""
    one, two = alone.mount() / "file", alone.mount() / "file"
    two.write_bytes(b"0" * 10_000)
    with open(one, "r+b", buffering=0) as first:
        with open(two, "r+b", buffering=0) as second:
            os.pwrite(second.fileno(), b"0", 9000)
            os.pwrite(first.fileno(), b"a" * 10_000, 10_000)
            crash(alone.engine)
            os.pwrite(first.fileno(), b"a" * 10_000, 10_000)
            os.pwrite(second.fileno(), b"0", 9000)
        time.sleep(0.3)
        os.pwrite(first.fileno(), b"A" * 20_000, 20_000)
        with open(two, "ab") as log:
            log.write(b"line\n")
    assert two.read_bytes() == b"0" * 10_000 + b"a" * 10_000 + b"A" * 20_000 + b"line\n"


def test_a_log_is_followed_when_it_is_renamed_after_a_crash(alone):
    one, two = alone.mount(), alone.mount()
    (two / "log").write_bytes(b"first\n")
    with open(one / "log", "ab", buffering=0) as log:
        log.write(b"second\n")
        assert (two / "log").stat().st_size == 13
        crash(alone.engine)
        (two / "log").rename(two / "old")
        log.write(b"third\n")
    assert (two / "old").read_bytes() == b"first\nsecond\nthird\n"


def test_an_append_overwrites_no_write_at_the_end(home):
    one, two = home.mount() / "log", home.mount() / "log"
    one.write_bytes(bytes(8192))
    written, ends = [], threading.Event()

    def append():
        with open(two, "ab", buffering=0) as log:
            while not ends.wait(0.002):
                log.write(b"appended-record\n")

    with open(one, "r+b", buffering=0) as file, ThreadPoolExecutor() as pool:
        appender = pool.submit(append)
        try:
            for number in range(1000):
                written.append((os.fstat(file.fileno()).st_size, b"written-%07d\n" % number))
                os.pwrite(file.fileno(), written[-1][1], written[-1][0])
        finally:
            ends.set()
        appender.result()
    data = one.read_bytes()
    assert [offset for offset, record in written if data[offset : offset + 16] != record] == []


def test_large_appends_of_two_mounts_stay_in_one_piece(home):
    size, start = 1_000_000, threading.Barrier(2, timeout=60)
    paths = [home.mount() / "log", home.mount() / "log"]

    def append(path, byte):
        with open(path, "ab", buffering=0) as log:
            for _ in range(8):
                start.wait()
                assert log.write(byte * size) == size

    with ThreadPoolExecutor() as pool:
        list(pool.map(append, paths, [b"a", b"b"]))
    data = paths[0].read_bytes()
    assert len(data) == 16 * size and all(data.count(data[at], at, at + size) == size for at in range(0, len(data), size))


def test_the_time_follows_the_writes_of_a_killed_program(alone, python_site):
    path = alone.mount() / "image"
    path.write_bytes(bytes(1 << 20))
    program = f"""import daos, sys
file = daos.connect().pool("tank").open("{alone.label}").mount().open("/image", "r+")
for line in sys.stdin: print(file.write(65536, line.encode()))"""
    environment = {**alone.engine.environment, "PYTHONPATH": str(python_site)}
    times = []
    with subprocess.Popen(
        [sys.executable, "-uc", program], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as writer:
        for _ in range(2):
            # Until a file's time is stored, it counts in ticks of 100 ms.
            time.sleep(0.11)
            writer.stdin.write(b"line\n")
            writer.stdin.flush()
            assert writer.stdout.readline()
            times.append(path.stat().st_mtime_ns)
        writer.kill()
    assert times[0] < times[1] == path.stat().st_mtime_ns


def test_python_ends_its_writing_of_a_file(alone, daos):
    engine, url = alone.engine, f"daos://tank/{alone.label}/file"
    with daos.connect(engine.folder).pool("tank") as pool, pool.open(alone.label) as container:
        for size in (200_000, 10):
            with container.mount().open("/file", "w") as file:
                file.write(0, b"x" * size)
            # Changes within one tick of 100 ms share an epoch, and so are one version.
            time.sleep(0.11)
    # A file that is being written has no version.
    assert "200000" in engine.run("daos", "filesystem", "versions", url).stdout


def test_a_write_to_a_sparse_file_does_not_measure_it_again(alone):
    path = alone.mount() / "image"

    def write(block):
        with open(path, "r+b", buffering=0) as file:
            os.pwrite(file.fileno(), b"x" * 4096, block << 20)

    path.touch()
    os.truncate(path, 1 << 30)
    write(1)
    before = requests(alone.engine)
    for block in range(2, 22):
        write(block)
    assert path.stat().st_blocks * 512 == 21 * 4096
    assert requests(alone.engine) - before < 20 * 20


def test_an_open_file_of_a_received_container_is_of_one_snapshot(alone, daos, folder):
    engine, source, half = alone.engine, alone.mount(), 1 << 20

    def ship(letter, *since):
        (source / "rewritten").write_bytes(letter * 2 * half)
        (source / "new").write_bytes(letter * 2 * half)
        (source / "new").rename(source / "replaced")
        snapshot = letter.decode()
        engine.run("daos", "container", "create-snap", "tank", alone.label, "--snap", snapshot)
        engine.run("daos", "container", "send", "tank", alone.label, "--snap", snapshot, *since, "--output", folder / snapshot)
        engine.run("daos", "container", "receive", "tank", "copy", "--input", folder / snapshot)

    (source / "same").write_bytes(b"a" * 2 * half)
    ship(b"a")
    with ExitStack() as stack:
        copy = stack.enter_context(engine.mounted("tank/copy", "--read-only"))
        library = stack.enter_context(stack.enter_context(daos.connect(engine.folder).pool("tank")).open("copy")).mount()
        files = {name: stack.enter_context(open(copy / name, "rb", buffering=0)) for name in ("same", "rewritten", "replaced")}
        own = stack.enter_context(library.open("/rewritten", "r"))
        assert all(file.read(half) == b"a" * half for file in files.values())
        ship(b"b", "--since", "a")
        wait_until("a new open has the new snapshot", lambda: (copy / "rewritten").read_bytes() == b"b" * 2 * half)
        wait_until("so has the library", lambda: library.read("/rewritten") == b"b" * 2 * half)
        assert files.pop("same").read(half) == b"a" * half
        for file in files.values():
            with pytest.raises(OSError) as refused:
                file.read(half)
            assert refused.value.errno == errno.ESTALE
        with pytest.raises(FileNotFoundError):
            own.read(half, half)
