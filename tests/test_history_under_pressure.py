"""Whose history goes when a pool or a quota is short of space, and what is said of it."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from cluster import Engine, programs, wait_until
from mounts import Home

MIB = 1 << 20
ALICE, BOB = 1001, 1002
WEIGHTS = os.urandom(20 * MIB)


@pytest.fixture
def small(folder):
    """An engine of one target, whose pool `tank` has 300 MiB."""
    engine = Engine(folder / "engine", "--size", "400MiB", "--targets", "1")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "300MiB", "tank")
        with ExitStack() as mounts:
            yield lambda: Home(engine, mounts, writes_back=True)
    finally:
        engine.stop()
        print(engine.logs())


def save(path, data=WEIGHTS):
    with open(path, "wb") as file:
        file.write(data)
        os.fsync(file.fileno())


def checkpoints(root, count):
    for _ in range(count):
        save(root / "new")
        (root / "new").rename(root / "last")
        yield


def removed_draft(home):
    """Returns a time at which the file was there."""
    url = f"daos://tank/{home.label}/thesis"
    home.engine.run("daos", "filesystem", "put", url, input="draft")
    epoch = home.engine.json("daos", "filesystem", "versions", url)["versions"][0]["epoch"]
    home.engine.run("daos", "filesystem", "remove", url)
    return url, str(epoch)


def cuts(engine):
    return [line for line in engine.run("dmg", "system", "events").stdout.splitlines() if "was cut" in line]


def test_checkpoints_take_no_history_of_another_container_and_raise_no_alarm(small):
    """The pool had one bound for all containers. It fell to nothing, and a home lost its seven days without an event."""
    home, job = small(), small()
    engine = home.engine
    # What a snapshot keeps is no reason to take history.
    save(home.mount() / "large", WEIGHTS * 3)
    engine.run("daos", "container", "create-snap", "tank", home.label)
    engine.run("daos", "filesystem", "remove", f"daos://tank/{home.label}/large")
    url, epoch = removed_draft(home)
    for _ in checkpoints(job.mount(), 30):
        assert "% full" not in engine.run("dmg", "system", "check", check=False).stdout
    engine.run("daos", "filesystem", "restore", url, "--epoch", epoch)
    assert engine.run("daos", "filesystem", "cat", url).stdout == "draft"
    (notice,) = cuts(engine)
    assert f"tank/{job.label}" in notice and "the pool is nearly full" in notice
    query = engine.run("daos", "container", "query", "tank", job.label).stdout
    assert re.search("names and small files back to .*; everything back to", query) and "pool was nearly full" in query
    assert "cut" not in engine.run("daos", "container", "query", "tank", home.label).stdout


def test_live_data_takes_no_floor_and_fails_the_check(small):
    home, job = small(), small()
    engine, root, (url, epoch) = home.engine, job.mount(), removed_draft(home)
    own = removed_draft(job)
    with pytest.raises(OSError, match="No space"):
        for number in range(20):
            save(root / str(number))
    assert "% full" in engine.run("dmg", "system", "check", check=False).stdout
    (root / "0").unlink()
    engine.run("daos", "filesystem", "restore", url, "--epoch", epoch)
    said = engine.run("daos", "filesystem", "restore", own[0], "--epoch", own[1], check=False).stderr
    assert "the pool was nearly full" in said and "history:7d" not in said


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["pool", "hard quota", "own quota"])
def test_her_small_files_outlast_his_checkpoints_in_the_same_container(small, limit):
    scratch = small()
    engine, label = scratch.engine, scratch.label
    if limit == "hard quota":
        engine.run("dmg", "pool", "set-quota", "tank", "--container", label, "150MiB")
    elif limit == "own quota":
        engine.run("daos", "container", "set-prop", "tank", label, "--properties", "quota:150MiB")
    root, program = scratch.mount("--multi-user"), shutil.copy(programs() / "daos", engine.folder.parent)
    root.chmod(0o1777)
    make = "mkdir thesis; cd thesis; for name in $(seq 2000); do echo $name >$name; done; chmod 640 1*"
    scratch.output(root, f"{make}; for name in a b c d e f g h; do head -c 1M /dev/urandom >$name; done; sync .", ALICE)
    describe = "cd thesis; stat -c '%n %a %y' ? ?? ??? ????; cat ? | md5sum"
    before = scratch.output(root, describe, ALICE)
    scratch.output(root, "head -c 30M /dev/urandom >thesis/video; sync thesis/video; sleep 0.3; rm -r thesis; sync .", ALICE)
    save(engine.folder.parent / "weights")
    job = f"for round in $(seq 75); do cp {engine.folder.parent}/weights new; sync new; mv new last; done"
    scratch.output(root, job, BOB)

    done = scratch.shell(root, f"{program} -j filesystem restore thesis", ALICE)
    answer = json.loads(done.stdout)
    assert done.returncode == 1 and [one["path"] for one in answer["response"]["left_out"]] == ["/thesis/video"]
    assert ("the pool was nearly full" if limit == "pool" else "a quota was reached") in answer["error"]
    assert scratch.output(root, describe, ALICE) == before and not (root / "thesis/video").exists()
    assert len(cuts(engine)) == 1


def test_a_file_without_its_data_gives_errors_and_no_snapshot(small):
    home = small()
    engine, root = home.engine, home.mount()
    save(root / "large")
    (root / "small").write_text("small")
    epoch = engine.json("daos", "filesystem", "versions", root / "small")["versions"][0]["epoch"]
    (root / "large").unlink()
    (root / "small").unlink()
    # A checkpoint that lasts less than a tick is no history, so their number is not known.
    query = ("daos", "container", "query", "tank", home.label)
    assert any(engine.json(*query)["whole_from"] > epoch for _ in checkpoints(root, 100)), "it is not hollow"
    past = root / f".snapshots/@{epoch}"
    with open(past / "large", "rb") as file:
        assert os.fstat(file.fileno()).st_size == os.lseek(file.fileno(), 0, os.SEEK_HOLE) == len(WEIGHTS)
    assert "Stale file handle" in home.shell(root, f"cp --sparse=always {past}/large copy").stderr
    mapped = f"import mmap; file = open('{past}/large'); mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[5 << 20]"
    assert subprocess.run([sys.executable, "-c", mapped], check=False).returncode == -7
    for refused in ["create-snap"], ["rollback", "--force"]:
        done = engine.run("daos", "container", *refused, "tank", home.label, "--epoch", str(epoch), check=False)
        assert done.returncode == 1 and "space" in done.stderr or "nearly full" in done.stderr
    assert (root / "last").exists() and engine.json("daos", "container", "query", "tank", home.label)["snapshots"] == 0
    done = engine.run("daos", "filesystem", "restore", f"daos://tank/{home.label}", "--epoch", str(epoch), check=False)
    assert done.returncode == 1 and "left out /large" in done.stdout
    assert (root / "small").read_text() == "small" and not (root / "large").exists()


def test_a_snapshot_that_is_destroyed_behind_a_cut_gives_its_space_back(small):
    home = small()
    engine, root = home.engine, home.mount()
    save(root / "kept", WEIGHTS * 5)
    engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "old")
    (root / "kept").unlink()
    with pytest.raises(OSError, match="No space"):
        save(root / "too much", WEIGHTS * 12)
    engine.run("daos", "container", "destroy-snap", "tank", home.label, "--snap", "old")
    time.sleep(0.5)
    wait_until("there is room", lambda: engine.json("daos", "pool", "query", "tank")["block_bytes_free"] > 60 * MIB)
