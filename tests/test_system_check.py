"""`dmg system check` fails exactly when something needs an operator, and does not wait for a frozen engine."""

import json
import os
import re
import resource
import signal
import time
from pathlib import Path

import pytest
from cluster import REPOSITORY, wait_until


def check(system, *options):
    begun = time.monotonic()
    done = system.run("dmg", "system", "check", "--config", "/absent", *options, check=False)
    seconds = time.monotonic() - begun
    print(f"after {seconds:.1f} s:\n{done.stdout}")
    assert seconds < 15 and done.returncode == int("wrong   " in done.stdout), done
    return done.stdout


def await_fit(system):
    wait_until("nothing is wrong", lambda: "wrong   " not in check(system), 60)


def test_a_check_that_finds_a_fault_has_a_status(engine):
    command = ("dmg", "-j", "system", "check", "--config", "/absent")
    assert json.loads(engine.run(*command).stdout)["status"] == 0
    engine.stop()
    done = engine.run(*command, check=False)
    answer = json.loads(done.stdout)
    assert (done.returncode, answer["status"], answer["response"]["is_fit"]) == (1, 5, False) and answer["error"]


def test_each_alert_has_a_rule():
    alerts = re.findall(r"alert: (\w+)", (REPOSITORY / "engine/package/alerts.yml").read_text())
    assert set(alerts) == set(re.findall(r"`(Daos\w+)`", (REPOSITORY / "docs/failures.md").read_text()))


@pytest.mark.slow
def test_a_lone_engine_that_is_full_or_frozen(engine):
    engine.run("dmg", "pool", "create", "--size", "128MiB", "small")
    engine.run("daos", "container", "create", "small", "home", "--type", "POSIX")
    assert "wrong" not in check(engine)
    engine.run("daos", "filesystem", "put", "daos://small/home/file", input="x" * (128 << 20), check=False)
    assert re.search(r"wrong   pool small: .* % full", check(engine))
    engine.run("dmg", "pool", "destroy", "--force", "small")
    assert "wrong" not in check(engine)
    engine.process.send_signal(signal.SIGSTOP)
    assert "wrong   engine 0 does not answer" in check(engine)


@pytest.mark.slow
def test_frozen_engines_and_their_cells_are_named_in_time(cluster):
    cluster.start(4)
    cluster.run("dmg", "pool", "create", "--size", "400MiB", "--properties", "rd_fac:1,vpools_per_target:1", "tank")
    cluster.run("dmg", "pool", "create", "--size", "400MiB", "plain")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--file-oclass", "EC_2P1GX")
    cluster.run("daos", "filesystem", "put", "daos://tank/home/file", input="x" * (12 << 20))
    wait_until("it is encoded", lambda: cluster.json("dmg", "pool", "query", "tank")["copies"]["encoded"]["bytes"] >= 8 << 20)
    await_fit(cluster)
    leader = cluster.json("dmg", "system", "leader-query")["leader"]
    for rank in leader, 3:
        cluster.control("freeze", rank)
        assert set(re.findall(r"wrong   engine (\d)", check(cluster, "--dir", cluster.folder / str((leader + 1) % 3)))) == {
            str(rank)
        }
        assert f"nobody answers at engine {rank} on this node" in check(cluster, "--dir", cluster.folder / str(rank))
        found = check(cluster)
        assert "lack cells" in found and "pool tank lacks replicas" in found and "DATA UNAVAILABLE" in found
        cluster.control("thaw", rank)
        await_fit(cluster)


@pytest.mark.slow
def test_an_engine_that_the_client_does_not_know_is_checked(cluster):
    cluster.start(4)
    [pid] = [member["pid"] for member in cluster.json("dmg", "system", "query")["members"] if member["rank"] == 3]
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    assert "the clock of engine 3" in check(cluster, "--dir", cluster.folder / "0")
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (len(os.listdir(Path(f"/proc/{pid}/fd"))) + 2, before[1]))
    wait_until("it is named", lambda: "LimitNOFILE" in check(cluster, "--dir", cluster.folder / "0"), 10)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, before)
    await_fit(cluster)


@pytest.mark.slow
def test_a_stopped_repair_needs_an_operator_once_there_is_work(cluster):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "300MiB", "--properties", "rd_fac:0,vpools_per_target:1", "tank")
    cluster.run("dmg", "pool", "rebuild", "stop", "tank")
    await_fit(cluster)
    cluster.run("dmg", "pool", "set-prop", "tank", "rd_fac:1")
    assert "wrong   repairs and moves of pool tank are stopped" in check(cluster)
    cluster.run("dmg", "pool", "rebuild", "start", "tank")
    assert "wrong" not in check(cluster)
