"""The fixtures of all tests with processes. scripts/pytest.sh runs them."""

import shutil
import tempfile
from pathlib import Path

import pytest
from cluster import Cluster, Engine


@pytest.fixture
def folder():
    """An empty folder that all users may enter, with a path short enough for the sockets of engines."""
    path = Path(tempfile.mkdtemp(prefix="daos-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@pytest.fixture
def engine(folder):
    """A development engine that serves, with a pool `tank`."""
    engine = Engine(folder / "engine")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "1GiB", "tank")
        yield engine
    finally:
        engine.stop()
        print(engine.logs())


@pytest.fixture
def cluster(folder):
    """A system of several engines, which the test starts: `cluster.start(3, copies=1)`."""
    cluster = Cluster(folder / "engines")
    try:
        yield cluster
    finally:
        cluster.stop()
        print(cluster.logs())
