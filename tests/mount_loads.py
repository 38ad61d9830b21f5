"""Programs that work on a mount until they are told to end. Each fails if a call fails, or if it finds wrong data."""

import fcntl
import itertools
import mmap
import multiprocessing
import os
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from multiprocessing.synchronize import Event
from pathlib import Path

from cluster import REPOSITORY, TIMEOUT_SECONDS

NAMES = 3000
Rounds = Iterator[int]
# It gets the mount that is handed over, a second mount of the same files, and the numbers of its rounds.
Load = Callable[[Path, Path, Rounds], None]


def fio(root: Path, _: Path, rounds: Rounds) -> None:
    usual = ["fio", "--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0", f"--directory={root}", "--output=/dev/null"]
    large = ["--name=large", "--rw=write", "--bs=1M", "--size=8M", "--ioengine=libaio", "--direct=1", "--iodepth=4"]
    for number in rounds:
        small = ["--name=small", "--rw=randwrite", "--bs=4k", "--size=512k"]
        subprocess.run([*usual, f"--randseed={number}", *large, *small], check=True)


def appends(root: Path, other: Path, rounds: Rounds) -> None:
    lines = []
    with open(root / "log", "ab", buffering=0) as log:
        for number in rounds:
            lines.append(b"line %d\n" % number)
            assert log.write(lines[-1]) == len(lines[-1])
            time.sleep(0.002)
    assert (other / "log").read_bytes() == b"".join(lines)


def tar(root: Path, _: Path, rounds: Rounds) -> None:
    script = 'tar -C "$0" -c docs | tar -x; diff -r "$0/docs" docs; rm -r docs'
    for _number in rounds:
        subprocess.run(["bash", "-eo", "pipefail", "-c", script, REPOSITORY], cwd=root, check=True)


def sqlite(root: Path, other: Path, rounds: Rounds) -> None:
    with closing(sqlite3.connect(root / "db", isolation_level=None)) as database:
        database.execute("CREATE TABLE rows (number, value)")
        numbers = [database.execute("INSERT INTO rows VALUES (?, randomblob(300))", (number,)).lastrowid for number in rounds]
    with closing(sqlite3.connect(other / "db")) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert database.execute("SELECT count(*) FROM rows").fetchone() == (len(numbers),)


def listing(root: Path, _: Path, rounds: Rounds) -> None:
    (root / "many").mkdir()
    for number in range(NAMES):
        (root / "many" / str(number)).touch()
    for _number in rounds:
        names = []
        for entry in os.scandir(root / "many"):
            names.append(int(entry.name))
            time.sleep(0.0005)
        assert sorted(names) == list(range(NAMES))


def mapping(root: Path, other: Path, rounds: Rounds) -> None:
    """Each direct write has the kernel drop pages, for which that needs answers of the mount."""
    with open(root / "mapped", "w+b", buffering=0) as file:
        file.truncate(1 << 16)
        with mmap.mmap(file.fileno(), 0) as memory:
            for number in rounds:
                value = number.to_bytes(8, "little")
                memory[8192:8200] = value
                os.pwrite(file.fileno(), value, 8200)
                assert memory[8192:8208] == 2 * value
                time.sleep(0.002)
            memory.flush()
    assert (other / "mapped").read_bytes()[8192:8208] == 2 * value


def is_refused(lock: Callable[[int, int], object], path: Path) -> bool:
    with open(path, "r+b") as file:
        try:
            lock(file.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def locks(root: Path, other: Path, rounds: Rounds) -> None:
    """It holds both kinds of lock. The other mount never gets them, and those who wait get them only in the end."""
    wait = "import fcntl, sys; getattr(fcntl, sys.argv[1])(open(sys.argv[2], 'r+'), fcntl.LOCK_EX)"
    with open(root / "locked", "wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        fcntl.lockf(file, fcntl.LOCK_EX)
        waiters = [subprocess.Popen(["python3", "-c", wait, kind, root / "locked"]) for kind in ("flock", "lockf")]
        for _number in rounds:
            assert is_refused(fcntl.flock, other / "locked") and is_refused(fcntl.lockf, other / "locked")
            assert [waiter.poll() for waiter in waiters] == [None, None]
    assert [waiter.wait(TIMEOUT_SECONDS) for waiter in waiters] == [0, 0]


ALL = [fio, appends, tar, sqlite, listing, mapping, locks]


def _work(load: Load, root: Path, other: Path, begun: Event, ends: Event) -> None:
    def rounds() -> Rounds:
        for number in itertools.count():
            begun.set()
            yield number
            if ends.is_set():
                return

    try:
        load(root, other, rounds())
    finally:
        begun.set()


@contextmanager
def under(loads: Sequence[Load], root: Path, other: Path) -> Iterator[None]:
    """Runs each in a process of its own, for the time of the block."""
    context = multiprocessing.get_context("fork")
    ends, events = context.Event(), [context.Event() for _ in loads]
    processes = [
        context.Process(target=_work, name=load.__name__, args=(load, root, other, begun, ends))
        for load, begun in zip(loads, events, strict=True)
    ]
    try:
        for process in processes:
            process.start()
        assert all(begun.wait(TIMEOUT_SECONDS) for begun in events)
        yield
        ends.set()
        for process in processes:
            process.join(TIMEOUT_SECONDS)
        assert {process.name: process.exitcode for process in processes if process.exitcode != 0} == {}
    finally:
        for process in processes:
            process.kill()
