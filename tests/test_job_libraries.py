"""The libraries of batch jobs, on two mounts of one container."""

import subprocess

import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS

pytestmark = pytest.mark.slow
SOURCES = REPOSITORY / "tests/libraries"


@pytest.fixture(scope="module")
def parallel_hdf5(tmp_path_factory):
    subprocess.check_call([REPOSITORY / "scripts/install.sh", "libhdf5-mpich-dev", "mpich"])
    folder = tmp_path_factory.mktemp("hdf5")
    subprocess.check_call(["h5pcc.mpich", "-shlib", "-Wall", "-Werror", SOURCES / "parallel_hdf5.c", "-o", "program"], cwd=folder)
    return folder / "program"


@pytest.fixture(scope="module")
def models():
    environment = subprocess.check_output([REPOSITORY / "scripts/venv.sh", "models"], text=True).strip()
    return [f"{environment}/bin/python", "-B", SOURCES / "models.py"]


def test_parallel_hdf5(home, parallel_hdf5):
    home.engine.run(
        "mpiexec.mpich", "-launcher", "fork", "-hosts", "127.0.0.1", "-n", 2, parallel_hdf5, home.mount(), home.mount()
    )


def test_safetensors(home, models):
    home.engine.run(*models, "safetensors", home.mount(), home.mount())


def test_distributed_checkpoints_of_pytorch(home, models, folder, monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    ranks = [subprocess.Popen([*models, "checkpoint", str(rank), folder / "rendezvous", home.mount()]) for rank in range(2)]
    try:
        assert [rank.wait(TIMEOUT_SECONDS) for rank in ranks] == [0, 0]
    finally:
        for rank in ranks:
            rank.kill()
