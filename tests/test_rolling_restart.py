"""`dmg system stop --ranks`, the repair delay, and the list of vpools."""

import pytest
from cluster import wait_until


def vpools(system):
    return system.json("dmg", "pool", "query", "--vpools", "tank")["vpools"]


def refusal(system, *command):
    done = system.run(*command, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


@pytest.mark.slow
def test_engines_restart_one_by_one(cluster, folder):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    assert cluster.json("dmg", "system", "set-prop", "repair_delay:2h")["repair_delay_seconds"] == 7200
    assert "no engine was stopped" in refusal(cluster, "dmg", "system", "stop", "--ranks", "0,1")
    assert "no engine 7" in refusal(cluster, "dmg", "system", "stop", "--ranks", "7")
    for rank in range(3):
        # A loaded machine can end a lease at any time, so a refusal is no failure.
        stop = ("dmg", "system", "stop", "--ranks", rank)
        wait_until("the engine may stop", lambda stop=stop: cluster.run(*stop, check=False).returncode == 0)
        assert all(vpool["primary"] not in (rank, None) for vpool in vpools(cluster))
        assert "--force" in refusal(cluster, "dmg", "system", "stop", "--ranks", (rank + 1) % 3)
        (folder / "note").write_text(f"without engine {rank}")
        cluster.run("daos", "filesystem", "copy", folder / "note", f"daos://tank/home/{rank}")
        wait_until("its process ends", lambda rank=rank: f"engine {rank}  process -" in cluster.status())
        cluster.control("start", rank)
    for rank in range(3):
        assert cluster.run("daos", "filesystem", "cat", f"daos://tank/home/{rank}").stdout == f"without engine {rank}"
    wait_until("all vpools are healthy", lambda: all(vpool["state"] == "healthy" for vpool in vpools(cluster)))
    assert "2h" in cluster.run("dmg", "system", "get-prop").stdout


def test_a_development_engine_lists_its_vpools_and_has_nobody_to_take_over(engine):
    listed = vpools(engine)
    assert all(vpool.pop("bytes") > 0 for vpool in listed)
    assert listed == [
        {"ordinal": ordinal, "primary": 0, "replicas": [0], "in_sync": [0], "rd_fac": 0, "state": "healthy", "resync": None}
        for ordinal in (0, 1)
    ]
    assert "without --ranks" in refusal(engine, "dmg", "system", "stop", "--ranks", "0")
    assert "alone" in refusal(engine, "dmg", "system", "set-prop", "repair_delay:1h")
    assert engine.json("dmg", "system", "get-prop")["repair_delay_seconds"] is None


def test_folders_of_two_targets_that_have_changed_places_are_refused(engine):
    engine.run("daos", "container", "create", "tank", "home")
    [pool] = (engine.folder / "pools").iterdir()

    def swap():
        engine.stop()
        for old, new in ("0", "2"), ("1", "0"), ("2", "1"):
            (pool / old).rename(pool / new)
        engine.start()

    swap()
    assert "holds the files of target" in refusal(engine, "daos", "container", "query", "tank", "home")
    swap()
    engine.run("daos", "container", "query", "tank", "home")
