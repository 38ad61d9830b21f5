"""`daos.checkpoint` in a job that replaces one checkpoint again and again. client/python/tests has the single calls."""

import importlib
import json
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import REPOSITORY


@pytest.fixture
def connect(daos, engine):
    """Makes a `Checkpoints` in a small pool, whose history is dropped as soon as the engine may."""
    client = daos.connect(engine.folder)
    client.create_pool("small", 256 << 20)
    client.pool("small").create_container("steps", transactional=True, history=0)
    return lambda: importlib.import_module("daos.checkpoint").Checkpoints("small/steps", engine.folder)


def store(checkpoints, step, size):
    draft = checkpoints.begin("last")
    places = [draft.write(bytes([step % 255 + 1]) * size) for _ in range(4)]
    draft.commit(json.dumps([step, places]))


@pytest.mark.parametrize("loads", [50, pytest.param(1000, marks=pytest.mark.slow)])
def test_each_load_has_one_whole_checkpoint(connect, loads):
    done, stored, steps = threading.Event(), threading.Semaphore(0), Counter()
    with connect() as writer, connect() as reader, ThreadPoolExecutor() as threads:

        def replace():
            for step in range(1, 100 * loads):
                if done.is_set():
                    return
                store(writer, step, 20_000)
                stored.release()

        store(writer, 0, 20_000)
        replacing = threads.submit(replace)
        try:
            for load in range(loads):
                step, places = json.loads(reader.index("last"))
                # Every other load waits until its checkpoint is surely replaced.
                if load % 2:
                    while stored.acquire(blocking=False):
                        pass
                    assert stored.acquire(timeout=60) and stored.acquire(timeout=60)
                assert [bytes(reader.read(place)) for place in places] == [bytes([step % 255 + 1]) * 20_000] * 4
                steps[step] += 1
        finally:
            done.set()
            replacing.result()
    assert len(steps) >= loads // 2


def test_a_running_job_gets_the_space_of_replaced_checkpoints_back(connect):
    with connect() as checkpoints:
        store(checkpoints, 0, 4 << 20)
        checkpoints.index("last")
        for step in range(1, 33):
            store(checkpoints, step, 4 << 20)


def test_an_evicted_reader_gets_true_bytes_or_an_error(connect, engine):
    with connect() as reader, connect() as writer:
        draft = writer.begin("kept")
        kept = draft.write(b"kept")
        draft.commit()
        store(writer, 1, 100)
        _, places = json.loads(reader.index("last"))
        store(writer, 2, 100)
        engine.run("dmg", "pool", "evict", "small")
        with pytest.raises(importlib.import_module("daos.checkpoint").CheckpointGone):
            reader.read(places[0])
        assert bytes(reader.read(kept)) == b"kept" and json.loads(reader.index("last"))[0] == 2


def test_the_page_of_the_manual(engine, python_site):
    script = engine.run(REPOSITORY / "ci/guide.py", REPOSITORY / "docs/checkpoints.md").stdout
    path = f"{Path(sys.executable).parent}:{engine.environment['PATH']}"
    shown = engine.run("bash", "-c", script, env={**engine.environment, "PATH": path, "PYTHONPATH": str(python_site)}).stdout
    assert "499500.0" in shown and "7.81 KiB  step-9" in shown
