"""What programs see when the engine stops answering, or when a mount is killed or evicted."""

import errno
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from cluster import frozen, wait_until

only_write_back = pytest.mark.parametrize("home", ["write-back"], indirect=True)

# Reads a file for ever, and says so after each round. A caught signal does not end it.
READER = """
import signal, sys
signal.signal(signal.SIGUSR1, lambda *_: None)
held = open(sys.argv[1], "a")
while True:
    open(sys.argv[1]).read()
    print(flush=True)
"""


def test_a_program_that_waits_for_the_engine_can_be_killed(home):
    """The kernel reports only the first signal, which here is a harmless one."""
    root = home.mount()
    (root / "file").write_text("text")
    with subprocess.Popen([sys.executable, "-c", READER, root / "file"], stdout=subprocess.PIPE) as reader:
        reader.stdout.readline()
        with frozen(home.engine.process):
            # Its leases run out meanwhile.
            with pytest.raises(subprocess.TimeoutExpired):
                reader.communicate(timeout=2)
            reader.send_signal(signal.SIGUSR1)
            with pytest.raises(subprocess.TimeoutExpired):
                reader.wait(0.3)
            reader.kill()
            reader.wait(20)
    assert (root / "file").read_text() == "text"
    wait_until("no file is open", lambda: home.engine.json("daos", "filesystem", "query", root)["open_files"] == 0)


def test_calls_time_out_but_the_root_is_there(home):
    root = home.mount("--timeout", "2")
    before = root.stat()
    with frozen(home.engine.process):
        with pytest.raises(OSError) as failure:
            os.statvfs(root)
        assert failure.value.errno in (errno.EIO, errno.ETIMEDOUT)
        assert root.stat() == before
    wait_until("calls succeed", lambda: home.shell(root, "echo text >file").returncode == 0)


def test_an_unmount_stores_everything(home):
    root = home.mount()
    home.output(root, "mkdir folder; echo text >folder/file")
    assert home.unmount(root) == 0
    assert home.engine.run("daos", "filesystem", "cat", f"daos://tank/{home.label}/folder/file").stdout == "text\n"


@only_write_back
@pytest.mark.slow
def test_df_finds_nothing_gathered(home):
    """So does `umount`, which asks for the same."""
    root = home.mount()
    (root / "file").write_bytes(bytes(100_000))
    os.statvfs(root)
    home.processes[root].kill()
    assert (home.mount() / "file").stat().st_size == 100_000


def test_an_evicted_mount_opens_the_container_again(home):
    root = home.mount()
    with open(root / "file", "wb", buffering=0) as file:
        file.write(b"text")
        os.fsync(file.fileno())
        home.engine.run("dmg", "pool", "evict", "tank")
        wait_until("the mount works again", lambda: home.shell(root, "echo text >new; sync new").returncode == 0, seconds=60)
        with pytest.raises(OSError) as failure:
            file.write(b"more")
        assert failure.value.errno == errno.EIO
        with suppress(OSError):
            file.close()
    assert (root / "file").read_text() == "text"


@only_write_back
def test_a_killed_mount_keeps_what_git_and_sqlite_have_synced(home):
    root = home.mount()
    git = "git -c core.fsync=all -c user.name=daos -c user.email=daos@localhost"
    home.output(root, f"{git} init --quiet; sync .")
    commits, rows = [], []

    def commit():
        script = f"date +%N >>file; {git} add file; {git} commit --quiet -m change; sync .git; {git} rev-parse HEAD"
        while (done := home.shell(root, script)).returncode == 0:
            commits.append(done.stdout.strip())

    def insert():
        with suppress(sqlite3.Error), closing(sqlite3.connect(root / "db", isolation_level=None)) as database:
            # `extra` also syncs the removal of the journal, which is the commit.
            database.executescript("PRAGMA synchronous=extra; CREATE TABLE rows (value)")
            while True:
                rows.append(database.execute("INSERT INTO rows VALUES (randomblob(3000))").lastrowid)

    with ThreadPoolExecutor() as threads:
        work = [threads.submit(commit), threads.submit(insert)]
        try:
            wait_until("both have worked", lambda: len(commits) >= 3 and len(rows) >= 10 or any(job.done() for job in work))
        finally:
            home.processes[root].kill()
    assert len(commits) >= 3 and len(rows) >= 10
    again = home.mount()
    home.output(again, f"git fsck --strict; git merge-base --is-ancestor {commits[-1]} HEAD")
    with closing(sqlite3.connect(again / "db", timeout=60)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert database.execute("SELECT count(*) FROM rows").fetchone()[0] >= rows[-1]


@only_write_back
def test_a_sync_of_the_root_reports_what_an_eviction_has_lost(home):
    root = home.mount()
    (root / "file").write_text("gathered")
    with home.frozen(root):
        home.engine.run("dmg", "pool", "evict", "tank")
    wait_until("the mount works again", lambda: home.shell(root, "echo text >new; sync new").returncode == 0, seconds=60)
    synced = home.shell(root, "sync .")
    # On a busy machine the file may have been stored before the mount was frozen.
    assert synced.returncode != 0 or (root / "file").read_text() == "gathered"
    home.output(root, "sync .")


@pytest.mark.slow
def test_the_change_of_a_killed_program_does_not_land_after_a_later_one(home):
    root = home.mount()
    (root / "file").write_bytes(bytes(100_000))
    with open(root / "file", "r+b", buffering=0) as file, ThreadPoolExecutor() as pool:
        os.fsync(file.fileno())
        cut = [sys.executable, "-c", f"import os; os.ftruncate({file.fileno()}, 0)"]
        with frozen(home.engine.process), subprocess.Popen(cut, pass_fds=[file.fileno()]) as cutter:
            with pytest.raises(subprocess.TimeoutExpired):
                cutter.wait(2)
            cutter.kill()
            cutter.wait(20)
            written = pool.submit(os.pwrite, file.fileno(), b"later", 0)
            time.sleep(0.5)
        assert written.result() == 5
    assert (home.mount() / "file").read_bytes().startswith(b"later")


@only_write_back
def test_a_mount_in_the_background_writes_to_the_log_of_the_system(home, folder):
    root = folder / "mount"
    root.mkdir()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log:
        log.bind(str(folder / "log"))
        log.settimeout(60)
        home.engine.run("env", f"DFUSE_LOG_SOCKET={folder}/log", "dfuse", f"tank/{home.label}", root)
        try:
            home.engine.run("dmg", "pool", "evict", "tank")
            wait_until("the mount works again", lambda: home.shell(root, "echo text >new; sync new").returncode == 0, seconds=60)
            while b"was evicted" not in (line := log.recv(4096)):
                pass
            assert line.startswith(b"<28>dfuse[")
        finally:
            home.engine.run("umount", "--lazy", root)
