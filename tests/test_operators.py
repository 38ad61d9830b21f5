"""An administrator finds who loads a system, and stops only that. The simulator has the failures: `dsm/control/tests/service/operators/`."""

import errno
import json
import os
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from urllib.request import urlopen

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from cluster import TIMEOUT_SECONDS, wait_until
from gateways import Bucket, Gateway, new_key
from mounts import Home
from test_access import ALICE, BOB, run_as  # noqa: F401
from test_audit import line_of

HOSTILE = '\x1b[2J\n"<script>\\'


@pytest.fixture
def home(engine):
    with ExitStack() as mounts:
        yield Home(engine, mounts, writes_back=False)


@contextmanager
def appending(path, uid, job):
    """A job that appends for ever, and prints a line for each error."""
    script = 'while :; do echo line >>"$0" || { echo failed; sleep 0.1; }; done 2>/dev/null >"$1"'
    said = path.parents[1] / f"said-{uid}-{path.name}"
    said.touch()
    said.chmod(0o666)
    command = ["sh", "-c", script, path, said]
    with subprocess.Popen(command, user=uid, group=uid, extra_groups=[], env={"DAOS_JOBID": job, "PATH": os.defpath}) as process:
        try:
            yield lambda: said.read_text().count("failed")
        finally:
            process.kill()


def rows(system, by):
    return system.json("dmg", "system", "top", "--by", by)["rows"]


def await_row(system, by, **fields):
    return wait_until(f"top has {fields}", lambda: [row for row in rows(system, by) if fields.items() <= row.items()])[0]


def await_growth(path):
    size = path.stat().st_size
    wait_until(f"{path.name} grows", lambda: path.stat().st_size > size)


def test_a_caller_of_a_shared_mount_is_named_and_stopped_alone(home):
    engine, root = home.engine, home.mount("--multi-user")
    root.chmod(0o1777)
    with appending(root / "hot", ALICE, "4711") as failures, appending(root / "calm", BOB, "4712") as others:
        assert await_row(engine, "job", uid=ALICE, job="4711")["via"] == 0
        await_row(engine, "user", uid=ALICE)
        await_row(engine, "node", uid=ALICE, node=socket.gethostname())
        await_row(engine, "file", path="/hot", container=f"tank/{home.label}")
        assert await_row(engine, "client", uid=0)["process"]["pid"] == home.server(root)
        wait_until("the overview names the job", lambda: "4711" in engine.run("dmg", "system", "top").stdout)
        port = engine.json("dmg", "system", "query")["members"][0]["telemetry_port"]

        def on_the_page():
            with urlopen(f"http://127.0.0.1:{port}/state.json", timeout=TIMEOUT_SECONDS) as answer:
                return f"Job 4711 of user {ALICE}" in answer.read().decode()

        wait_until("the page names the job", on_the_page)
        dry = ("dmg", "client", "evict", "--job", "4711", "--user", ALICE, "--dry-run")
        wait_until("a dry run finds the caller", lambda: engine.json(*dry)["has_busy_caller"])
        assert "no client and no busy caller" in engine.run("dmg", "client", "evict", "--node", "typo", "--dry-run").stdout
        assert engine.json("dmg", "client", "blocks")["blocks"] == [] and failures() == 0
        evicted = engine.json("dmg", "client", "evict", "--job", "4711", "--user", ALICE)
        assert evicted["clients"] == []
        wait_until("the job is refused", lambda: failures() > 3)
        size = (root / "hot").stat().st_size
        await_growth(root / "calm")
        home.output(root, "echo other work >of-alice", ALICE)
        assert (root / "hot").stat().st_size == size
        engine.run("dmg", "client", "unblock", "--job", "4711")
        await_growth(root / "hot")
        assert others() == 0
    assert line_of(engine.folder, action="client_evict", outcome="done")["details"]["job"] == "4711"
    assert "has evicted job 4711" in engine.run("dmg", "system", "events").stdout


def test_an_evicted_mount_loses_its_locks_and_stays_out_also_after_a_handover(home):
    engine, first, second = home.engine, home.mount(), home.mount()
    (first / "file").touch()

    def client_of(point):
        clients = engine.json("dmg", "client", "list")["clients"]
        return next((one["id"] for one in clients if one["process"]["pid"] == home.server(point)), None)

    command = ["flock", "--no-fork", first / "file", "sleep", "1000"]
    with subprocess.Popen(command) as holder:
        try:
            (lock,) = wait_until("it is locked", lambda: engine.json("daos", "filesystem", "locks", second / "file")["locks"])
            victim = client_of(first)
            assert (lock["client"]["id"], lock["kind"], lock["exclusive"]) == (victim, "flock", True)
            assert victim in engine.run("daos", "container", "destroy", "tank", home.label, check=False).stderr
            engine.run("dfuse", "--upgrade", first)
            assert wait_until("the successor is listed", lambda: client_of(first)) == victim
            engine.run("dmg", "client", "evict", victim, "--for", "10m")
            engine.run("flock", "--nonblock", second / "file", "true")
        finally:
            holder.kill()
    for _ in range(3):
        with pytest.raises(OSError) as refusal:
            (first / "new").touch()
    assert refusal.value.errno in (errno.EPERM, errno.ESTALE)
    assert client_of(first) is None and client_of(second)
    engine.run("dmg", "client", "unblock", victim)
    # The mount remembers its refusal for a second.
    wait_until("it works again", lambda: engine.run("touch", first / "new", check=False).returncode == 0)
    assert client_of(first) == victim


def test_a_block_of_root_loses_no_mapped_page_of_another_users_mount(engine, folder):
    """The kernel stores such pages in the name of root."""
    engine.run("dmg", "pool", "update-acl", "tank", "--entry", "A::EVERYONE@:r")
    engine.run("daos", "container", "create", "tank", "hers", "--type", "POSIX")
    engine.run("daos", "container", "update-acl", "tank", "hers", "--entry", "A::EVERYONE@:rwt")
    powers = [f"--{kind}-caps=+sys_admin,+dac_override" for kind in ("inh", "ambient")]
    as_alice = ["setpriv", f"--reuid={ALICE}", f"--regid={ALICE}", "--clear-groups", *powers]
    program = """import mmap, sys, time
with open(sys.argv[1], "w+b") as file:
    file.truncate(1 << 20)
    mapped = mmap.mmap(file.fileno(), 0)
    for number in range(40):
        mapped[:] = bytes([number]) * len(mapped)
        mapped.flush()
        time.sleep(0.1)
"""
    (point := folder / "hers").mkdir()
    engine.run(*as_alice, "dfuse", "tank/hers", point)
    try:
        engine.run("dmg", "client", "evict", "--user", "0")
        engine.run(*as_alice, sys.executable, "-c", program, point / "file")
    finally:
        engine.run("umount", "--lazy", point)
    engine.run("dmg", "client", "unblock", "--user", "0")
    engine.run("daos", "filesystem", "copy", "daos://tank/hers/file", folder / "stored")
    assert (folder / "stored").read_bytes() == bytes([39]) * (1 << 20)


def test_a_job_is_evicted_for_its_one_user(home, run_as):  # noqa: F811
    engine = home.engine
    engine.run("dmg", "pool", "update-acl", "tank", "--entry", "A::EVERYONE@:r")
    engine.run("daos", "container", "update-acl", "tank", home.label, "--entry", "A::EVERYONE@:rwt")
    assert "add --user" in engine.run("dmg", "client", "evict", "--job", "7", check=False).stderr
    listing = ["daos", "filesystem", "list", f"daos://tank/{home.label}/"]
    with pytest.MonkeyPatch.context() as variables:
        variables.setenv("SLURM_JOB_ID", "7")
        home.mount()
    assert engine.json("dmg", "client", "evict", "--job", "7")["selector"]["uid"] == 0
    assert "has blocked job 7" in run_as(engine, 0, [], *listing, check=False, SLURM_JOB_ID="7").stderr
    run_as(engine, BOB, [], *listing, SLURM_JOB_ID="7")
    assert run_as(engine, BOB, [], "dmg", "client", "unblock", "--job", "7", check=False).returncode == 1
    engine.run("dmg", "client", "evict", "--job", "7", "--for", "2h")
    engine.run("dmg", "client", "evict", "--user", "0")
    assert "user 0 is still blocked" in engine.run("dmg", "client", "unblock", "--job", "7").stdout


def test_what_a_client_says_of_itself_stays_text(home):
    with pytest.MonkeyPatch.context() as variables:
        variables.setenv("DAOS_JOBID", HOSTILE + "x" * 100_000)
        root = home.mount()
    engine, claimed = home.engine, (HOSTILE + "x" * 64)[:64]
    assert [one["process"]["job"] for one in engine.json("dmg", "client", "list")["clients"]] == [claimed]
    with appending(root / HOSTILE, 0, HOSTILE):
        await_row(engine, "job", job=claimed)
        await_row(engine, "file", path=f"/{HOSTILE}")
        commands = [["client", "list"], ["system", "top"], ["system", "top", "--by", "client"], ["system", "top", "--paths"]]
        commands += [["client", "evict", "--job", claimed, "--user", 0], ["client", "blocks"], ["system", "events"]]
        for command in commands:
            done = engine.run("dmg", *command)
            assert "\x1b" not in done.stdout + done.stderr and '\n"<script>' not in done.stdout, command
            assert command[1] == "top" or "\\x1b[2J" in done.stdout, command


def test_the_path_of_a_large_file_that_a_library_floods_is_found(home, daos):
    ending = threading.Event()

    def flood():
        with daos.connect(home.engine.folder).pool("tank") as pool, pool.open(home.label) as container:
            files = container.mount()
            files.mkdir("/deep")
            with files.open("/deep/large", "w") as file:
                while not ending.is_set():
                    file.write(1 << 20, bytes(1000))

    thread = threading.Thread(target=flood)
    thread.start()
    try:
        wait_until("it is named", lambda: "/deep/large" in home.engine.run("dmg", "system", "top", "--paths").stdout)
    finally:
        ending.set()
        thread.join()


@pytest.mark.parametrize("who", [("--job", "nightly", "--user", "root"), ("--node", "127.0.0.1")])
def test_a_caller_of_a_gateway_is_named_and_refused(engine, who):
    with Gateway(engine) as gateway:
        bucket, (key, secret) = Bucket(gateway.s3), new_key(engine)
        config = Config(user_agent_appid="nightly", retries={"total_max_attempts": 1}, proxies={})
        settings = {"endpoint_url": gateway.url, "aws_access_key_id": key, "aws_secret_access_key": secret, "config": config}
        job = Bucket(boto3.client("s3", "us-east-1", **settings), bucket.name)

        def is_refused():
            try:
                job.put("hot", b"data")
            except ClientError as error:
                assert error.response["Error"]["Code"] == "AccessDenied" and "has blocked" in error.response["Error"]["Message"]
                return True
            return False

        for by, fields in ("job", {"job": "nightly"}), ("node", {"node": "127.0.0.1"}), ("file", {"path": f"/{bucket.name}/hot"}):
            wait_until(
                f"top has {fields}",
                lambda by=by, fields=fields: not is_refused() and any(fields.items() <= row.items() for row in rows(engine, by)),
            )
        engine.run("dmg", "client", "evict", *who)
        wait_until("it is refused", is_refused)
        if "--job" in who:
            bucket.put("calm", b"data")
        engine.run("dmg", "client", "unblock", *who)
        wait_until("it is served", lambda: not is_refused())


def test_root_lists_and_backs_up_the_container_of_a_user(engine, folder, run_as):  # noqa: F811
    engine.run("dmg", "pool", "update-acl", "tank", "--entry", "A::EVERYONE@:rc")
    source = folder / "thesis"
    source.write_bytes(os.urandom(300_000))
    run_as(engine, ALICE, [], "daos", "container", "create", "tank", "own", "--type", "POSIX")
    run_as(engine, ALICE, [], "daos", "filesystem", "copy", source, "daos://tank/own/")
    run_as(engine, ALICE, [], "daos", "container", "create-snap", "tank", "own", "--snap", "hers")
    (listed,) = engine.json("dmg", "container", "list", "tank")["containers"]
    assert (listed["label"], listed["owner"]["uid"], listed["snapshots"]) == ("own", ALICE, 1)
    assert listed["data_bytes"] >= 300_000 and listed["acl"][0].startswith("A::OWNER@:")

    def as_admin(*command, check=True):
        return engine.run("daos", "--as-admin", *command, check=check)

    assert "--as-admin" in engine.run("daos", "container", "query", "tank", "own", check=False).stderr
    assert "no administrator" in run_as(engine, BOB, [], "daos", "--as-admin", "cont", "query", "tank", "own", check=False).stderr
    as_admin("container", "query", "tank", "own")
    as_admin("filesystem", "du", "daos://tank/own/")
    as_admin("container", "create-snap", "tank", "own", "--snap", "backup")
    as_admin("container", "send", "tank", "own", "--snap", "backup", "--output", folder / "stream")
    engine.run("daos", "container", "receive", "tank", "received", "--input", folder / "stream")
    for _ in range(2):
        as_admin("container", "mirror", "tank", "own", "--to", "tank/mirrored")
        # She relies on the mirror's snapshot, so it is hers from now on.
        newest = json.loads(run_as(engine, ALICE, [], "daos", "-j", "container", "list-snaps", "tank", "own").stdout)["response"]
        shared = str(newest["snapshots"][-1]["epoch"])
        run_as(engine, ALICE, [], "daos", "container", "create-snap", "tank", "own", "--epc", shared)
        assert as_admin("container", "destroy-snap", "tank", "own", "--epc", shared, check=False).returncode == 1
    for copy in "received", "mirrored":
        engine.run("daos", "filesystem", "copy", f"daos://tank/{copy}/thesis", folder / copy)
        assert (folder / copy).read_bytes() == source.read_bytes()
    as_admin("container", "destroy-snap", "tank", "own", "--snap", "backup")
    for change in (
        ["filesystem", "remove", "daos://tank/own/thesis"],
        ["container", "destroy-snap", "tank", "own", "--snap", "hers"],
        ["container", "rollback", "tank", "own", "--snap", "hers"],
        ["container", "destroy", "tank", "own"],
        ["container", "set-owner", "tank", "own", "--user", "0"],
        ["container", "update-acl", "tank", "own", "--entry", "A::EVERYONE@:r"],
    ):
        assert as_admin(*change, check=False).returncode == 1, change
    opened = line_of(engine.folder, action="container_open", outcome="done", uid=0, container_label="own")
    assert opened["details"] == {"as_admin": True}
    assert (
        json.loads(run_as(engine, ALICE, [], "daos", "-j", "filesystem", "stat", "daos://tank/own/thesis").stdout)["status"] == 0
    )
