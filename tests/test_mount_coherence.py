"""A mount's kernel caches pages and sizes. They must not hide or destroy what another mount has written."""

import fcntl
import os
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

both_kernels = pytest.mark.parametrize("old_kernel", [False, True], ids=["new kernel", "old kernel"])


def test_sqlite_in_wal_mode_waits_for_the_other_mount(home):
    """Each mount had its own copy of the mapped WAL index, and half of the committed rows were lost."""
    one, two = home.mount(), home.mount()

    def connect(root):
        return closing(sqlite3.connect(root / "db", isolation_level=None))

    def insert(root):
        with connect(root) as database:
            database.execute("insert into rows values (0)")

    with ThreadPoolExecutor() as threads:
        with connect(one) as first:
            first.execute("pragma journal_mode=wal")
            first.execute("create table rows (number)")
            insert(one)
            second = threads.submit(insert, two)
            with pytest.raises(TimeoutError):
                second.result(0.5)
            first.execute("insert into rows values (0)")
        second.result()
    with connect(one) as database:
        assert database.execute("select count(*) from rows").fetchone() == (3,)


@pytest.mark.parametrize(("name", "byte"), [("db-shm", 127), ("db", 128)])
def test_other_shared_locks_span_mounts(home, name, byte):
    with open(home.mount() / name, "w+b") as first, open(home.mount() / name, "rb") as second:
        for file in first, second:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, byte, os.SEEK_SET)


@contextmanager
def repeated(*calls):
    """Repeats each call in a thread of its own."""
    is_over = threading.Event()

    def repeat(call):
        while not is_over.is_set():
            call()

    with ThreadPoolExecutor(len(calls)) as threads:
        running = [threads.submit(repeat, call) for call in calls]
        try:
            yield
        finally:
            is_over.set()
        for one in running:
            one.result()


@both_kernels
def test_a_read_sees_a_write_that_has_grown_the_file(home, old_kernel):
    """Only the answer to GETATTR told the kernel of the change, and it discards that answer if another one has come meanwhile."""
    written, read = (home.mount(old_kernel=old_kernel) / "file" for _ in range(2))
    written.write_bytes(bytes(64))
    with open(written, "r+b", buffering=0) as writer, open(read, "rb", buffering=0) as reader:
        with repeated(read.stat, *[lambda: os.pread(reader.fileno(), 8, 0)] * 2):
            for count in range(400):
                content = b"%08d" % count * (9 + 2 * count)
                os.pwrite(writer.fileno(), content, 0)
                assert os.pread(reader.fileno(), 1 << 16, 0) == content
