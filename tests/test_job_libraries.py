"""The libraries of batch jobs, on two mounts of one container, and PyTorch's checkpoints without a mount."""

import signal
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
    # Without its cached bytecode, each import of PyTorch takes half a minute.
    return ["env", "PYTHONDONTWRITEBYTECODE=", f"{environment}/bin/python", SOURCES / "models.py"]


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


@pytest.fixture
def torch_job(engine, models, python_site, folder):
    """Runs a scenario of torch_checkpoints.py with some ranks, and returns their exit codes."""
    engine.run("daos", "container", "create", "tank", "steps", "--transactional")
    environment = {**engine.environment, "PYTHONPATH": str(python_site), "GLOO_SOCKET_IFNAME": "lo"}

    def run(scenario, ranks):
        command = [*models[:-1], SOURCES / "torch_checkpoints.py", scenario, folder / scenario, str(ranks)]
        processes = [subprocess.Popen([*command, str(rank)], env=environment) for rank in range(ranks)]
        try:
            return [process.wait(TIMEOUT_SECONDS) for process in processes]
        finally:
            for process in processes:
                process.kill()

    return run


@pytest.mark.parametrize(
    ("scenario", "ranks"),
    [
        ("odd_tensors", 1),
        ("default_name", 1),
        ("lost_epoch", 1),
        ("overlapping_saves", 1),
        ("few_copies", 1),
        ("no_collectives", 2),
        ("plan_caching", 2),
        ("async_saves", 2),
        ("ranks_agree", 2),
        ("replaced_loads", 2),
    ],
)
def test_torch_checkpoint(torch_job, scenario, ranks):
    assert torch_job(scenario, ranks) == [0] * ranks


@pytest.mark.parametrize("victim", [0, 1])
def test_torch_checkpoint_of_a_killed_rank(torch_job, victim):
    codes = torch_job(f"kill_rank_{victim}", 2)
    assert codes[victim] == -signal.SIGKILL and codes[1 - victim] != 0
    assert torch_job("resume", 2) == [0, 0]


def test_torch_example_of_the_manual(engine, models, python_site):
    engine.run("daos", "container", "create", "tank", "steps", "--transactional")
    page = (REPOSITORY / "docs/checkpoints.md").read_text()
    (example,) = [block.split("```")[0] for block in page.split("```python\n") if block.startswith("import torch")]
    engine.run(*models[:-1], "-c", example, env={**engine.environment, "PYTHONPATH": str(python_site)})
