"""The server of a mount is killed, and another one goes on in its place.

DAOS_KILLS sets the number of kills of the long test.
"""

import ctypes
import errno
import fcntl
import mmap
import os
import random
import signal
import sqlite3
import struct
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import mount_loads as loads
import pytest
from cluster import TIMEOUT_SECONDS, wait_until
from mounts import Home, state

kernels = pytest.mark.parametrize("old_kernel", [False, True], ids=["resend", "6.1"])
HAS_RESEND = tuple(map(int, os.uname().release.split("-")[0].split(".")[:2])) >= (6, 9)


@pytest.fixture
def home(shared_engine, monkeypatch):
    monkeypatch.setenv("DFUSE_ENDLESS_RESTARTS", "1")
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=False)
    print(shared_engine.logs())


def has_ended(home, root):
    assert home.processes[root].wait(TIMEOUT_SECONDS) != 0
    with pytest.raises(OSError, match="not connected"):
        os.listdir(root)
    return True


@kernels
def test_all_that_is_open_comes_back(home, old_kernel):
    root, other = home.mount(old_kernel=old_kernel), home.mount()
    home.output(root, "mkdir -p a/b; echo then >a/b/file; echo linked >one; ln one two")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    with ExitStack() as stack:
        names = ("a/b/file", "gone", "moved", "replaced")
        file, gone, moved, replaced = (stack.enter_context(open(root / name, "w+b", buffering=0)) for name in names)
        unnamed = stack.enter_context(open(os.open(root, os.O_TMPFILE | os.O_RDWR), "r+b", buffering=0))
        past, linked = (stack.enter_context(open(root / name, "rb")) for name in (".snapshots/then/a/b/file", "one"))
        log = stack.enter_context(open(root / "log", "ab", buffering=0))
        for letter, one in zip(b"xgmru", (file, gone, moved, replaced, unnamed), strict=True):
            one.write(bytes([letter]) * 10_000)
        log.write(b"one\n")
        home.output(root, "rm gone one")
        home.output(other, "mv moved a/there; echo new >new; mv new replaced")
        memory = stack.enter_context(mmap.mmap(file.fileno(), 0))
        memory[:5] = b"first"
        inode, folder = os.fstat(file.fileno()).st_ino, os.open(root / "a", os.O_RDONLY)
        stack.callback(os.close, folder)
        shell = subprocess.Popen(["sh", "-c", "read _; echo here >made"], cwd=root / "a/b", stdin=subprocess.PIPE)
        fcntl.flock(file, fcntl.LOCK_EX)
        fcntl.lockf(moved, fcntl.LOCK_EX, 100, 100)
        fcntl.lockf(moved, fcntl.LOCK_UN, 50, 150)

        home.kill_server(root)
        home.engine.run("dfuse", "--upgrade", root)
        home.kill_server(root, signal.SIGABRT)

        assert (state(root)["restarts"], state(root)["handovers"]) == (2, 1)
        for letter, one in zip(b"gmru", (gone, moved, replaced, unnamed), strict=True):
            assert os.pread(one.fileno(), 20_000, 0) == bytes([letter]) * 10_000
        assert (past.read(), linked.read(), sorted(os.listdir(folder))) == (b"then\n", b"linked\n", ["b", "there"])
        assert loads.is_refused(fcntl.flock, other / "a/b/file") and loads.is_refused(fcntl.lockf, other / "a/there")
        assert not loads.is_refused(lambda one, how: fcntl.lockf(one, how, 50, 150), other / "a/there")
        file.write(b"end")
        log.write(b"two\n")
        memory[5:10] = b"later"
        memory.flush()
        assert (other / "a/b/file").read_bytes() == b"firstlater" + b"x" * 9990 + b"end"
        assert (other / "log").read_text() == "one\ntwo\n" and (root / "a/b/file").stat().st_ino == inode
        shell.communicate(b"\n")
        assert (other / "a/b/made").read_text() == "here\n"
    assert not loads.is_refused(fcntl.flock, other / "a/b/file") and not loads.is_refused(fcntl.lockf, other / "a/there")
    wait_until("all files are closed", lambda: state(root)["open_files"] == 0)
    assert home.unmount(root) == 0


def test_a_reader_sees_what_another_mount_has_written_meanwhile(home):
    root, other = home.mount(), home.mount()
    (other / "file").write_bytes(b"a" * 20_000)
    with open(root / "file", "rb", buffering=0) as file:
        for letter, size in ((b"b", 30_000), (b"c", 9000)):
            os.pread(file.fileno(), 40_000, 0)
            os.kill(state(root)["pid"], signal.SIGKILL)
            with open(other / "file", "r+b") as writer:
                writer.write(letter * size)
                writer.truncate()
            assert os.pread(file.fileno(), 40_000, 0) == letter * size


def test_locks_through_two_entries_of_one_file_stay(home):
    root, other = home.mount(), home.mount()
    (other / "file").touch()
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    with open(root / "file", "r+b") as live, open(root / ".snapshots/then/file", "rb") as past:
        fcntl.lockf(past, fcntl.LOCK_SH, 10, 100)
        fcntl.lockf(live, fcntl.LOCK_EX, 10, 0)
        home.kill_server(root)
        for start in (0, 100):
            assert loads.is_refused(lambda one, how, start=start: fcntl.lockf(one, how, 10, start), other / "file")
    assert not loads.is_refused(fcntl.lockf, other / "file")


def test_a_mapping_stores_only_its_own_bytes_after_a_kill(home):
    root, other = home.mount(), home.mount()
    (other / "file").write_bytes(b"." * 8192)
    with open(root / "file", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory, open(other / "file", "r+b") as theirs:
        assert memory[:1] == b"."
        home.kill_server(root)
        os.pwrite(theirs.fileno(), b"other", 10)
        wait_until("the page is dropped", lambda: memory[10:15] == b"other")
        os.pwrite(theirs.fileno(), b"OTHER", 10)
        memory[:4] = b"mine"
        memory.flush()
    assert (other / "file").read_bytes()[:16] == b"mine......OTHER."


@kernels
@pytest.mark.parametrize("how", ["kill", "upgrade"])
def test_an_unstored_page_keeps_what_another_mount_has_written(home, old_kernel, how):
    root, other = home.mount(old_kernel=old_kernel), home.mount()
    (other / "file").write_bytes(b"." * 8192)
    os.truncate(other / "file", 1 << 20)
    # A process that begins later would close its copy of the file, and so store the pages.
    script = 'read _; dfuse --upgrade "$0"'
    upgrade = subprocess.Popen(["sh", "-c", script, root], stdin=subprocess.PIPE, env=home.engine.environment)
    with open(root / "file", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory, open(other / "file", "r+b") as theirs:
        for start in (0, 500_000):
            memory[start : start + 4] = b"mine"
            os.pwrite(theirs.fileno(), b"other", start + 4)
        home.kill_server(root) if how == "kill" else upgrade.communicate(b"\n")
        memory.flush()
    upgrade.kill()
    upgrade.wait()
    content = (other / "file").read_bytes()
    assert (content[:10], content[500_000:500_010]) == (b"mineother.", b"mineother\0")


@kernels
def test_a_close_that_the_killed_server_has_read_ends_its_lock(home, old_kernel):
    """The server dies as it begins to strike the description from its ledger."""
    root, other = home.mount(old_kernel=old_kernel), home.mount()
    holder = subprocess.Popen(["flock", root / "file", "head", "-1"], stdin=subprocess.PIPE)
    wait_until("it has the lock", lambda: state(root)["locks"] == 1 and loads.is_refused(fcntl.flock, other / "file"))
    server = home.server(root)
    with open(root / "file", "rb"):
        killer = ["strace", "--trace=pwrite64", "--inject=pwrite64:error=EIO:signal=KILL", f"--attach={server}"]
        with subprocess.Popen(killer, stderr=subprocess.PIPE) as tracer:
            assert b"attached" in tracer.stderr.readline()
            holder.communicate()
            assert b"killed by SIGKILL" in tracer.stderr.read()
        wait_until("the lock has ended", lambda: not loads.is_refused(fcntl.flock, other / "file"))
    assert state(root)["restarts"] == 1


def test_a_file_that_was_opened_by_its_handle_comes_back(home):
    root, other = home.mount(), home.mount()
    home.output(other, "mkdir -p a/b; echo text >a/b/file")
    libc, handle = ctypes.CDLL(None), ctypes.create_string_buffer(struct.pack("Ii", 128, 0), 136)
    assert libc.name_to_handle_at(-100, bytes(other / "a/b/file"), handle, ctypes.byref(ctypes.c_int()), 0) == 0
    mount = os.open(root, os.O_RDONLY)
    with open(libc.open_by_handle_at(mount, handle, os.O_RDWR), "r+b", buffering=0) as file:
        os.close(mount)
        for _ in range(2):
            home.kill_server(root)
            assert os.pread(file.fileno(), 10, 0) == b"text\n"


def test_the_successor_looks_for_no_library_on_its_own_mount(home, folder):
    environment = {**home.engine.environment, "LD_LIBRARY_PATH": f"{folder}/lib", "HOME": str(folder)}
    with subprocess.Popen(["dfuse", "--foreground", f"tank/{home.label}", folder], env=environment):
        try:
            wait_until("it serves", lambda: os.path.ismount(folder))
            home.kill_server(folder)
        finally:
            home.engine.run("umount", "--force", "--lazy", folder)


def test_numbers_of_snapshots_are_not_given_twice(home):
    root = home.mount()
    with ExitStack() as stack:
        files = []
        for name in "abc":
            (root / "file").write_text(name)
            home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", name)
            files.append(stack.enter_context(open(root / f".snapshots/{name}/file")))
            home.kill_server(root)
        home.engine.run("daos", "container", "destroy-snap", "tank", home.label, "--snap", "b")
        assert [files[0].read(), files[2].read()] == ["a", "c"]


def test_a_snapshot_stays_the_same_although_its_name_moves_on(home):
    live = home.mount()
    (live / "file").write_bytes(b"a" * 500_000)
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    root = home.mount("--at", "now")
    with open(root / "file", "rb", buffering=0) as file:
        (live / "file").write_bytes(b"b" * 500_000)
        home.kill_server(root)
        assert file.read() == b"a" * 500_000


def test_a_listing_under_way_fails_and_skips_no_name(home):
    root = home.mount()
    home.output(root, "mkdir many; cd many; seq 1500 | xargs touch")
    with os.scandir(root / "many") as entries:
        os.unlink(next(entries))
        home.kill_server(root)
        with pytest.raises(OSError, match="Input/output error"):
            list(entries)
    assert len(os.listdir(root / "many")) == 1499


@kernels
def test_calls_under_way_end(home, old_kernel):
    """The wait for a lock is old by then, and has been read long before the kill."""
    root, other = home.mount(old_kernel=old_kernel), home.mount()
    with open(other / "file", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        waiter = subprocess.Popen(["flock", root / "file", "true"], stderr=subprocess.PIPE)
        wait_until("it waits", lambda: state(root)["locks"] == 1)
        for _ in range(80_000 if old_kernel else 0):
            os.access(root, os.R_OK)
        home.kill_server(root)
    _, said = waiter.communicate(timeout=TIMEOUT_SECONDS)
    assert b"connection abort" in said if old_kernel or not HAS_RESEND else waiter.returncode == 0


def test_a_mount_whose_locks_were_free_meanwhile_ends(home):
    root, other = home.mount(), home.mount()
    keeper = home.processes[root]
    # A process that begins later would close its copy of the file, and wait for the mount.
    rival = subprocess.Popen(["sh", "-c", "read _; flock file true"], cwd=other, stdin=subprocess.PIPE)
    with open(root / "file", "wb", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        server = home.server(root)
        keeper.send_signal(signal.SIGSTOP)
        os.kill(server, signal.SIGKILL)
        try:
            rival.communicate(b"\n", timeout=TIMEOUT_SECONDS)
        finally:
            keeper.send_signal(signal.SIGCONT)
        assert has_ended(home, root)
        with suppress(OSError):
            file.close()


def test_the_third_crash_within_a_minute_ends_the_mount(home, monkeypatch):
    monkeypatch.delenv("DFUSE_ENDLESS_RESTARTS")
    root = home.mount()
    for _ in range(2):
        home.kill_server(root)
    os.kill(state(root)["pid"], signal.SIGKILL)
    assert has_ended(home, root)


def test_a_mount_with_write_back_ends(home):
    root = home.mount("--write-back")
    os.kill(home.server(root), signal.SIGKILL)
    assert has_ended(home, root)


@kernels
def test_a_mount_works_under_a_limit_on_the_size_of_files(home, folder, old_kernel):
    (program := folder / "dfuse").write_text(f'#!/bin/sh\nexec prlimit --fsize=100000 dfuse "$@" 2>>{folder}/log\n')
    program.chmod(0o755)
    root = home.mount(old_kernel=old_kernel, program=program)
    (root / "file").write_bytes(b"a" * 500_000)
    with open(root / "file", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = memory[:].upper()
    assert (home.mount() / "file").read_bytes() == b"A" * 500_000
    assert home.unmount(root) == 0
    assert (folder / "log").read_text().count("cannot keep the copy of a page") == 1


def test_the_successor_is_of_the_same_program(home, folder):
    program = folder / "dfuse"
    program.symlink_to(home.engine.programs / "dfuse")
    root = home.mount(program=program)
    program.unlink()
    home.kill_server(root)
    if os.access("/proc/self/oom_score_adj", os.W_OK) and subprocess.call(["choom", "-n", "-1000", "true"]) == 0:
        assert Path(f"/proc/{state(root)['pid']}/oom_score_adj").read_text() == "-1000\n"


def test_files_from_before_an_eviction_stay_dead(home):
    root = home.mount()
    with open(root / "file", "w+b", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        home.engine.run("dmg", "pool", "evict", "tank")
        wait_until("it is open again", lambda: home.shell(root, "touch new").returncode == 0)
        home.kill_server(root)
        with pytest.raises(OSError, match="Input/output error"):
            file.write(b"late")
        assert home.shell(root, "flock --nonblock file true").returncode == 0
        with suppress(OSError):
            file.close()


def is_of_a_kill(error):
    """A change that was under way fails, and may have happened."""
    return error.errno in (errno.EIO, errno.ECONNABORTED)


def appends(root, other, rounds):
    """Both mounts append to one file under the lock of another. Each says how many lines it has seen."""

    def append(mount, count):
        with open(mount / "guard", "ab") as guard:
            fcntl.flock(guard, fcntl.LOCK_EX)
            with open(mount / "log", "a+b", buffering=0) as log:
                line = b"%15d\n" % (os.fstat(log.fileno()).st_size // 16)
                time.sleep(0.01)
                log.write(line)
                count.append(line)

    acknowledged = []
    done, ends = os.pipe()
    if not (child := os.fork()):
        os.close(ends)
        os.set_blocking(done, False)
        try:
            while True:
                append(other, acknowledged)
                with suppress(BlockingIOError):
                    if not os.read(done, 1):
                        os._exit(0)
                time.sleep(0.02)
        finally:
            os._exit(1)
    for _ in rounds:
        try:
            append(root, acknowledged)
        except OSError as error:
            assert is_of_a_kill(error)
        time.sleep(0.02)
    os.close(ends)
    assert os.waitpid(child, 0)[1] == 0
    lines = (other / "log").read_bytes().splitlines(keepends=True)
    assert lines == [b"%15d\n" % number for number in range(len(lines))] and set(acknowledged) <= set(lines)


def sqlite(root, other, rounds):
    committed = set()
    with closing(sqlite3.connect(root / "db", isolation_level=None)) as database:
        database.execute("CREATE TABLE rows (number, value)")
        for number in rounds:
            with suppress(sqlite3.OperationalError):
                database.execute("INSERT INTO rows VALUES (?, randomblob(300))", (number,))
                committed.add(number)
    with closing(sqlite3.connect(other / "db")) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        numbers = [number for (number,) in database.execute("SELECT number FROM rows")]
    assert committed and committed <= set(numbers) and len(numbers) == len(set(numbers))


def fio(root, other, rounds):
    """Its files are there before the first kill, so it neither removes nor cuts one."""
    loads.fio(root, other, [0])
    loads.fio(root, other, rounds)


def reader(root, other, rounds, forgiven=()):
    (other / "set").mkdir()
    for number in range(200):
        (other / f"set/{number}").write_bytes(bytes([number]) * 10_000)
    for _ in rounds:
        for number in range(200):
            with suppress(*forgiven), open(root / f"set/{number}", "rb") as file:
                assert file.read() == bytes([number]) * 10_000
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def forgiving_reader(root, other, rounds):
    reader(root, other, rounds, [ConnectionAbortedError])


@kernels
@pytest.mark.parametrize("kills", [3, pytest.param(int(os.environ.get("DAOS_KILLS", "40")), marks=pytest.mark.slow)])
def test_programs_work_through_kills(home, kills, old_kernel):
    root, other = home.mount(old_kernel=old_kernel), home.mount()
    chance, resends = random.Random(kills), HAS_RESEND and not old_kernel
    others = [fio, reader, loads.mapping, loads.locks] if resends else [forgiving_reader]

    def pid():
        with suppress(*([] if resends else [ConnectionAbortedError])):
            return state(root)["pid"]
        return None

    with loads.under([appends, sqlite, *others], root, other):
        for _ in range(kills):
            time.sleep(chance.uniform(0.1, 0.8))
            if chance.random() < 0.25:
                # The successor dies too, at any step.
                os.kill(state(root)["pid"], signal.SIGKILL)
                time.sleep(chance.uniform(0.02, 0.5))
                newest = (
                    Path(f"/proc/{home.processes[root].pid}/task/{home.processes[root].pid}/children").read_text().split()[-1]
                )
                os.kill(int(newest), signal.SIGKILL)
                wait_until("it answers", lambda killed=int(newest): pid() not in (None, killed))
            else:
                home.kill_server(root)
    assert home.unmount(root) == 0
