"""What other users and other machines get from engines and commands on which nothing was set."""

import json
import os
import shutil
import subprocess
import time

import pytest
from cluster import TIMEOUT_SECONDS, System
from configured import Configured
from nodes import ComputeNode
from siblings import siblings_in

STRANGER = 54321


@pytest.fixture
def secured(folder):
    """A lone engine with a secret."""
    engine = Configured(folder)
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text("the secret of a lone engine")
    engine.write(f"secret_file: {folder}/secret\ncontrol_log_file: {folder}/own.log")
    with engine.running():
        engine.run("dmg", "storage", "format")
        yield engine


def addresses(folder):
    ranks = json.loads((folder / "daos.json").read_text())["ranks"]
    return [address for rank in ranks for target in rank["targets"] for address in target["addresses"]]


def test_a_development_engine_has_no_network(shared_engine):
    """It once listened on TCP, and believed the user ID that a client stated there."""
    assert {address.split("://")[0] for address in addresses(shared_engine.folder)} == {"local"}


def test_an_engine_without_a_secret_believes_nobody_on_the_network(folder):
    engine = Configured(folder)
    with engine.running():
        engine.run("dmg", "storage", "format")
        engine.run("dmg", "pool", "create", "--size", "256MiB", "tank")
        afar = engine.afar()
        for command in "daos pool query tank", "dmg pool list", "dmg pool destroy --force tank", "dmg telemetry metrics":
            assert "nothing vouches for who you are" in engine.refused(*command.split(), env=afar), command
        engine.refused("dmg", "system", "stop", env=afar)
        assert "engine_" in engine.run("dmg", "telemetry", "metrics").stdout


def test_init_gives_a_secret_to_an_engine_that_other_machines_reach(folder):
    with siblings_in(folder) as node:
        node.run("ip", "address", "add", "192.0.2.1/24", "dev", "lo")
        sizes = ["--targets", "1", "--size", "2GiB", "--memory", "1GiB", "--storage", folder / "data"]
        node.run("dmg", "system", "init", "--yes", "--force", "--address", "192.0.2.1", *sizes, "--output", node.file)
        assert "secret_file:" in node.file.read_text()


def test_the_folder_of_another_user_in_a_public_place_is_refused(shared_engine, folder):
    """Root once stored data on the engine that another user had left running in /var/tmp/daos."""

    def listing(path):
        return System(path).run("dmg", "pool", "list", check=False)

    public, private = folder / "public", folder / "private"
    for parent, mode in (public, 0o1777), (private, 0o755):
        (parent / "hers/below").mkdir(parents=True)
        parent.chmod(mode)
        for place in "hers", "hers/below":
            shutil.copy(shared_engine.folder / "daos.json", parent / place)
        os.chown(parent / "hers", STRANGER, STRANGER)
    (public / "her-link").symlink_to(private / "hers")
    os.lchown(public / "her-link", STRANGER, STRANGER)
    (private / "own-link").symlink_to(public / "hers")
    for path in public / "hers", public / "hers/below", private / "own-link":
        assert f"belongs to user {STRANGER}" in listing(path).stderr, path
    # With fs.protected_symlinks the kernel refuses this one.
    assert listing(public / "her-link").returncode == 1
    for path in public / "hers/daos.json", private / "hers":
        assert "tank" in listing(path).stdout, path


def test_a_file_with_a_new_key_is_private(cluster, folder):
    cluster.start(1)
    (file := folder / "key").touch()
    for command in "user add daemon", "-j user add daemon", "user s3-key daemon", "node add compute":
        file.chmod(0o644)
        with file.open("w") as output:
            subprocess.run(["dmg", *command.split()], env=cluster.environment, stdout=output, check=True, timeout=TIMEOUT_SECONDS)
        assert file.read_text()
        assert file.stat().st_mode & 0o777 == 0o600, command


def test_a_key_that_cannot_be_revoked_expires(secured):
    def days(*options):
        return round((secured.json("dmg", "user", "add", "daemon", *options)["expires"] - time.time()) / 86_400)

    assert (days(), days("--days", 365)) == (90, 365)


def test_others_can_read_neither_the_log_nor_a_report_that_is_being_packed(secured, folder):
    assert (folder / "own.log").stat().st_mode & 0o007 == 0
    (folder / "bin").mkdir()
    # Its fourth argument is the folder with the gathered files.
    (folder / "bin/tar").write_text('#!/bin/sh\nstat --format=%a "$4"\n')
    (folder / "bin/tar").chmod(0o755)
    environment = {**secured.environment, "PATH": f"{folder}/bin:{secured.environment['PATH']}"}
    secured.run("dmg", "support", "collect-log", "--config", secured.file, "--output", folder / "report", env=environment)
    assert (folder / "report").read_text() == "700\n"


def test_a_node_with_a_copy_of_an_engines_file_hears_why_it_has_no_key(secured):
    """The copy names the engine's socket, so all refusals once said that an engine on this node does not answer."""
    node = ComputeNode(secured, "compute", "--days", 1)
    copy = (secured.folder / "daos.json").read_text()
    node.agent_file.write_text(copy.replace(str(secured.folder), str(node.folder / "absent")))
    assert "ask its administrator" in node.refused(0, "daos", "pool", "list")
    with node.running():
        assert "--root-as" in node.refused(0, "daos", "pool", "list")


@pytest.mark.slow
def test_a_mount_outlives_the_keys_from_its_engine(cluster):
    """Such keys once never expired. The mount reaches engine 1 over the network, with keys from engine 0."""
    cluster.start(2)
    cluster.control("stop", 0)
    with (cluster.folder / "0.yml").open("a") as file:
        file.write("local_key_seconds: 3\n")
    cluster.control("start", 0)
    cluster.run("dmg", "pool", "create", "--size", "512MiB", "--properties", "rd_fac:0", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--oclass", "SX")
    data = os.urandom(1 << 16)
    with System(cluster.folder / "0").mounted("tank/home") as root, (root / "open").open("w+b", buffering=0) as held:
        assert os.pwrite(held.fileno(), data, 0) == len(data)
        # Idle beyond the key's end, a handle's time of grace, and a mount's next greeting.
        time.sleep(12)
        assert "the key has expired" not in (cluster.folder / "1.log").read_text()
        # New connections need a renewed key.
        cluster.control("stop", 1)
        cluster.control("start", 1)
        for number in range(4):
            (root / str(number)).write_bytes(data)
            os.pwrite(held.fileno(), data, number << 20)
            assert (root / str(number)).read_bytes() == data == os.pread(held.fileno(), len(data), number << 20)
