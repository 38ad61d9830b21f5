"""Two mounts see each other's changes at once, and respect each other's locks."""

import fcntl
import mmap
import os
import signal
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from cluster import wait_until

both_kernels = pytest.mark.parametrize("old_kernel", [False, True], ids=["new kernel", "old kernel"])


def test_names_and_attributes_are_never_stale(home):
    mounts = [home.mount(), home.mount()]
    for turn in range(6):
        writer, reader = mounts[turn % 2], mounts[1 - turn % 2]
        name = f"file{turn}"
        assert not (reader / name).exists() and os.listdir(reader) == []
        (writer / name).write_text("text")
        assert os.listdir(reader) == [name] and (reader / name).read_text() == "text"
        (writer / name).chmod(0o600)
        assert (reader / name).stat().st_mode & 0o777 == 0o600
        (writer / name).rename(writer / "moved")
        assert not (reader / name).exists() and (reader / "moved").exists()
        (writer / "moved").unlink()
        assert not (reader / "moved").exists()


@both_kernels
@pytest.mark.parametrize("writer_is", ["the same mount", "another mount"])
def test_an_open_descriptor_reads_what_was_written(home, old_kernel, writer_is):
    """Size and time stay the same at first, so they do not tell the kernel that its pages are old."""
    reader = home.mount(old_kernel=old_kernel)
    writer = reader if writer_is == "the same mount" else home.mount(old_kernel=old_kernel)
    (writer / "file").write_bytes(bytes(20_000))
    os.utime(writer / "file", (1, 1))
    with open(reader / "file", "rb", buffering=0) as read:
        assert read.read() == bytes(20_000)
        with open(writer / "file", "r+b", buffering=0) as written:
            for size in 20_000, 20_000, 300_000, 300_000, 5_000, 5_000, 0, 100:
                content = os.urandom(size)
                os.pwrite(written.fileno(), content, 0)
                written.truncate(size)
                os.utime(written.fileno(), (1, 1))
                assert os.pread(read.fileno(), 1 << 20, 0) == content
                assert read.seek(0, os.SEEK_END) == size
    (writer / "file").write_bytes(b"y" * 100)
    os.utime(writer / "file", (1, 1))
    assert (reader / "file").read_bytes() == b"y" * 100


@both_kernels
def test_a_shared_mapping_is_stored(home, old_kernel):
    one, two = home.mount(old_kernel=old_kernel), home.mount(old_kernel=old_kernel)
    (one / "file").write_bytes(bytes(10_000))
    with open(one / "file", "r+b", buffering=0) as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[5000:5004] = b"text"
        assert os.pread(file.fileno(), 4, 5000) == b"text"
        memory.flush()
        assert (two / "file").read_bytes()[5000:5004] == b"text"


STORE_FOR_EVER = """
import mmap, os, sys
memory = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
memory[-1] = ord("M")
print(flush=True)
while True:
    memory[-1] = ord("M")
"""


@contextmanager
def stores_into_last_byte(path):
    with subprocess.Popen([sys.executable, "-c", STORE_FOR_EVER, path], stdout=subprocess.PIPE) as mapper:
        try:
            assert mapper.stdout and mapper.stdout.readline()
            yield
        finally:
            mapper.kill()


@both_kernels
def test_a_mapping_keeps_what_is_written_into_its_page(home, old_kernel):
    """The mapping read the page during a write, and its write-back brought the old bytes back. A long write leaves time for that."""
    path, length = home.mount(old_kernel=old_kernel) / "file", (3 << 20) + 100
    with open(path, "wb", buffering=0) as file:
        file.truncate(length + 1)
        with stores_into_last_byte(path), open(path, "rb", buffering=0) as reader:
            for letter in b"a", b"b", b"c":
                os.pwrite(file.fileno(), letter * length, 0)
                assert os.pread(reader.fileno(), 101, length - 100) == letter * 100 + b"M"


@both_kernels
def test_a_mapping_keeps_what_is_appended_to_its_page(home, old_kernel):
    path = home.mount(old_kernel=old_kernel) / "file"
    path.write_bytes(bytes(4097))
    with open(path, "ab", buffering=0) as file, stores_into_last_byte(path):
        file.writelines([b"W"] * 50)
    assert path.read_bytes()[4096:] == b"M" + b"W" * 50


@both_kernels
def test_appended_lines_do_not_tear(home, old_kernel):
    """The page cache splits a write at the end of a page."""
    mounts = [home.mount(old_kernel=old_kernel), home.mount(old_kernel=old_kernel)]
    lines = [b"a" * 2999 + b"\n", b"b" * 2999 + b"\n"]

    def append(root, line):
        with open(root / "log", "ab", buffering=0) as log:
            log.writelines([line] * 30)

    with ThreadPoolExecutor() as threads:
        list(threads.map(append, mounts, lines))
    assert sorted((mounts[0] / "log").read_bytes().splitlines(keepends=True)) == sorted(lines * 30)


def test_a_name_that_is_replaced_is_never_absent(home):
    writer, reader = home.mount(), home.mount()

    def replace(times):
        for _ in range(times):
            (writer / "new").write_text("whole")
            (writer / "new").rename(writer / "file")

    replace(1)
    with ThreadPoolExecutor() as threads:
        replacing = threads.submit(replace, 30)
        while not replacing.done():
            assert (reader / "file").read_text() == "whole"
        replacing.result()


@pytest.mark.parametrize("mounts", [1, 2])
def test_a_lock_has_ended_when_close_returns(home, mounts):
    """HDF5 was refused its lock right after it had closed the file."""
    roots = [home.mount() for _ in range(mounts)]
    for turn in range(40):
        with open(roots[turn % mounts] / "data", "ab", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            file.write(b"x")


def test_the_kinds_of_locks_are_apart(home):
    """`flock app.db sqlite3 app.db` waited for itself."""
    one, two = home.mount(), home.mount()
    whole_file = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
    with open(one / "file", "wb") as first, open(two / "file", "wb") as second:
        fcntl.flock(first, fcntl.LOCK_EX)
        fcntl.fcntl(second, fcntl.F_OFD_SETLK, whole_file)
        with pytest.raises(BlockingIOError):
            fcntl.flock(second, fcntl.LOCK_SH | fcntl.LOCK_NB)
        with pytest.raises(BlockingIOError):
            fcntl.lockf(first, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 100)
        second.close()
        fcntl.lockf(first, fcntl.LOCK_EX)


def test_a_signal_ends_the_wait_for_a_lock(home):
    one, two = home.mount(), home.mount()
    with open(one / "file", "wb") as file, ThreadPoolExecutor() as threads:
        fcntl.flock(file, fcntl.LOCK_EX)
        # `flock` catches the signal of its timer.
        assert home.shell(two, "flock --wait 0.3 --conflict-exit-code 7 file true").returncode == 7
        assert home.shell(two, "timeout --signal KILL 0.3 flock file true").returncode in (128 + signal.SIGKILL, -signal.SIGKILL)
        waiting = threads.submit(home.output, two, "flock file echo locked")
        fcntl.flock(file, fcntl.LOCK_UN)
        assert waiting.result() == "locked"
    wait_until("no lock is left", lambda: home.engine.json("daos", "filesystem", "query", two)["locks"] == 0)


def test_the_mount_forgets_what_the_kernel_forgets(home):
    root = home.mount()
    home.output(root, "mkdir -p a/b; touch a/b/c a/d; ls -lR; rm -r a")

    def counts():
        state = home.engine.json("daos", "filesystem", "query", root)
        return state["known_entries"], state["open_files"], state["open_folders"]

    wait_until("only the root is left", lambda: counts() == (1, 0, 0), seconds=30)
