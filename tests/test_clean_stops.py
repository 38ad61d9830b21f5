"""A clean stop loses no file that a mount with write-back has closed."""

import os
import signal
from contextlib import ExitStack

import pytest
from cluster import TIMEOUT_SECONDS
from mounts import Home
from trees import contents

FILES = {f"/{number}": os.urandom(20_000) for number in range(300)}


def write_and_unmount(home):
    """Unlike `umount`, `fusermount3` does not wait for the mount's buffers."""
    root = home.mount()
    for name, data in FILES.items():
        (root / name[1:]).write_bytes(data)
    home.engine.run("fusermount3", "-u", root)
    return home.processes[root]


@pytest.mark.parametrize("stop", ["dmg", "SIGTERM"])
def test_a_lone_engine_waits_for_an_unmounted_mount(engine, stop):
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=True)
        mount = write_and_unmount(home)
        if stop == "dmg":
            engine.run("dmg", "system", "stop")
            engine.process.wait(TIMEOUT_SECONDS)
        engine.stop()
        # It must have nothing left to store.
        mount.kill()
        engine.start()
        assert contents(home.mount()) == FILES


def test_a_system_waits_for_it_too(cluster):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    with ExitStack() as mounts:
        home = Home(cluster, mounts, writes_back=True)
        mount = write_and_unmount(home)
        cluster.control("down")
        mount.send_signal(signal.SIGKILL)
        cluster.control("up")
        assert contents(home.mount()) == FILES


@pytest.mark.slow
def test_a_frozen_mount_is_named_and_loses_nothing(engine):
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=True)
        root = home.mount()
        (root / "closed").write_text("gathered")
        with home.frozen(root):
            refusal = engine.run("dmg", "system", "stop", check=False)
            assert refusal.returncode == 1 and f"tank/{home.label} of user 0" in refusal.stderr, refusal
        engine.run("sync", root)
        assert (home.mount() / "closed").read_text() == "gathered"
