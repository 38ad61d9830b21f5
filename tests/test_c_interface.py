"""The C interface against its manual, its test programs, and a system that loses an engine."""

import json
import re
import subprocess

import pytest
from cluster import REPOSITORY, programs, wait_until

TESTS = REPOSITORY / "client/capi/tests"


@pytest.fixture(scope="module")
def sdk(tmp_path_factory):
    prefix = tmp_path_factory.mktemp("sdk")
    subprocess.check_call(["env", f"DAOS_PROGRAMS={programs()}", REPOSITORY / "scripts/install-sdk.sh", prefix])
    return prefix


def symbols(*arguments):
    return set(subprocess.check_output(["nm", "--format=just-symbols", *arguments], text=True).split())


def exported(sdk):
    """Without the helper of libfabric, which no header declares."""
    return symbols("--dynamic", "--defined-only", sdk / "lib64/libdaos.so") - {"fi_dupinfo"}


def test_the_manual_lists_only_functions_that_are_absent(sdk):
    table = (REPOSITORY / "docs/c-interface.md").read_text().split("## Absent functions")[1]
    rows = [line.split("|")[1] for line in table.splitlines() if line.startswith("| `")]
    patterns = [name.replace("*", ".*") for row in rows for name in re.findall(r"`([\w*]+)`", row)]
    assert len(patterns) > 20
    assert [name for name in exported(sdk) if re.fullmatch("|".join(patterns), name.removesuffix("2"))] == []


def test_the_programs_call_every_function(sdk, tmp_path):
    subprocess.check_call(["cc", "-c", "-I", sdk / "include", *TESTS.glob("*.c")], cwd=tmp_path)
    assert sorted(exported(sdk) - symbols("--undefined-only", *tmp_path.glob("*.o"))) == []


def test_a_pool_query_tells_of_a_dead_engine_and_its_repair(sdk, cluster, folder):
    program, libraries = folder / "engines-of-pool", sdk / "lib64"
    link = ["-L", libraries, f"-Wl,-rpath,{libraries}", "-ldaos"]
    subprocess.check_call(["cc", "-I", sdk / "include", TESTS / "engines.c", "-o", program, *link])
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    cluster.wait_for_copies("tank")

    def state():
        return json.loads(cluster.run(program, "tank").stdout)

    healthy = {"disabled": [], "targets": 3, "disabled_targets": 0, "second_is_up": 1, "is_degraded": 0, "is_repairing": 0}
    wait_until("the pool is healthy", lambda: state() == healthy)
    cluster.control("kill", 1)
    down = {**healthy, "disabled": [1], "disabled_targets": 1, "second_is_up": 0}
    wait_until("the engine is missed", lambda: state() == {**down, "is_degraded": 1})
    cluster.run("dmg", "pool", "rebuild", "start", "tank")
    wait_until("the pool is repaired", lambda: state() == down)
