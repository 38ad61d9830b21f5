"""A mount's kernel caches pages and sizes. They must not hide or destroy what another mount has written."""

import fcntl
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest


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
