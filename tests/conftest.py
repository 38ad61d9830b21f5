"""The fixtures of all tests with processes. scripts/pytest.sh runs them."""

import importlib
import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import Cluster, Engine, lay_out_python_package
from mounts import Home


@pytest.fixture
def folder():
    """An empty folder that all users may enter, with a path short enough for the sockets of engines."""
    path = Path(tempfile.mkdtemp(prefix="daos-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@pytest.fixture
def engine(folder, request):
    """A development engine that serves, with a pool `tank`. An indirect parameter gives it other arguments."""
    engine = Engine(folder / "engine", *getattr(request, "param", ()))
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "1GiB", "tank")
        yield engine
    finally:
        engine.stop()
        print(engine.logs())


@pytest.fixture(scope="module")
def shared_engine():
    """The same for all tests of a file, which must leave it running."""
    with tempfile.TemporaryDirectory(prefix="daos-") as path:
        Path(path).chmod(0o755)
        engine = Engine(Path(path) / "engine")
        try:
            engine.start()
            engine.run("dmg", "pool", "create", "--size", "1GiB", "tank")
            yield engine
        finally:
            engine.stop()


@pytest.fixture(params=["default", "write-back"])
def home(request, shared_engine):
    """A new file system, once for each mode of mounts: `root = home.mount()`."""
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=request.param == "write-back")
    print(shared_engine.logs())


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


@pytest.fixture(scope="module")
def gateway(shared_engine):
    """An S3 gateway for all tests of a file."""
    with importlib.import_module("gateways").Gateway(shared_engine) as gateway:
        yield gateway


@pytest.fixture
def bucket(gateway):
    """A new bucket there."""
    return importlib.import_module("gateways").Bucket(gateway.s3)
