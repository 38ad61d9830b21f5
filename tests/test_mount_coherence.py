"""A mount's kernel caches pages and sizes. They must not hide or destroy what another mount has written."""

import errno
import fcntl
import mmap
import os
import random
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from test_mount_handles import content, handle_of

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
    with (
        open(written, "r+b", buffering=0) as writer,
        open(read, "rb", buffering=0) as reader,
        repeated(read.stat, *[lambda: os.pread(reader.fileno(), 8, 0)] * 2),
    ):
        for count in range(1500):
            data = b"%08d" % count * (9 + count)
            os.pwrite(writer.fileno(), data, 0)
            assert os.pread(reader.fileno(), 1 << 16, 0) == data


@pytest.fixture
def hidden_dfuse(tmp_path):
    """A `dfuse` in a PID namespace of its own, from which it cannot see the test."""
    program = tmp_path / "hidden-dfuse"
    program.write_text('#!/bin/sh\nexec unshare --pid --fork --kill-child dfuse "$@"\n')
    program.chmod(0o755)
    return program


def test_a_handle_of_an_unseen_caller_never_opens_another_file(home, hidden_dfuse):
    """The mount took such a caller for one with a path, and gave it the file that had taken the name."""
    root, other = home.mount(program=hidden_dfuse), home.mount()
    home.output(other, "echo first >moved; echo first >replaced")
    handles = [handle_of(root / name) for name in ("moved", "replaced")]
    home.output(other, "mv moved away; echo second >moved; echo second >new; mv new replaced")
    for handle in handles * 2:
        with pytest.raises(OSError) as refused:
            content(root, handle)
        assert refused.value.errno == errno.ESTALE
    assert home.output(root, "cat moved replaced away").split() == ["second", "second", "first"]
    assert content(root, handles[0]) == "first\n"


def append_by_flag(file, record):
    os.pwritev(file.fileno(), [record], 0, os.RWF_APPEND)


def append_by_fcntl(file, record):
    fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)
    file.write(record)


@both_kernels
@pytest.mark.parametrize("append", [append_by_flag, append_by_fcntl])
def test_appends_without_the_flag_of_open_keep_all_records(home, old_kernel, append):
    """For RWF_APPEND the kernel sends a plain write at its cached size, which overwrote the other mount's records."""
    paths = [home.mount(old_kernel=old_kernel) / "log" for _ in range(2)]
    records = [b"%07d\n" % number for number in range(200)]
    with open(paths[0], "wb", buffering=0) as one, open(paths[1], "r+b", buffering=0) as two:
        for file, record in zip([one, two] * 10, records[:20], strict=True):
            append(file, record)
        assert paths[0].read_bytes() == b"".join(records[:20])
        with repeated(*(path.stat for path in paths)), ThreadPoolExecutor() as threads:
            list(
                threads.map(
                    lambda file, own: [append(file, record) for record in own], [one, two], [records[20::2], records[21::2]]
                )
            )
        assert sorted(paths[0].read_bytes().splitlines(keepends=True)) == records
        one.truncate(0)
        append(two, b"first")
    assert paths[0].read_bytes() == b"first"


@pytest.mark.parametrize("is_seen", [True, False], ids=["seen caller", "unseen caller"])
def test_a_plain_write_at_the_cached_size_stays_in_place(home, hidden_dfuse, is_seen):
    root, other = home.mount(program="dfuse" if is_seen else hidden_dfuse), home.mount()
    with open(root / "file", "wb", buffering=0) as file:
        file.write(b"aa")
        home.output(other, "printf bbbbbb >>file")
        file.write(b"cc")
        os.pwritev(file.fileno(), [b"dd"], 4, os.RWF_DSYNC)
    assert (other / "file").read_bytes() == b"aaccddbb"


def test_a_write_that_declines_to_append_stays_in_place(home):
    """The request has the flags of the description, so the mount appended a write with RWF_NOAPPEND."""
    path, no_append = home.mount() / "file", 0x20
    with open(path, "ab", buffering=0) as file:
        file.write(b"aaaa")
        try:
            os.pwritev(file.fileno(), [b"b"], 1, no_append)
        except OSError as error:
            assert error.errno == errno.EOPNOTSUPP
            pytest.skip("RWF_NOAPPEND needs Linux 6.9")
    assert path.read_bytes() == b"abaa"


@contextmanager
def mapped(path):
    with open(path, "r+b", buffering=0) as file, mmap.mmap(file.fileno(), 0) as memory:
        yield file, memory


@both_kernels
@pytest.mark.parametrize("before", [b"\0", b"-"], ids=["zeros", "data"])
@pytest.mark.parametrize("second_maps", [True, False], ids=["mapping", "pwrite"])
def test_a_mapping_keeps_the_other_mounts_half_of_a_page(home, old_kernel, before, second_maps):
    """The write-back stored the whole page at the border, with old bytes in place of the other mount's."""
    one, two, reader = (home.mount(old_kernel=old_kernel) / "file" for _ in range(3))
    half = 100_000
    one.write_bytes(before * 2 * half)
    # Pages may be cached before the file is opened for writing.
    one.read_bytes()
    with mapped(one) as (_, first), mapped(two) as (file, second):
        # Most bytes of a number stay as they were, so these are thousands of short changes.
        for left, right in (b"a" + before * 7, b"b" + before * 7), (b"c" * 8, b"d" * 8), (before * 8, before * 8):
            first[:half] = left * (half // 8)
            if second_maps:
                second[half:] = right * (half // 8)
            else:
                os.pwrite(file.fileno(), right * (half // 8), half)
            with ThreadPoolExecutor() as threads:
                list(threads.map(mmap.mmap.flush, [first, second]))
            assert reader.read_bytes() == left * (half // 8) + right * (half // 8)


def test_mappings_of_two_mounts_fill_alternate_bytes(home):
    one, two = (home.mount() / "file" for _ in range(2))
    one.write_bytes(bytes(20_000))
    with mapped(one) as (_, first), mapped(two) as (_, second):
        first[::2], second[1::2] = b"a" * 10_000, b"b" * 10_000
        first.flush()
        second.flush()
    assert one.read_bytes() == b"ab" * 10_000


@both_kernels
def test_a_mapping_stores_bytes_that_its_page_had_before(home, old_kernel):
    """A write-back leaves out unchanged bytes, so the mount must know of every other change of a page. Two values repeat often."""
    path, size, choices = home.mount(old_kernel=old_kernel) / "file", 3 * mmap.PAGESIZE, random.Random(1)
    reader, model = home.mount() / "file", bytearray(b"x" * size)
    path.write_bytes(model)
    with mapped(path) as (file, memory):
        for _ in range(150):
            start, end = sorted(choices.sample(range(size + 1), 2))
            data = choices.choice([b"x", b"\0"]) * (end - start)
            match choices.choice(["store", "store", "store", "write", "punch", "truncate"]):
                case "store":
                    memory[start:end] = data
                case "write":
                    os.pwrite(file.fileno(), data, start)
                case "punch":
                    home.output(path.parent, f"fallocate --punch-hole --offset {start} --length {end - start} file")
                    data = bytes(end - start)
                case "truncate":
                    file.truncate(start)
                    file.truncate(size)
                    end, data = size, bytes(size - start)
            model[start:end] = data
            assert memory[:] == model
            if choices.random() < 0.5:
                memory.flush()
                assert reader.read_bytes() == model
