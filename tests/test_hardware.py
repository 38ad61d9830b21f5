"""dmg asks every engine about its drives and its network."""

import json
import os
from itertools import permutations
from uuid import uuid4

import pytest
from cluster import Engine, wait_until


def refusal(system, *arguments):
    done = system.run("dmg", *arguments, check=False)
    assert done.returncode == 1, done
    return done.stdout + done.stderr


def test_an_engine_without_drives_shows_its_folder(engine):
    (drive,) = engine.json("dmg", "storage", "query", "list-devices")["drives"]
    assert (drive["rank"], drive["class"], drive["state"], drive["path"]) == (0, "folder", "normal", str(engine.folder))
    space = os.statvfs(engine.folder)
    assert 0 < drive["free_bytes"] < drive["total_bytes"] == space.f_blocks * space.f_frsize
    assert drive["uuid"] in engine.run("dmg", "storage", "query", "list-devices").stdout
    assert str(engine.folder) in engine.run("dmg", "storage", "query", "usage").stdout
    assert "there is no engine 4" in refusal(engine, "storage", "query", "list-devices", "--rank", 4)


@pytest.mark.parametrize(
    ("targets", "fabric", "verdict"),
    [
        ("2", "local,tcp", "between two of its targets"),
        ("1", "local,tcp", "nothing was tested"),
        ("2", "local", "nothing was tested"),
    ],
)
def test_the_network_of_one_engine(folder, targets, fabric, verdict):
    engine = Engine(folder / "engine", "--size", "1GiB", "--targets", targets, "--fabric", fabric)
    try:
        engine.start()
        assert verdict in engine.run("dmg", "network", "test").stdout
    finally:
        engine.stop()


@pytest.mark.slow
def test_every_engine_answers_and_a_dead_one_is_named(cluster):
    cluster.start(3)
    drives = cluster.json("dmg", "storage", "query", "usage")["drives"]
    assert [(drive["rank"], drive["path"]) for drive in drives] == [(rank, f"{cluster.folder}/{rank}") for rank in range(3)]
    links = cluster.json("dmg", "network", "test")["links"]
    assert [(link["from"], link["to"]) for link in links] == list(permutations(range(3), 2))
    assert all(link["compared_bytes"] > 2 << 20 and link["round_trip_ns"] and link["write_bytes_per_second"] for link in links)

    assert "name one with --rank" in refusal(cluster, "storage", "add")
    assert "--move-to-drives" in refusal(cluster, "storage", "add", "--rank", 1)
    assert "--move-to-drives" in refusal(cluster, "storage", "replace", "--old-uuid", drives[2]["uuid"])
    assert "no engine that answers has" in refusal(cluster, "storage", "replace", "--old-uuid", uuid4())

    dead = (cluster.json("dmg", "system", "leader-query")["leader"] + 1) % 3
    others = sorted({0, 1, 2} - {dead})
    cluster.control("kill", dead)
    problems = json.loads(refusal(cluster, "-j", "network", "test"))["response"]["problems"]
    assert problems and all(f"engine {dead}" in problem for problem in problems)
    listed = cluster.json("dmg", "storage", "query", "list-devices")
    assert [drive["rank"] for drive in listed["drives"]] == others
    assert [engine["rank"] for engine in listed["unanswered"]] == [dead]
    assert "all 2 links work" in cluster.run("dmg", "network", "test", "--ranks", ",".join(map(str, others))).stdout

    cluster.control("start", dead)
    wait_until("it answers", lambda: not cluster.json("dmg", "storage", "query", "list-devices")["unanswered"])
    assert "all 6 links work" in cluster.run("dmg", "network", "test").stdout
