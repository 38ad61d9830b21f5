"""How a mount ends: by signals, at a logout, and when one of its processes is killed."""

import itertools
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from signal import SIGHUP, SIGKILL, SIGTERM

import pytest
from cluster import TIMEOUT_SECONDS, frozen, wait_until
from mounts import Home, state

# One process reads a shared mapping while another writes the file. So the server often makes the kernel drop a page that is being read.
MAPPING = """
import mmap, os, sys
file, size = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT), 1 << 16
os.pwrite(file, bytes(size), 0)
mapped = mmap.mmap(file, size)
while True:
    mapped[::4096] if sys.argv[2] == "read" else os.pwrite(file, bytes(size), 0)
"""


@pytest.fixture
def home(shared_engine):
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=True)


def is_mounted(point):
    return f" {point} " in Path("/proc/self/mounts").read_text()


def hold(home, root):
    """A descriptor of the root, which keeps the mount busy until it is closed."""
    folder = os.open(root, os.O_RDONLY)
    (closer := home.mounts.enter_context(ExitStack())).callback(os.close, folder)
    return Path(f"/proc/self/fd/{folder}"), closer


def write_files(folder):
    for number in range(50):
        (folder / str(number)).write_text("result")


def stored_files(home):
    return sum(file.read_text() == "result" for file in home.mount().iterdir())


def send(pid, which):
    """Returns when the process has taken the signal. Two pending signals of a kind would merge."""
    with suppress(ProcessLookupError, FileNotFoundError):
        os.kill(pid, which)
        status = Path(f"/proc/{pid}/status")
        wait_until("it has the signal", lambda: f"ShdPnd:\t{0:016}" in (text := status.read_text()) or "State:\tZ" in text)


@pytest.mark.parametrize("signals", [(SIGTERM, SIGHUP), (SIGHUP, SIGTERM, SIGHUP)])
def test_a_logout_loses_nothing(home, signals):
    root = home.mount()
    keeper, server = home.processes[root], home.server(root)
    folder, closer = hold(home, root)
    write_files(root)
    for which in signals:
        send(keeper.pid, which)
        send(server, which)
    wait_until("it is unmounted", lambda: not is_mounted(root))
    (folder / "history").write_text("result")
    closer.close()
    home._end(root)
    assert keeper.returncode == 0 and stored_files(home) == 51


@pytest.mark.parametrize("whom", ["keeper", "server"])
def test_a_second_signal_stores_the_buffers_first(home, whom):
    root = home.mount()
    pid = home.server(root) if whom == "server" else home.processes[root].pid
    hold(home, root)
    write_files(root)
    with frozen(home.engine.process):
        send(pid, SIGTERM)
        send(pid, signal.SIGINT)
    assert home.processes[root].wait(TIMEOUT_SECONDS) == 1
    assert not is_mounted(root) and stored_files(home) == 50


def test_a_third_signal_waits_for_no_engine(home):
    root = home.mount("--timeout", "1h")
    keeper = home.processes[root]
    hold(home, root)
    write_files(root)
    with frozen(home.engine.process):
        wait_until("it has ended", lambda: keeper.terminate() or keeper.poll() is not None)


def test_after_a_signal_nothing_is_buffered(home):
    """systemd kills a mount that stays busy."""
    root = home.mount()
    folder, _ = hold(home, root)
    home.processes[root].terminate()
    wait_until("it is unmounted", lambda: not is_mounted(root))
    write_files(folder)
    os.kill(home.server(root), SIGKILL)
    assert stored_files(home) == 50


def test_a_signal_spares_a_later_mount_at_the_same_place(home):
    root = home.mount()
    old = home.processes[root]
    hold(home, root)
    home.engine.run("umount", "--lazy", root)
    home.engine.run("dfuse", f"tank/{home.label}", root)
    send(old.pid, SIGTERM)
    send(old.pid, signal.SIGINT)
    old.wait(TIMEOUT_SECONDS)
    assert is_mounted(root)


def test_a_signal_spares_a_later_mount_with_the_same_device_number(home):
    root = home.mount()
    old = home.processes[root]
    with home.frozen(root):
        home.engine.run("umount", "--no-canonicalize", root)
        later = home.mount()
        send(old.pid, SIGTERM)
    old.wait(TIMEOUT_SECONDS)
    assert is_mounted(later)


def test_a_signal_finds_a_mount_that_has_moved(home, folder):
    before, after = folder / "old/place", folder / "new/place"
    before.mkdir(parents=True)
    keeper = subprocess.Popen(["dfuse", "--foreground", f"tank/{home.label}", before], env=home.engine.environment)
    with ExitStack() as stack:
        for place in (before, after):
            stack.callback(home.engine.run, "umount", "--lazy", place, check=False)
        wait_until("it serves", lambda: os.path.ismount(before))
        home.output(folder, "mv old new; mkdir -p old/place; mount -t tmpfs other old/place")
        keeper.terminate()
        wait_until("it is unmounted", lambda: not is_mounted(after))
        assert is_mounted(before)


def waits_for_a_page(server):
    """Stops the server, and leaves it so if its invalidation waits for a read."""

    def states():
        texts = (status.read_text() for status in Path(f"/proc/{server}/task").glob("*/status"))
        return {(text.split()[1], text.split("State:\t")[1][0]) for text in texts}

    os.kill(server, signal.SIGSTOP)
    wait_until("it has stopped", lambda: all(state == "T" or (name, state) == ("invalidation", "D") for name, state in states()))
    if ("invalidation", "D") in states():
        return True
    os.kill(server, signal.SIGCONT)
    return False


@pytest.mark.parametrize(("whom", "goes_on"), [("keeper", False), *itertools.product(["server", "crash"], [False, True])])
def test_a_kill_during_an_invalidation_leaves_no_call_hanging(home, whom, goes_on):
    home.writes_back = False
    root = home.mount()
    for _ in range(0 if goes_on or whom == "keeper" else 2):
        home.kill_server(root)
    keeper, server = home.processes[root], state(root)["pid"]
    home.engine.run("prlimit", "--core=0", f"--pid={server}")
    command = ["prlimit", "--core=0", sys.executable, "-c", MAPPING, root / "file"]
    with ExitStack() as stack:
        loads = [stack.enter_context(subprocess.Popen([*command, role], stderr=subprocess.DEVNULL)) for role in ("read", "write")]
        for load in loads:
            stack.callback(load.kill)
        stack.callback(home.engine.run, "umount", "--force", "--lazy", "--no-canonicalize", root)
        wait_until("an invalidation waits", lambda: waits_for_a_page(server))
        os.kill(keeper.pid if whom == "keeper" else server, signal.SIGABRT if whom == "crash" else SIGKILL)
        if whom == "crash":
            os.kill(server, signal.SIGCONT)
        if goes_on:
            wait_until("the dead server has gone", lambda: not Path(f"/proc/{server}").exists())
            assert state(root)["restarts"] == 1 and (root / "file").read_bytes()
        else:
            keeper.wait(30)
            loads[1].wait(30)
