"""Engines whose machines go away for good."""

import os

import pytest
from cluster import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("way", ["switched off", "running", "lost", "given up"])
def test_the_system_is_sound_without_a_removed_engine(cluster, folder, way):
    def dmg(*words):
        return cluster.run("dmg", "system", *words, check=False)

    cluster.start(4, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    (folder / "file").write_bytes(data := os.urandom(5 << 20))
    cluster.run("daos", "filesystem", "copy", folder / "file", "daos://tank/home/file")
    assert "dmg system drain 3" in dmg("remove", 3).stderr
    assert "dmg system set-replicas" in dmg("remove", 0).stderr
    if way == "lost":
        cluster.control("kill", 3)
        wait_until("it is given up", lambda: dmg("replace", 3).returncode == 0)
        assert "dmg system remove 3" in dmg("check").stdout
    else:
        cluster.run("dmg", "system", "drain", 3)
    if way in ("switched off", "given up"):
        cluster.control("stop", 3)
        cluster.run("dmg", "system", "check")
    if way == "given up":
        wait_until("it is given up", lambda: dmg("replace", 3).returncode == 0)
        cluster.run("dmg", "system", "check")
    assert cluster.json("dmg", "system", "remove", 3) == {"rank": 3}
    cluster.wait_for_vpools("tank", "all is repaired", lambda vpool: vpool["state"] == "healthy")
    assert "engine 3" not in cluster.run("dmg", "system", "check").stdout
    assert [member["rank"] for member in cluster.json("dmg", "system", "query")["members"]] == [0, 1, 2]
    assert "removed engine 3" in dmg("events").stdout
    assert "engine 3" not in cluster.run("dmg", "pool", "create", "--size", "192MiB", "other").stdout
    cluster.run("daos", "filesystem", "copy", "daos://tank/home/file", folder / "back")
    assert (folder / "back").read_bytes() == data
    cluster.run("dmg", "pool", "destroy", "--force", "tank")
    assert "not removed cleanly" not in cluster.logs()
    if way != "running":
        environment = {name: value for name, value in cluster.environment.items() if name != "DAOS_DIR"}
        returned = cluster.run("daos_engine", "--config", cluster.folder / "3.yml", check=False, env=environment)
        assert returned.returncode != 0 and "was removed" in returned.stderr
