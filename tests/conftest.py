"""The fixtures of all tests with processes. scripts/pytest.sh runs them."""

import importlib
import shutil
import sys
import tempfile
from pathlib import Path

import pytest
from cluster import Cluster, Engine, lay_out_python_package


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


@pytest.fixture(scope="session")
def python_site(tmp_path_factory):
    """A folder with the Python package under test, for the `PYTHONPATH` of a child process."""
    site = tmp_path_factory.mktemp("site")
    lay_out_python_package(site)
    return site


@pytest.fixture(scope="session")
def daos(python_site):
    """The Python package under test, imported: `daos.connect(engine.folder)`."""
    sys.path.insert(0, str(python_site))
    return importlib.import_module("daos")
