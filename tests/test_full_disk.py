"""Another program fills the disk of an engine's folder. The pool used to stay read-only until a restart, and nothing named the disk."""

import signal
import subprocess

import pytest
from cluster import Engine, wait_until


@pytest.mark.slow
def test_a_full_disk_is_named_and_writes_go_on_when_it_has_room(folder):
    disk, small = folder / "disk", folder / "small"
    disk.mkdir()
    small.mkdir()
    for number in range(1200):
        (small / str(number)).write_text(f"{number:3000}")
    subprocess.check_call(["mount", "-t", "tmpfs", "-o", "size=320m,mode=755", "none", disk])
    (disk / "engine.log").symlink_to(folder / "log")
    engine = Engine(disk / "engine", "--targets", "1", "--size", "256MiB")

    def put(name):
        return engine.run("daos", "filesystem", "put", f"daos://tank/home/{name}", input=name, check=False).returncode == 0

    def has(name):
        return engine.run("daos", "filesystem", "cat", f"daos://tank/home/{name}").stdout == name

    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "64MiB", "tank")
        engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
        assert put("before")
        engine.run("dd", "if=/dev/zero", f"of={disk}/filler", "bs=1M", check=False)
        named, check = f"the disk of {engine.folder} is full", engine.run("dmg", "system", "check", check=False)
        assert check.returncode != 0
        assert named in check.stdout
        assert named in engine.logs()
        copy = engine.run("daos", "filesystem", "copy", small, "daos://tank/home/small", check=False)
        assert "disk of an engine" in copy.stderr
        assert not put("after")
        assert has("before")
        (disk / "filler").unlink()
        wait_until("a write succeeds", lambda: put("after"), seconds=10)
        wait_until("the check passes", lambda: engine.run("dmg", "system", "check", check=False).returncode == 0, seconds=10)
        engine.stop(signal.SIGKILL)
        engine.start()
        assert has("before")
        assert has("after")
    finally:
        engine.stop()
        print(engine.logs())
        subprocess.check_call(["umount", "--lazy", disk])
