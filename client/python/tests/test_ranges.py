"""Calls that read a part of a file. Each of them used to fetch 8 MiB."""

import json
import random
import subprocess

import fsspec
import pytest
from conftest import made

DATA = random.Random(1).randbytes(3 << 20)
MIDDLE = 1 << 20


@pytest.fixture(scope="module")
def path(pool):
    name = made(pool, type="POSIX")
    fsspec.filesystem("daos").pipe_file(f"tank/{name}/large", DATA)
    yield f"tank/{name}/large"
    pool.destroy_container(name, force=True)


def bytes_read():
    """The bytes that the engine has served."""
    answer = subprocess.check_output(["dmg", "-j", "telemetry", "metrics", "--filter", "engine_bytes_read_total"])
    return sum(json.loads(answer)["response"]["metrics"].values())


CALLS = {
    "cat_file": (lambda fs, path: fs.cat_file(path, MIDDLE, MIDDLE + 4096), MIDDLE),
    "cat_ranges": (
        lambda fs, path: b"".join(fs.cat_ranges([path] * 2, [MIDDLE, MIDDLE + 96], [MIDDLE + 96, MIDDLE + 4096])),
        MIDDLE,
    ),
    "read_block": (lambda fs, path: fs.read_block(path, MIDDLE, 4096), MIDDLE),
    "head": (lambda fs, path: fs.head(path, 4096), 0),
    "tail": (lambda fs, path: fs.tail(path, 4096), len(DATA) - 4096),
}


@pytest.mark.parametrize("name", CALLS)
def test_a_part_costs_its_size(path, name):
    call, start = CALLS[name]
    before = bytes_read()
    assert call(fsspec.filesystem("daos"), path) == DATA[start : start + 4096]
    # Names and attributes count too, and the first block of a file comes with them.
    assert 4096 <= bytes_read() - before < 32 << 10


def test_a_range_is_a_slice(path):
    fs = fsspec.filesystem("daos")
    size = len(DATA)
    for start, end in [(None, 5), (-5, None), (-9, -4), (7, 7), (9, 3), (size - 2, 1 << 60), (size + 5, None), (-2 * size, 3)]:
        assert fs.cat_file(path, start, end) == DATA[start:end]
    assert fs.tail(path, 0) == fs.head(path, 0) == fs.read_block(path, size + 1, 5) == b""
    lines = fs.read_block(path, MIDDLE, 1000, delimiter=b"\n")
    assert lines == DATA[DATA.index(b"\n", MIDDLE) + 1 : DATA.index(b"\n", MIDDLE + 1000) + 1]
