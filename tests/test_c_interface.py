"""The C interface against its manual, its test programs, and a system that loses an engine."""

import errno
import json
import os
import re
import subprocess
from contextlib import ExitStack

import pytest
from cluster import REPOSITORY, Engine, programs, wait_until
from mounts import Home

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


def built(sdk, name, folder):
    program, libraries = folder / f"program-{name}", sdk / "lib64"
    link = ["-L", libraries, f"-Wl,-rpath,{libraries}", "-ldaos"]
    subprocess.check_call(["cc", "-I", sdk / "include", TESTS / f"{name}.c", "-o", program, *link])
    return program


@pytest.mark.parametrize("oclass", ["S1", "DYN_SX"])
def test_c_and_python_read_what_the_other_has_stored(sdk, shared_engine, daos, folder, oclass):
    with daos.connect(shared_engine.folder).pool("tank") as pool:
        pool.create_container(f"exchange-{oclass}")
        with pool.open(f"exchange-{oclass}") as container:
            kv, document = container.kv(oclass=oclass), container.document(5)
            kv["question"] = b"why"
            document.update("d", {"single": b"from Python"})
            document.write_records("d", "pairs", 3, b"aabb", size=2)
            container.array(6).write((1 << 20) - 4, b"12345678")
            array = shared_engine.run(built(sdk, "exchange", folder), "tank", f"exchange-{oclass}", kv.id).stdout.strip()
            assert kv["answer"] == container.kv(4)["by number"] == b"why"
            assert document.get("d") == {b"single": b"from Python", b"answer": b"from C"}
            assert document.read_records("d", "copy", 2, 3, size=2) == b"\0\0aabb"
            assert container.array(array).read(40, 8) == b"12345678"
    assert shared_engine.run("daos", "array", "read", "tank", f"exchange-{oclass}", array).stdout == "\0" * 40 + "12345678"
    shared_engine.run("daos", "object", "query", "tank", f"exchange-{oclass}", array)


def test_requests_of_events_share_sends_and_leave_with_the_last_finished_event(sdk, folder):
    engine = Engine(folder / "engine", "--size", "1GiB", "--targets", "1", "--fabric", "tcp")

    def total(name):
        return sum(engine.json("dmg", "telemetry", "metrics", "--filter", f"engine_rpc_{name}_total")["metrics"].values())

    try:
        engine.start()
        engine.run("dmg", "pool", "create", "tank")
        engine.run("daos", "container", "create", "tank", "keys")
        engine.run(built(sdk, "batches", folder), "tank", "keys")
        # Three times, eleven puts wait behind one that leaves alone.
        wait_until("the puts share sends", lambda: total("batched_messages_received") - total("batches_received") >= 20)
    finally:
        engine.stop()


def test_another_user_cannot_lead_a_path_into_a_container(sdk, shared_engine, folder):
    """duns_resolve_path believed each attribute user.daos, so its author chose where the caller wrote."""
    engine, program, refused = shared_engine, built(sdk, "resolve", folder), f"error {errno.EPERM}"

    def resolved(path):
        return engine.run(program, path).stdout.strip()

    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=False)
        own, others = home.mount(), home.mount("--multi-user", mounter=61001)
        marker = os.getxattr(own, "user.daos")
        found = f"{marker.decode().rsplit('/', 1)[1]} /a/b"
        (folder / "link").symlink_to(own)
        assert resolved(own / "a/b") == resolved(folder / "link/a/b") == found
        assert resolved(folder / "a/b") == f"error {errno.ENODATA}"

        marked = {
            "own": (0, 0o755),
            "sticky": (0, 0o1777),
            "open": (0, 0o775),
            "others": (61001, 0o755),
            own / "stored": (0, 0o755),
        }
        for name, (owner, mode) in marked.items():
            (folder / name).mkdir()
            os.setxattr(folder / name, "user.daos", marker)
            os.chown(folder / name, owner, owner)
            (folder / name).chmod(mode)
        assert [resolved(folder / name / "a/b") for name in marked] == [found, found, refused, refused, refused]
        for rights, expected in [("r", refused), ("rw", found)]:
            engine.run("daos", "container", "update-acl", "--entry", f"A::61001@:{rights}", "tank", home.label)
            assert resolved(others / "a/b") == resolved(folder / "others/a/b") == expected


@pytest.mark.slow
def test_a_pool_query_tells_of_a_dead_engine_and_its_repair(sdk, cluster, folder):
    program = built(sdk, "engines", folder)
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


@pytest.mark.slow
def test_the_first_use_of_a_class_restarts_no_transaction(sdk, cluster, folder):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    cluster.run(built(sdk, "levels", folder), "tank")
