"""The time until an engine counts as dead."""

import os
import time

import pytest


@pytest.mark.slow
def test_a_mount_outlasts_a_pause_and_the_longest_failover(cluster):
    cluster.start(3, copies=1)
    assert cluster.json("dmg", "system", "get-prop")["engine_timeout_seconds"] is None
    assert "2s to 30s" in cluster.run("dmg", "system", "set-prop", "engine_timeout:1m", check=False).stderr
    assert cluster.json("dmg", "system", "set-prop", "engine_timeout:30s")["engine_timeout_seconds"] == 30
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    known = len(cluster.json("dmg", "system", "events")["events"])
    cluster.control("freeze", 1)
    time.sleep(4)
    cluster.control("thaw", 1)
    assert all(event["kind"] == "Leads" for event in cluster.json("dmg", "system", "events")["events"][known:])
    cluster.wait_for_copies("tank")
    data = os.urandom(3 << 20)
    with cluster.mounted("tank/home", "--write-back") as root, open(root / "file", "wb", buffering=0) as file:
        file.write(data)
        cluster.control("kill", cluster.json("dmg", "system", "leader-query")["leader"])
        file.write(data)
        for number in range(12):
            (root / str(number)).mkdir()
        os.fsync(file.fileno())
    with cluster.mounted("tank/home") as root:
        assert (root / "file").read_bytes() == 2 * data and len(os.listdir(root)) == 13
    assert "30s" in cluster.run("dmg", "system", "get-prop").stdout
