"""An engine that holds more than its memory: kills, its resident memory, and a damaged page."""

import json
import os
import re
import signal
from pathlib import Path

import pytest
from cluster import Engine, wait_until

FILES, FILE_BYTES = 6000, 3901


def start(folder: Path) -> Engine:
    engine = Engine(folder / "engine", "--targets", "1", "--size", "1GiB", "--memory", "4MiB", "--scrub", "off")
    engine.start()
    engine.run("dmg", "pool", "create", "--size", "128MiB", "tank")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    return engine


def make_tree(tree: Path) -> dict[str, bytes]:
    files = {f"file-{number}": os.urandom(FILE_BYTES) for number in range(FILES)}
    tree.mkdir()
    for name, data in files.items():
        (tree / name).write_bytes(data)
    return files


@pytest.mark.slow
def test_files_beyond_the_budget_survive_a_kill_and_a_damaged_page_costs_one(folder: Path) -> None:
    files = make_tree(folder / "tree")
    engine = start(folder)
    try:
        engine.run("daos", "filesystem", "copy", folder / "tree", "daos://tank/home/tree")
        engine.stop(signal.SIGKILL)
        engine.start()
        engine.run("daos", "filesystem", "copy", "daos://tank/home/tree", folder / "back")
        assert {path.name: path.read_bytes() for path in (folder / "back").rglob("file-*")} == files
        (cache,) = engine.json("dmg", "storage", "query", "usage")["caches"]
        assert cache["resident_bytes"] <= 5 << 20
        assert cache["misses"] > FILES // 2
        engine.stop()

        (further,) = (folder / "engine").glob("pools/*/0/heap.1")
        stored = further.read_bytes()
        lost, place = next((name, stored.find(data)) for name, data in files.items() if data in stored)
        with further.open("r+b") as heap:
            heap.seek(place)
            heap.write(bytes([stored[place] ^ 1]))
        verified = engine.run("ddb", "-j", further.parent, "verify", check=False)
        report = json.loads(verified.stdout)
        assert (verified.returncode, len(report["damaged_pages"])) == (3, 1)
        assert set(re.findall(r"file-\d+", json.dumps(report["faults"]))) == {lost}

        engine.start()
        with engine.mounted("tank/home") as mount:
            unreadable = []
            for name, data in files.items():
                try:
                    assert (mount / "tree" / name).read_bytes() == data
                except OSError:
                    unreadable.append(name)
            assert unreadable == [lost]
            assert "damaged pages: 1;" in engine.run("dmg", "system", "check", check=False).stdout
            wait_until("the log tells of the page", lambda: "no copy has them" in engine.logs())
            (mount / "new").write_bytes(b"the pool goes on")
    finally:
        engine.stop()
        print(engine.logs())
