"""A pool without copies is asked for some."""

import pytest


@pytest.mark.slow
def test_a_refusal_leaves_the_pool_as_it_was(cluster):
    cluster.start(3, size_gib=1)
    cluster.run("dmg", "pool", "create", "tank")
    vpools = len(cluster.vpools("tank"))
    for command in "dmg pool set-prop tank rd_fac:1", "daos container create tank safe --properties rd_fac:1":
        assert "room" in cluster.run(*command.split(), check=False).stderr
        assert cluster.json("dmg", "pool", "get-prop", "tank")["rd_fac"] == 0 and len(cluster.vpools("tank")) == vpools


@pytest.mark.slow
def test_a_full_level_is_shown_and_named(cluster):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "128MiB", "--ranks", "0,1", "tank")
    cluster.run("daos", "container", "create", "tank", "safe", "--type", "POSIX", "--properties", "rd_fac:1")
    [level] = cluster.json("daos", "pool", "query", "tank")["levels"]
    assert level["rd_fac"] == 1 and 0 < level["bytes_free"] <= level["bytes"]
    put = cluster.run("daos", "filesystem", "put", "daos://tank/safe/file", input="x" * level["bytes"], check=False)
    assert "part for rd_fac 1" in put.stderr
    assert "a vpool for rd_fac 1 is" in cluster.run("dmg", "pool", "query", "tank").stdout
