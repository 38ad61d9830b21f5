"""Commands and calls that meet others at the same moment, or right after them."""

import errno
import os
import subprocess
import time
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
