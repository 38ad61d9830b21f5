"""What a data set costs the engines the first time, and each later time. bench/epochs.py has the times and the memory."""

import json
import os
import time
from collections import Counter
from contextlib import ExitStack

import pytest
from cluster import wait_until
from mounts import Home, state

FOLDERS, FILES = 2, 500
DATA = 10_000


def content(name):
    return f"{name:10}".encode() * (DATA // 10)


def requests(engine):
    """By procedure. Those about leases are not among them."""
    time.sleep(0.05)
    lines = engine.run("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count").stdout.splitlines()
    counts = {}
    for line in (line for line in lines if 'module="object"' in line):
        name = line.split('operation="')[1].split('"')[0]
        counts[name] = counts.get(name, 0) + int(line.split()[-1])
    counts.pop("report", None)
    return counts


def cost(engine, work):
    before = requests(engine)
    work()
    return {name: count - before.get(name, 0) for name, count in requests(engine).items() if count > before.get(name, 0)}


def calls(root):
    stats = json.loads(os.getxattr(root, "user.daos.mount.stats"))
    return Counter({name: call["count"] for name, call in stats["calls"].items()})


@pytest.fixture
def home(engine, folder):
    """It has a data set, as `daos filesystem copy` makes one."""
    for name in names():
        (folder / "set" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "set" / name).write_bytes(content(name))
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=False)
        engine.run("daos", "filesystem", "copy", folder / "set", f"daos://tank/{home.label}/set")
        yield home


def names():
    return [f"{folder}/{file}" for folder in range(FOLDERS) for file in range(FILES)]


def epoch(root):
    for name in names():
        # Python's buffered files ask whether they are terminals.
        with open(root / "set" / name, "rb", buffering=0) as file:
            assert file.read() == content(name)


def warm_epoch(engine, root):
    """Only pages that the kernel has reclaimed may take requests. Returns its other calls of the mount."""
    before = calls(root)
    sent = sum(cost(engine, lambda: epoch(root)).values())
    made = calls(root) - before
    reads = made.pop("read", 0)
    assert sent <= 2 * reads and reads <= FILES / 10
    return made


def pause(root):
    wait_until("all leases have ended", lambda: state(root)["leases"] == 0)


def test_a_snapshot_is_read_once(home):
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "v1")
    root = home.mount("--snapshot=v1")
    assert sum(cost(home.engine, lambda: epoch(root)).values()) <= 2.05 * FOLDERS * FILES
    assert not warm_epoch(home.engine, root)


def test_a_snapshot_goes_on_after_an_eviction(home):
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "v1")
    root = home.mount("--snapshot=v1")
    assert len(os.listdir(root / "set/0")) == FILES
    home.engine.run("dmg", "pool", "evict", "tank")
    epoch(root)


def test_a_snapshot_shows_no_cached_file_once_its_user_has_lost_access(home, folder):
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "v1")
    root = home.mount("--snapshot=v1")
    epoch(root)
    (folder / "acl").write_text("A::OWNER@:\n")
    home.engine.run("daos", "container", "overwrite-acl", "tank", home.label, "--acl-file", folder / "acl")

    def is_refused():
        try:
            with open(root / "set/0/0", "rb", buffering=0) as file:
                return not file.read()
        except PermissionError:
            return True

    wait_until("the file is refused", is_refused)


def test_a_listing_takes_few_requests_and_leaves_the_files_whole(home):
    root = home.mount()
    listed = cost(home.engine, lambda: home.output(root, "find set -size +1 -ls"))
    assert sum(listed.values()) <= 0.03 * FOLDERS * FILES, listed
    assert sum(cost(home.engine, lambda: epoch(root)).values()) <= 2.05 * FOLDERS * FILES
    root = home.mount()
    os.listdir(root / "set/0")
    with open(root / "set/0/0", "r+b") as file:
        file.seek(5)
        file.write(b"new")
    os.truncate(root / "set/0/1", 100)
    (root / "set/0/2").chmod(0o600)
    other = home.mount()
    expected = [content("0/0")[:5] + b"new" + content("0/0")[8:], content("0/1")[:100], content("0/2")]
    assert [(other / f"set/0/{number}").read_bytes() for number in range(3)] == expected


def test_after_a_pause_only_what_has_changed_is_fetched(home):
    other = home.mount()
    # As conda makes its environments.
    home.output(other, "mkdir packages; cp -l set/1/* packages")
    home.unmount(other)
    root = home.mount()
    epoch(root)
    pause(root)
    warm_epoch(home.engine, root)
    pause(root)
    other = home.mount()
    (other / "set/0/7").write_bytes(b"changed")
    (other / "packages/7").write_bytes(b"linked")
    assert [(root / f"set/{folder}/7").read_bytes() for folder in range(2)] == [b"changed", b"linked"]


@pytest.mark.slow
def test_files_that_rest_stay_right(home, folder):
    """A mount keeps 8,192 files awake."""
    home.output(folder, "mkdir many; cd many; seq 20000 | xargs touch")
    home.engine.run("daos", "filesystem", "copy", folder / "many", f"daos://tank/{home.label}/many")
    root, other = home.mount(), home.mount()
    epoch(root)
    time.sleep(0.3)
    for _ in range(2):
        assert len(home.output(root, "ls -l many").splitlines()) == 20_001
    assert state(root)["known_entries"] > 21_000
    warm_epoch(home.engine, root)
    home.output(root, "ls -l many")
    home.engine.run("dfuse", "--upgrade", root)
    home.output(root, "mv set/0/0 set/0/moved; rm set/0/1; echo more >>set/0/2")
    (other / "set/0/3").write_bytes(b"changed")
    for mount in (root, other):
        found = [(mount / "set/0" / name).read_bytes() for name in ("moved", "2", "3")]
        assert found == [content("0/0"), content("0/2") + b"more\n", b"changed"] and not (mount / "set/0/1").exists()
