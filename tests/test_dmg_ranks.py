"""Ranks as people type them, and the state that `dmg pool query` shows for each."""

import re

import pytest
from cluster import wait_until


def test_ranges_are_taken_wherever_ranks_are_listed(shared_engine):
    shared_engine.run("dmg", "pool", "create", "--size", "64MiB", "--ranks", "[0-0]", "ranged")
    shared_engine.run("dmg", "network", "test", "--ranks", "0-0")
    for command in (
        *("pool create wrong --ranks", "pool extend tank --ranks", "pool drain tank", "pool reintegrate tank --ranks"),
        *("system stop --ranks", "system set-replicas", "system exclude", "system clear-exclude --ranks"),
        *("system drain", "system reintegrate", "network test --ranks"),
    ):
        done = shared_engine.run("dmg", *command.split(), "0-2,5-4", check=False)
        assert done.returncode == 2 and '"5-4" is no rank' in done.stderr, done


@pytest.mark.slow
def test_the_targets_of_a_dead_engine_are_down(cluster):
    """They stayed `UP_IN`, because other engines served their vpools."""

    def states():
        done = cluster.run("dmg", "pool", "query", "tank", check=False)
        return re.findall(r"^\d +0 +(\S+)", done.stdout, re.MULTILINE)

    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    cluster.wait_for_copies("tank")
    cluster.control("kill", 1)
    cluster.wait_for_vpools("tank", "the others serve", lambda vpool: vpool["primary"] not in (1, None))
    wait_until("all vpools are served", lambda: cluster.json("daos", "pool", "query", "tank")["target_states"] == ["UP_IN"] * 3)
    assert states() == ["UP_IN", "DOWN", "UP_IN"]
    assert cluster.json("dmg", "pool", "query", "tank")["failed_over_ranks"] == [1]
    cluster.control("start", 1)
    wait_until("its target is up again", lambda: states() == ["UP_IN"] * 3)
