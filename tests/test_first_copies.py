"""A pool without copies is asked for some."""

import pytest


@pytest.mark.slow
def test_a_refusal_leaves_the_pool_as_it_was(cluster):
    cluster.start(3, size_gib=1)
    cluster.run("dmg", "pool", "create", "tank")
    for command in "dmg pool set-prop tank rd_fac:1", "daos container create tank safe --properties rd_fac:1":
        assert "room" in cluster.run(*command.split(), check=False).stderr
        assert not cluster.json("dmg", "pool", "get-prop", "tank")["has_own_redundancy"]
