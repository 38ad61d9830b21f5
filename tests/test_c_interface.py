"""The C interface against its manual, its test programs, and a system that loses an engine."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS, Engine, frozen, programs, wait_until
from mounts import Home
from nodes import ComputeNode

TESTS = REPOSITORY / "client/capi/tests"


@pytest.fixture(scope="module")
def sdk(tmp_path_factory):
    prefix = tmp_path_factory.mktemp("sdk")
    subprocess.check_call(["env", f"DAOS_PROGRAMS={programs()}", REPOSITORY / "scripts/install-sdk.sh", prefix])
    return prefix


def symbols(*arguments):
    return set(subprocess.check_output(["nm", "--format=just-symbols", *arguments], text=True).split())


def exported(sdk):
    return symbols("--dynamic", "--defined-only", sdk / "lib64/libdaos.so")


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


@pytest.mark.parametrize("engine", [("--size", "4GiB", "--targets", "16", "--fabric", "socket")], indirect=True)
def test_no_call_waits_for_the_end_of_a_use_that_the_kernel_holds_back(sdk, engine, folder):
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run(built(sdk, "closes", folder), "tank", "home")
    assert engine.run("daos", "filesystem", "list", "daos://tank/home/").stdout == ""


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
        (own / "a").mkdir()
        assert resolved(home.mount(path="/a") / "b") == found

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


@pytest.mark.parametrize("story", ["attributes", "moved-folder"])
def test_c_does_what_a_mount_does(sdk, shared_engine, folder, story):
    with ExitStack() as mounts:
        home = Home(shared_engine, mounts, writes_back=False)
        shared_engine.run(built(sdk, "beside_mount", folder), "tank", home.label, story, cwd=home.mount())


def test_the_root_of_a_user_namespace_makes_its_own_users_files(sdk, cluster, folder):
    """A job in a rootless container made files of root, which its user could not remove."""
    cluster.start(1)
    cluster.run("dmg", "pool", "create", "--size", "300MiB", "tank")
    cluster.run("dmg", "pool", "update-acl", "--entry", "A::EVERYONE@:rc", "tank")
    program = built(shutil.copytree(sdk, folder / "sdk"), "beside_mount", folder)
    (folder / "sdk").chmod(0o755)
    (folder / "input").write_text("words")
    with ComputeNode(cluster, "node").running() as node:
        on_engine = {"PATH": node.environment["PATH"], "DAOS_DIR": str(cluster.folder / "0/daos.json")}
        for label, environment in ("on-node", node.environment), ("on-engine", on_engine):
            script = f"""daos container create tank {label} --type POSIX; echo | {program} tank {label} writer
            daos filesystem copy {folder}/input daos://tank/{label}/copy; daos filesystem put daos://tank/{label}/put <{folder}/input
            daos filesystem mkdir daos://tank/{label}/folder"""
            user = {"env": environment, "user": 41001, "group": 41001, "extra_groups": []}
            cluster.run("unshare", "--map-root-user", "sh", "-ec", script, **user)
            listed = json.loads(cluster.run("daos", "-j", "filesystem", "list", f"daos://tank/{label}", **user).stdout)
            assert [entry["uid"] for entry in listed["response"]["entries"]] == [41001] * 4, label


@pytest.mark.slow
@pytest.mark.parametrize("engine", [("--fabric", "tcp")], indirect=True)
def test_a_program_runs_under_mpich(sdk, engine, folder):
    """The library exported `fi_dupinfo`, which libfabric calls from 1.20 on. `DAOS_TEST_MPICH` names further installations to try."""
    subprocess.check_call([REPOSITORY / "scripts/install.sh", "libmpich-dev", "mpich"])
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    debian = (["-I/usr/include/x86_64-linux-gnu/mpich", "-lmpich"], "mpiexec.mpich")
    others = filter(None, os.environ.get("DAOS_TEST_MPICH", "").split(":"))
    further = [([f"-I{top}/include", f"-L{top}/lib", "-lmpi", f"-Wl,-rpath,{top}/lib"], f"{top}/bin/mpiexec") for top in others]
    for flags, launcher in [debian, *further]:
        library = ["-I", sdk / "include", "-L", sdk / "lib64", f"-Wl,-rpath,{sdk}/lib64", "-ldaos"]
        engine.run("cc", REPOSITORY / "tests/libraries/under_mpi.c", "-o", folder / "program", *library, *flags)
        done = engine.run(launcher, "-launcher", "fork", "-hosts", "127.0.0.1", "-n", 2, folder / "program", "tank", "home")
        print(launcher, "with libfabric", done.stdout.split()[-1])
        assert engine.run("daos", "filesystem", "remove", *(f"daos://tank/home/rank-{rank}" for rank in range(2)))


@pytest.mark.slow
def test_suspended_jobs_write_again_after_all_engines_have_restarted(sdk, cluster, folder, python_site):
    """Their handles were closed meanwhile, and the next checkpoint failed."""
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    cluster.wait_for_copies("tank")
    python = """import daos
file = daos.connect().pool("tank").open("home").mount().open("/of-python", "w")
file.write(9000, b"first"), print("open", flush=True), input(), file.write(9005, b"second"), file.close()"""
    options = {"env": {**cluster.afar(), "PYTHONPATH": str(python_site)}, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    commands = [built(sdk, "beside_mount", folder), "tank", "home", "writer"], [sys.executable, "-c", python]
    with ExitStack() as ends:
        jobs = [ends.enter_context(subprocess.Popen(command, **options)) for command in commands]
        with ExitStack() as suspended:
            for job in jobs:
                ends.callback(job.kill)
                assert job.stdout.readline() == b"open\n"
                suspended.enter_context(frozen(job))
            for rank in range(3):
                cluster.control("kill", rank)
                cluster.control("start", rank)
                cluster.wait_for_copies("tank")
            time.sleep(int(os.environ.get("DAOS_TEST_SILENCE", "0")))

            def evictions():
                return sum(log.read_text().count("evicting a handle") for log in cluster.folder.glob("*.log"))

            wait_until("their handles are closed", lambda: evictions() >= len(jobs), 400)
        assert [(job.communicate(b"\n", TIMEOUT_SECONDS), job.returncode)[1] for job in jobs] == [0, 0]
    for name in ("of-c", "of-python"):
        assert cluster.run("daos", "filesystem", "cat", f"daos://tank/home/{name}").stdout == "\0" * 9000 + "firstsecond"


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
