"""Commands and calls that meet others at the same moment, or right after them."""

import errno
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cluster import TIMEOUT_SECONDS
from mounts import Home

MIB = 1 << 20


@pytest.fixture
def files(shared_engine):
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=False)


def test_no_change_of_an_access_list_is_lost(files):
    entries = {f"A::{user}@:r" for user in range(5000, 5012)}
    for program, kind, *place in ["dmg", "pool", "tank"], ["daos", "container", "tank", files.label]:
        commands = [[program, kind, "update-acl", *place, "--entry", entry] for entry in entries]
        with ThreadPoolExecutor(len(commands)) as threads:
            list(threads.map(lambda command: files.engine.run(*command), commands))
        assert entries <= set(files.engine.json(program, kind, "get-acl", *place)["entries"])


@pytest.mark.parametrize("quota", ["none", pytest.param("12MiB", marks=pytest.mark.slow)])
def test_fallocate_has_the_room_of_a_file_that_was_just_removed(files, quota):
    """The removed bytes counted as free only after the next count of the history."""
    files.engine.run("daos", "container", "set-prop", "tank", files.label, "--properties", f"quota:{quota}")
    root = files.mount("--write-back")
    (root / "old").write_bytes(bytes(8 * MIB))
    space = os.statvfs(root)
    wanted = space.f_bavail * space.f_frsize + 4 * MIB
    with open(root / "new", "wb") as new:
        with pytest.raises(OSError) as refused:
            os.posix_fallocate(new.fileno(), 0, wanted)
        assert refused.value.errno == errno.ENOSPC
        with open(root / "old", "rb"):
            (root / "old").unlink()
        os.posix_fallocate(new.fileno(), 0, wanted)


@pytest.mark.slow
def test_put_shows_no_empty_file(files):
    place, path, before = f"daos://tank/{files.label}/file", files.mount() / "file", None
    for size in 100_000, 2 * MIB + 5, 50_000, 10, 0:
        content = os.urandom(size)
        with subprocess.Popen(["daos", "filesystem", "put", place], env=files.engine.environment, stdin=subprocess.PIPE) as put:
            assert put.stdin
            put.stdin.write(content[:5])
            put.stdin.flush()
            for _ in range(3):
                shown = files.engine.json("daos", "filesystem", "list", f"daos://tank/{files.label}")["entries"]
                assert [entry["size"] for entry in shown] == ([] if before is None else [before])
            put.communicate(content[5:], TIMEOUT_SECONDS)
        assert put.returncode == 0 and path.read_bytes() == content
        # No old bytes lie behind the new end.
        os.truncate(path, before := size + 200_000)
        assert path.read_bytes() == content + bytes(200_000)


@pytest.mark.parametrize("name", ["point", "with space"])
def test_one_of_several_mounts_gets_a_folder(files, folder, name):
    (point := folder / name).mkdir()
    with ThreadPoolExecutor(4) as threads:
        runs = list(threads.map(lambda _: files.engine.run("dfuse", f"tank/{files.label}", point, check=False), range(4)))
    for run in runs:
        if run.returncode == 0:
            files.engine.run("umount", "--lazy", point)
    assert ["mounted there already" in run.stderr for run in runs if run.returncode] == [True] * 3
