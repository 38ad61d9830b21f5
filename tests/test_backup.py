"""`daos container send`, `receive`, `mirror` and `promote`, between two systems."""

import os
import signal
import subprocess
import threading
from contextlib import ExitStack

import pytest
import test_copy
from cluster import wait_until
from mounts import Home
from trees import contents, make_tree

MIB = 1 << 20


def send(source, container, path, *arguments):
    return source.json("daos", "container", "send", "tank", container, "--output", path, *arguments)


def snapshots(system, container):
    return system.json("daos", "container", "list-snaps", "tank", container)["snapshots"]


def contents_at(system, container, epoch):
    with system.mounted(f"tank/{container}", "--epoch", str(epoch)) as root:
        return contents(root)


@pytest.mark.slow
def test_streams_go_between_pools_of_any_shape_and_bad_ones_change_nothing(engine, cluster, folder):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "1GiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--file-oclass", "EC_2P1GX")
    with ExitStack() as mounts:
        shell, original = Home(engine, mounts, writes_back=False), folder / "original"
        test_copy.make_tree(shell, original)
        cluster.run("daos", "filesystem", "copy", original, "daos://tank/home/")
        cluster.run("daos", "container", "create-snap", "tank", "home", "--snap", "monday")
        send(cluster, "home", folder / "full", "--snap", "monday")
        engine.run("daos", "container", "receive", "tank", "home", "--input", folder / "full")
        copy = mounts.enter_context(engine.mounted("tank/home"))
        test_copy.assert_equal(shell, original, copy)
        assert "Read-only" in shell.shell(copy, "echo no >new").stderr

        with cluster.mounted("tank/home") as root:
            for tree in (original, root):
                shell.output(
                    tree, "printf %4096d 7 | dd of=large bs=4096 seek=500 conv=notrunc; touch -d @10413792000 large; rm link"
                )
        cluster.run("daos", "container", "create-snap", "tank", "home", "--snap", "tuesday")
        assert send(cluster, "home", folder / "next", "--snap", "tuesday", "--since", "monday")["stream_bytes"] < 128 << 10
        whole = (folder / "next").read_bytes()
        flipped = whole[:3000] + bytes([whole[3000] ^ 1]) + whole[3001:]
        for wrong, word in [
            (whole[:-1], "cut off"),
            (flipped, "damaged"),
            (b"text" * 9, "no stream"),
            ((folder / "full").read_bytes(), "already"),
        ]:
            (folder / "wrong").write_bytes(wrong)
            assert word in engine.run("daos", "container", "receive", "tank", "home", "-i", folder / "wrong", check=False).stderr
            assert (copy / "link").is_symlink()
        engine.run("sh", "-c", 'cat "$0" | daos container receive tank home', folder / "next")
        wait_until("the mount to show the snapshot", lambda: not (copy / "link").is_symlink(), 20)
        test_copy.assert_equal(shell, original, copy)
        assert [snapshot["name"] for snapshot in snapshots(engine, "home")] == ["monday", "tuesday"]

        # And back, where it outlasts an engine.
        send(engine, "home", folder / "back", "--snap", "tuesday")
        cluster.run("daos", "container", "receive", "tank", "back", "--input", folder / "back")
        cluster.run("daos", "container", "promote", "tank", "back")
        cluster.wait_for_copies("tank")
        cluster.control("kill", "2")
        with cluster.mounted("tank/back") as root:
            test_copy.assert_equal(shell, original, root)
            shell.output(root, "head -c 3M /dev/urandom >>large; mv sub moved; rm -r moved image")


@pytest.mark.slow
def test_a_mirror_outlasts_kills_on_both_sides_and_every_snapshot_is_a_moment(engine, cluster, folder):
    cluster.start(1)
    cluster.run("dmg", "pool", "create", "--size", "1GiB", "tank")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--properties", "history:all")
    make_tree(folder / "tree", folders=2, files=4)
    is_ending = threading.Event()

    def write():
        for number in range(200):
            engine.run("daos", "filesystem", "copy", folder / "tree", f"daos://tank/home/{number % 3}", check=False)
            engine.run("daos", "filesystem", "move", "daos://tank/home/1", f"daos://tank/home/moved-{number % 2}", check=False)
            engine.run("daos", "filesystem", "remove", "-rf", f"daos://tank/home/moved-{1 - number % 2}", check=False)
            if is_ending.wait(0.5):
                return

    def shown():
        query = cluster.run("daos", "-j", "container", "query", "tank", "home", check=False)
        return not query.returncode and cluster.json("daos", "container", "query", "tank", "home")["copy"]["source_epoch"]

    def wait_for_a_round():
        now = engine.json("daos", "container", "query", "tank", "home")["epochs"]["container_hce"]
        wait_until("a round", lambda: (shown() or 0) > now)

    command = ["daos", "container", "mirror", "tank", "home", "--to", f"{cluster.folder}:tank/home", "--keep", "100"]
    writer = threading.Thread(target=write)
    writer.start()
    mirror = subprocess.Popen([*command, "--every", "1s"], env=engine.environment)
    try:
        wait_for_a_round()
        cluster.control("kill", "0")
        cluster.control("start", "0")
        wait_for_a_round()
        engine.stop(signal.SIGKILL)
        engine.start()
        wait_for_a_round()
        mirror.kill()
        mirror.wait()
        mirror = subprocess.Popen([*command, "--every", "1s"], env=engine.environment)
        wait_for_a_round()
        copy = cluster.json("daos", "container", "query", "tank", "home")["copy"]
        assert copy["every_seconds"] == 1 and copy["lag_seconds"] < 60
        wait_until(
            "the metric",
            lambda: 'container="tank/home"' in cluster.run("dmg", "telemetry", "metrics", "--filter", "mirror_lag").stdout,
        )
    finally:
        is_ending.set()
        writer.join()
        mirror.kill()
        mirror.wait()

    engine.run(*command)
    received = snapshots(cluster, "home")
    assert len(received) >= 5 and len(snapshots(engine, "home")) == 1
    for snapshot in received:
        assert contents_at(cluster, "home", snapshot["epoch"]) == contents_at(engine, "home", snapshot["name"].split("-")[-1])

    cluster.run("daos", "container", "promote", "tank", "home")
    cluster.run("daos", "filesystem", "put", "daos://tank/home/new", input="text")
    assert "no read-only copy" in engine.run(*command, "--every", "1s", check=False).stderr


def test_a_stream_never_overwrites_a_file_and_a_full_pool_leaves_no_container(engine, folder):
    engine.run("dmg", "pool", "create", "--size", "128MiB", "small")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    (folder / "large").write_bytes(os.urandom(MIB) * 200)
    engine.run("daos", "filesystem", "copy", folder / "large", "daos://tank/home/")
    engine.run("daos", "container", "create-snap", "tank", "home", "--snap", "monday")
    command = ["daos", "container", "send", "tank", "home", "--snap", "monday"]
    assert "exists" in engine.run(*command, "-o", folder / "large", check=False).stderr
    assert "not complete" in engine.run(*command, "-o", "/dev/full", check=False).stderr
    assert "--output" in engine.run(*command, "-j", check=False).stdout
    piped = engine.run("sh", "-c", "daos container send tank home --snap monday | daos container receive small home", check=False)
    assert "no space" in piped.stderr
    assert engine.json("daos", "container", "list", "small")["containers"] == []


def test_long_keys_are_listed_and_mirrored(engine):
    engine.run("daos", "container", "create", "tank", "home")
    keys = ["k" * length for length in (1, 5000, 9000, 9001, 12000, 15999, 16000)]
    for key in keys:
        engine.run("daos", "kv", "put", "tank", "home", 1, key, "v" * 12000)
    engine.run("daos", "container", "mirror", "tank", "home", "--to", "tank/copy")
    for container in ("home", "copy"):
        assert sorted(engine.run("daos", "kv", "list", "tank", container, 1).stdout.split()) == keys
