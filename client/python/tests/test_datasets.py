"""Datasets for PyTorch. That is too large for these tests, so a stand-in has the three names that the module takes from it."""

import importlib
import multiprocessing
import pickle
import sys
from types import SimpleNamespace

import pytest
from conftest import made

SAMPLES = {f"/set/{number % 3}/deep/{number:02}": bytes([number]) * (number * 2000) for number in range(70)}


@pytest.fixture
def module(monkeypatch):
    data = SimpleNamespace(
        Dataset=type("Dataset", (), {}), IterableDataset=type("Iterable", (), {}), get_worker_info=lambda: None
    )
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(utils=SimpleNamespace(data=data)))
    monkeypatch.setitem(sys.modules, "torch.utils.data", data)
    yield importlib.import_module("daos.pydaos.torch")
    del sys.modules["daos.pydaos.torch"]


@pytest.fixture(scope="module")
def label(pool):
    name = made(pool, type="POSIX")
    with pool.open(name) as container:
        mount = container.mount()
        for path, content in {**SAMPLES, "/other/file": b"no sample"}.items():
            mount.makedirs(path.rsplit("/", 1)[0])
            with mount.open(path, "w") as file:
                file.write(0, content)
        mount.symlink("/other/file", "/set/link")
        assert mount.read_many(["/set/link", "/set/1/deep/01"]) == [b"no sample", SAMPLES["/set/1/deep/01"]]
        with pytest.raises(FileNotFoundError):
            mount.read_many(["/other/file", "/none/file"])
    yield name
    pool.destroy_container(name, force=True)


def test_samples_are_read_by_index(module, label):
    with module.Dataset("tank", label, "set/") as samples:
        assert samples.objects == sorted((path, len(content)) for path, content in SAMPLES.items())
        assert samples.__getitems__(range(len(samples))) == [SAMPLES[path] for path in sorted(SAMPLES)]
        with pickle.loads(pickle.dumps(samples)) as spawned:
            assert spawned[-1] == SAMPLES[max(SAMPLES)]
    with pytest.raises(ValueError, match="closed"):
        samples[0]
    with pytest.raises(FileNotFoundError):
        module.Dataset("tank", label, "/none")


def test_forked_workers_read_each_sample_once(module, label):
    context = multiprocessing.get_context("fork")
    results = context.Queue()

    def work(number):
        module.torch.utils.data.get_worker_info = lambda: SimpleNamespace(id=number, num_workers=3)
        results.put(list(samples))

    with module.IterableDataset("tank", label, "/set", transform_fn=len, batch_size=8) as samples:
        workers = [context.Process(target=work, args=(number,)) for number in range(3)]
        for worker in workers:
            worker.start()
        sizes = [size for _ in workers for size in results.get(timeout=120)]
        for worker in workers:
            worker.join()
        assert sorted(sizes) == sorted(samples) == sorted(map(len, SAMPLES.values()))
