"""Users of a node without an engine get their keys from its agent. Engines enforce what that node may claim."""

import hashlib
import json
import os
import pwd
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from cluster import Cluster, wait_until
from configured import Configured
from nodes import ComputeNode
from test_audit import line_of

ALICE, BOB, PHYSICS, ADMINISTRATOR = 41001, 41002, 41100, 41500
# Every Debian has this account.
MOUNTER = pwd.getpwnam("daemon").pw_uid


@pytest.fixture(scope="module")
def system():
    with tempfile.TemporaryDirectory(prefix="daos-") as path:
        Path(path).chmod(0o755)
        cluster = Cluster(Path(path) / "engines")
        try:
            cluster.start(3, copies=1)
            cluster.run("dmg", "pool", "create", "--size", "512MiB", "tank")
            cluster.wait_for_copies("tank")
            cluster.run("dmg", "pool", "update-acl", "--entry", "A::EVERYONE@:rc", "tank")
            yield cluster
        finally:
            cluster.stop()
            print(cluster.logs())


@pytest.fixture
def lone(folder):
    """An engine that is alone, has an administrator, and room for 16 clients."""
    engine = Configured(folder)
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text("the secret of a lone engine")
    engine.write(f"secret_file: {folder}/secret\nadministrators: [{ADMINISTRATOR}]\nclients_per_target: 16")
    with engine.running():
        engine.run("dmg", "storage", "format")
        wait_until("pools are served", lambda: engine.run("dmg", "pool", "list", check=False).returncode == 0)
        engine.run("dmg", "pool", "create", "--size", "256MiB", "tank")
        yield engine


def forged(node, uid, gid, groups=()):
    """The environment of the node's root, who makes a key of its own."""
    raw = bytes.fromhex(node.key.read_text().strip().removeprefix("daos-node-1-"))
    claim = struct.pack(f"<4I2Q{len(groups)}I", 3, uid, gid, len(groups), time.time_ns() // 1000, 0, *groups) + raw[:-32]
    key = hashlib.blake2s(b"daos-rs vouch 1 " + claim, key=raw[-32:]).digest()
    (file := node.folder / "forged").touch(0o600)
    file.write_text("daos-user-1-" + (claim + key).hex())
    return {**node.environment, "DAOS_KEY_FILE": str(file)}


def test_a_user_needs_no_key_and_has_the_groups_of_its_process(system):
    node = ComputeNode(system, "plain")
    assert "daos-agent" in node.refused(ALICE, "daos", "pool", "list")
    with node.running():
        node.run(ALICE, "daos", "container", "create", "tank", "thesis", "--type", "POSIX")
        node.run(ALICE, "daos", "filesystem", "put", "daos://tank/thesis/text", input="words")
        node.run(ALICE, "daos", "container", "update-acl", "--entry", f"A:G:{PHYSICS}@:r", "tank", "thesis")
        read = ("daos", "filesystem", "cat", "daos://tank/thesis/text")
        assert "access denied" in node.refused(BOB, *read)
        assert node.run(BOB, *read, groups=[PHYSICS]).stdout == "words"
        assert "--root-as" in node.refused(0, *read)
        assert "admits the users 1000 to 60000, and not 60001" in node.refused(60001, *read)
        assert "another agent listens" in node.refused(0, "daos", "agent", "--node-key", node.key)
        node.key.chmod(0o640)
        assert "chmod 600" in node.refused(ALICE, *read)


def test_an_agent_in_a_container_serves_users_outside(system):
    """For a caller in another PID namespace the kernel reports the process ID 0."""
    node = ComputeNode(system, "contained")
    try:
        node.start_agent(within=["unshare", "--pid", "--kill-child"])
        assert "tank" in node.run(ALICE, "daos", "pool", "list").stdout
    finally:
        node.kill_agent()


def test_the_engine_enforces_the_limits_of_a_node(lone):
    assert "--days" in lone.refused("dmg", "node", "add", "forever")
    node = ComputeNode(lone, "rogue", "--days", 1, "--uids", "41000-42000", "--gids", "1-42000")
    query = ("daos", "pool", "query", "tank")
    for ids, why in [
        ((0, 0), "admits no root"),
        ((ADMINISTRATOR, ALICE), "is an administrator"),
        ((ALICE, 0), "primary group is 0"),
        ((ALICE, 42001), "primary group is 42001"),
        ((42001, ALICE), "and not 42001"),
        # Group 0 owns the pool, and is dropped.
        ((ALICE, ALICE, [0]), "access denied"),
    ]:
        assert why in node.refused(0, *query, env=forged(node, *ids))
    lone.run("dmg", "pool", "update-acl", "--entry", f"A:G:{PHYSICS}@:r", "tank")
    node.run(0, *query, env=forged(node, ALICE, ALICE, [0, PHYSICS]))


def test_the_root_of_a_node_may_be_an_administrator_and_stops_no_engine(lone):
    with ComputeNode(lone, "head", "--days", 1, "--root-as", "root").running() as node:
        node.run(0, "dmg", "pool", "destroy", "--force", "tank")
        assert "stops no engine" in node.refused(0, "dmg", "system", "stop")
        assert "same node" in node.refused(0, "dmg", "node", "add", "wider", "--days", 1)
    lone.run("dmg", "system", "query")
    for action, outcome in (("node_key_create", "done"), ("node_key_create", "denied"), ("engine_stop", "denied")):
        assert line_of(lone.folder, action=action, outcome=outcome)


def test_an_administrator_by_an_agent_neither_stops_a_rank_nor_makes_an_s3_key(system):
    with ComputeNode(system, "console", "--root-as", "root").running() as node:
        assert "stops no engine" in node.refused(0, "dmg", "system", "stop", "--ranks", 1, "--force")
        assert "makes no other key" in node.refused(0, "dmg", "user", "s3-key", "root")


def test_a_users_key_ends_with_that_of_its_node(lone):
    with ComputeNode(lone, "brief", "--days", 1, "--root-as", "root").running("--lifetime", "7d") as node:
        with socket.socket(socket.AF_UNIX) as caller:
            caller.connect(str(node.socket))
            key = bytes.fromhex(json.loads(caller.makefile().read())["key"]["Ok"].removeprefix("daos-user-1-"))
        assert 0 < struct.unpack_from("<Q", key, 24)[0] - time.time() <= 86_400


def test_root_mounts_for_many_users_as_an_ordinary_account(system):
    with ComputeNode(system, "login", "--root-as", "daemon").running() as node:
        node.run(ALICE, "daos", "container", "create", "tank", "home", "--type", "POSIX")
        assert "access denied" in node.refused(0, "dfuse", "tank/home", node.folder)
        node.run(ALICE, "daos", "container", "update-acl", "--entry", f"A::{MOUNTER}@:rwta", "tank", "home")
        with node.mounted("tank/home", "--multi-user", "--write-back") as point:
            node.run(ALICE, "sh", "-ec", f"umask 077; echo own >{point}/file")
            assert "denied" in node.refused(BOB, "cat", point / "file")
        assert "may not manage" in node.refused(0, "dmg", "pool", "destroy", "--force", "tank")
        # Root's own container has no other writer.
        node.run(0, "daos", "container", "create", "tank", "tools", "--type", "POSIX")
        node.run(0, "daos", "container", "delete-acl", "--principal", "GROUP@", "tank", "tools")
        (tools := node.folder / "tools").mkdir()
        (tools / "program").touch()
        (tools / "program").chmod(0o4755)
        node.run(0, "daos", "filesystem", "copy", tools, "daos://tank/tools/")
        assert node.run(0, "daos", "filesystem", "copy", "daos://tank/tools/", node.folder / "back").stderr == ""


def test_a_job_outlives_its_key_its_agent_and_an_engine_but_not_its_node(system):
    with ComputeNode(system, "batch", "--root-as", "daemon").running("--lifetime", "2s") as node:
        node.run(0, "daos", "container", "create", "tank", "job", "--type", "POSIX", "--file-oclass", "SX")
        with node.mounted("tank/job", "--timeout", "30") as point:
            data = os.urandom(6 << 20)
            (point / "first").write_bytes(data)
            node.kill_agent()
            time.sleep(4.5)
            assert "disconnected" not in system.logs()
            (point / "second").write_bytes(data)
            # The new connections wait for the agent.
            for rank in range(3):
                system.control("kill", rank)
                system.control("start", rank)
                system.wait_for_copies("tank")
            with subprocess.Popen(["cp", point / "first", point / "third"]) as copy:
                time.sleep(2)
                node.start_agent("--lifetime", "2s")
            assert copy.returncode == 0 and (point / "third").read_bytes() == data

            system.run("dmg", "node", "revoke", "batch")
            wait_until("its connections end", lambda: "disconnected: this node's key was revoked" in system.logs())
            assert "this node's key was revoked" in node.refused(ALICE, "daos", "pool", "list")
            # The engines learn of it one by one.
            wait_until("the mount is shut out", lambda: system.run("mktemp", "-p", point, check=False).returncode == 1)
        (listed,) = (each for each in system.json("dmg", "node", "list")["nodes"] if each["name"] == "batch")
        assert (listed["has_key"], listed["root_as"], listed["uids"]) == (False, MOUNTER, [1000, 60000])
        node.key.write_text(system.run("dmg", "node", "add", "batch").stdout)
        node.run(ALICE, "daos", "pool", "list")
        assert re.search("batch +1000-60000 +1-4294967294 +- .* for ever", system.run("dmg", "node", "list").stdout)
    system.wait_for_copies("tank")


def test_any_engine_of_the_machine_gives_keys(system):
    system.control("kill", 0)
    try:
        assert system.run("dmg", "node", "add", "spare").stdout.startswith("daos-node-")
        assert system.run("dmg", "user", "add", "daemon").stdout.startswith("daos-user-")
        guest = ComputeNode(system, "guest")
        local = {"PATH": guest.environment["PATH"], "DAOS_DIR": str(system.folder)}
        refused = guest.refused(ALICE, "dmg", "user", "add", "daemon", env=local)
        assert "nobody answers" not in refused and "root" in refused
    finally:
        system.control("start", 0)
    system.wait_for_copies("tank")


def test_revoking_a_user_shuts_out_only_that_user(system):
    with ComputeNode(system, "shared").running() as node:
        system.run("dmg", "user", "revoke", 41003)
        assert "revoked" in node.refused(41003, "daos", "pool", "list")
        node.run(BOB, "daos", "pool", "list")


def test_odd_requests_are_refused(system):
    for arguments, why in [
        (["add", "two words"], "letters, digits"),
        (["add", "n" * 65], "1 to 64"),
        (["add", "n", "--uids", "0-5"], "above 0"),
        (["add", "n", "--uids", "9-5"], "above 0"),
        (["add", "n", "--root-as", "no-such-account"], "has no user"),
        (["revoke", "unknown"], "dmg node list"),
    ]:
        done = system.run("dmg", "node", *arguments, check=False)
        assert done.returncode != 0 and why in done.stderr, done


def test_a_narrower_key_warns_that_the_wider_one_stays(system):
    assert system.run("dmg", "node", "add", "wide", "--root-as", "root").stderr == ""
    assert "stay good" in system.run("dmg", "node", "add", "wide").stderr


def test_the_agent_takes_the_socket_of_systemd(system):
    node = ComputeNode(system, "activated")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(node.socket))
        listener.listen()
        node.socket.chmod(0o666)
        node.key.chmod(0o644)
        node.agent = subprocess.Popen(["daos", "agent", "--node-key", node.key], env=node.environment, stdin=listener)
        try:
            assert "chmod 600" in node.refused(ALICE, "daos", "pool", "list")
            node.key.chmod(0o600)
            node.run(ALICE, "daos", "pool", "list")
        finally:
            node.kill_agent()


HOLD = "import daos, sys; client = daos.connect(); client.pools(); print(flush=True); sys.stdin.read()"


@contextmanager
def connected(node, python_site, uid, count):
    """So many processes of a user, each with a connection."""
    command, environment = [sys.executable, "-c", HOLD], {**forged(node, uid, uid), "PYTHONPATH": str(python_site)}
    with ExitStack() as stack:
        for _ in range(count):
            holder = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert stack.enter_context(holder).stdout.readline() == b"\n"
        yield


def refusal(node, uid):
    return node.refused(0, "daos", "pool", "list", env=forged(node, uid, uid))


def test_a_command_gives_its_place_back(lone):
    node = ComputeNode(lone, "script", "--days", 1)
    for command in [("daos", "pool", "list"), ("dmg", "system", "check")] * 14:
        assert "not let in" not in str(node.run(0, *command, env=forged(node, ALICE, ALICE), check=False))


def test_a_full_target_names_its_limit(lone, python_site):
    node = ComputeNode(lone, "full", "--days", 1)
    with connected(node, python_site, ALICE, 12):
        assert re.search("at most 12 connections.*clients_per_target", refusal(node, ALICE))
        with connected(node, python_site, BOB, 4):
            assert re.search("all its 16 connections.*clients_per_target", refusal(node, BOB))
    wait_until(
        "the places are free",
        lambda: node.run(0, "daos", "pool", "list", env=forged(node, ALICE, ALICE), check=False).returncode == 0,
    )


@pytest.mark.slow
def test_an_engine_joins_a_full_target(folder, python_site):
    cluster = Cluster(folder / "engines")
    try:
        cluster.start(3, copies=1)
        cluster.control("down")
        for file in cluster.folder.glob("*.yml"):
            file.write_text("clients_per_target: 16\n" + file.read_text())
        cluster.control("up")
        cluster.run("dmg", "pool", "create", "--size", "256MiB", "tank")
        cluster.wait_for_copies("tank")
        leader = cluster.json("dmg", "system", "leader-query")["leader"]
        node = ComputeNode(cluster, "full")
        cluster.control("kill", other := (leader + 1) % 3)
        listed = json.loads(node.agent_file.read_text())
        node.agent_file.write_text(json.dumps({**listed, "ranks": [listed["ranks"][leader]]}))
        with connected(node, python_site, ALICE, 12), connected(node, python_site, BOB, 4):
            assert "all its 16 connections" in refusal(node, BOB)
            cluster.control("start", other)
            cluster.wait_for_copies("tank")
    finally:
        cluster.stop()
        print(cluster.logs())
