"""A lone engine becomes the first member of a system."""

import fcntl
import os
import shutil
import signal

import pytest
from cluster import wait_until
from drives import Rack, kdev


@pytest.mark.slow
@pytest.mark.parametrize("has_drives", [False, True])
def test_a_lone_engine_keeps_all_that_it_has(folder, has_drives):
    with Rack(folder) as rack:
        first, keys = rack.network(replicas=1)
        tiers = [kdev([rack.loop()])] if has_drives else []
        node = rack.node(*tiers, fabric_iface_port=first)
        node.start()
        node.run("dmg", "storage", "format")
        node.run("dmg", "pool", "create", "--size", "400MiB", "tank")
        node.run("daos", "container", "create", "--type", "POSIX", "tank", "box")
        node.run("daos", "container", "set-attr", "tank", "box", "colour", "blue")
        node.run("daos", "pool", "set-attr", "tank", "site", "north")
        data = os.urandom(3 << 20)
        with node.mounted("tank/box") as root:
            (root / "file").write_bytes(data)
        node.run("daos", "container", "create-snap", "tank", "box")

        def metadata():
            return [
                node.json("daos", "container", "get-attr", "tank", "box", "colour"),
                node.json("daos", "pool", "get-attr", "tank", "site"),
                node.json("daos", "container", "list-snaps", "tank", "box"),
            ]

        def configure(top):
            node.top = top
            node.configure(*tiers)

        def refusal():
            return node.refused("daos_engine", "--config", node.file)

        before, superblock = metadata(), node.folder / "superblock.json"
        node.stop()
        lone = superblock.read_bytes()
        configure({**keys, "mgmt_svc_replicas": [f"127.0.0.1:{first + 8 * rank}" for rank in range(3)]})
        assert "names it and no other" in refusal()
        configure(keys)
        for heap in node.folder.glob("pools/*/1/heap"):
            heap.rename(folder / "heap")
            assert "repair or destroy that pool first" in refusal()
            (folder / "heap").rename(heap)
        assert "cannot be undone" in node.run("daos_engine", "--config", node.file, "--check", check=False).stdout
        assert superblock.read_bytes() == lone
        node.start()
        node.await_answer("system", "check")
        assert metadata() == before
        with node.mounted("tank/box") as root:
            assert (root / "file").read_bytes() == data
        node.stop(signal.SIGTERM)

        member = superblock.read_bytes()
        superblock.write_bytes(lone)
        configure({})
        assert "from the time when it was alone" in refusal()
        superblock.write_bytes(member)
        shutil.rmtree(node.folder / "system")
        configure(keys)
        assert "restore system/" in refusal()
        superblock.write_bytes(lone)
        assert "restore a later backup" in refusal()


@pytest.mark.slow
def test_a_signal_ends_a_founding(folder):
    with Rack(folder) as rack:
        first, keys = rack.network(replicas=1)
        node = rack.node(fabric_iface_port=first)
        node.start()
        node.run("dmg", "storage", "format")
        node.await_answer("pool", "list")
        node.stop(signal.SIGTERM)
        lone = (node.folder / "superblock.json").read_bytes()
        node.top = keys
        node.configure()
        with (node.folder / "engine.lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            node.launch()
            wait_until("it waits for its folder", lambda: "waits until the last engine" in node.logs())
            assert node.process
            node.process.terminate()
            assert node.process.wait(20) == 0
        assert (node.folder / "superblock.json").read_bytes() == lone
