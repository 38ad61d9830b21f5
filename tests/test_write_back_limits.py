"""Four mounts with write-back and a program of the library fill a pool or a quota. No closed file is lost."""

import errno
import itertools
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cluster import Engine, wait_until

DATA = os.urandom(300_000)


@pytest.fixture
def engine(folder):
    engine = Engine(folder / "engine")
    try:
        engine.start()
        yield engine
    finally:
        engine.stop()
        print(engine.logs())


def fill(folder, closed):
    """Writes files until one is refused, and notes those that were closed."""
    for number in itertools.count():
        try:
            (folder / str(number)).write_bytes(DATA)
        except OSError as error:
            assert error.errno == errno.ENOSPC
            return
        closed.append(f"{folder.name}/{number}")


def fill_by_library(engine, source):
    for number in itertools.count():
        done = engine.run("daos", "filesystem", "copy", source, f"daos://tank/home/library/{number}", check=False)
        if done.returncode != 0:
            assert "space" in done.stderr or "quota" in done.stderr, done
            return number


@pytest.mark.parametrize("limit", ["pool", pytest.param("quota", marks=pytest.mark.slow), "lowered quota"])
def test_no_closed_file_is_lost(engine, folder, limit):
    engine.run("dmg", "pool", "create", "--size", "64MiB" if limit == "pool" else "1GiB", "tank")
    engine.run("daos", "container", "create", "--type", "POSIX", "tank", "home")
    if limit == "quota":
        engine.run("dmg", "pool", "set-quota", "tank", "--container", "home", "32MiB")
    (folder / "source").write_bytes(DATA * 8)
    closed = []
    with ExitStack() as stack:
        roots = [stack.enter_context(engine.mounted("tank/home", "--write-back")) for _ in range(4)]
        for name in [*range(4), "library"]:
            (roots[0] / str(name)).mkdir()
        threads = stack.enter_context(ThreadPoolExecutor(5))
        writers = [threads.submit(fill, root / str(number), closed) for number, root in enumerate(roots)]
        writers.append(threads.submit(fill_by_library, engine, folder / "source"))
        if limit == "lowered quota":
            wait_until("the mounts write", lambda: len(closed) > 20)
            engine.run("dmg", "pool", "set-quota", "tank", "--container", "home", "--force", "8MiB")
        *_, copies = [writer.result() for writer in writers]
        for root in roots:
            engine.run("sync", root)
    assert (len(closed) + 8 * copies) * len(DATA) > {"pool": 36, "quota": 24, "lowered quota": 5}[limit] << 20
    with engine.mounted("tank/home", "--read-only") as root:
        assert [file for file in closed if not (root / file).exists() or (root / file).read_bytes() != DATA] == []
