"""Memory budgets, engines that grow, one space, and `dmg pool resize`. test_images.py resizes pools of the release."""

import errno
import json
import os
import re
import signal
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster, Engine, System, wait_until
from configured import Configured

MIB, GIB = 1 << 20, 1 << 30


def refusal(system: System, *arguments: str) -> str:
    done = system.run("dmg", *arguments, check=False)
    assert done.returncode == 1, done
    return done.stderr


def usage(system: System) -> Any:
    return system.json("dmg", "storage", "query", "usage")


def pool_bytes(system: System) -> int:
    """Both tiers of all targets of `tank`, without their logs."""
    pool = system.json("dmg", "pool", "query", "tank")
    return int(pool["memory_bytes"] + pool["block_bytes"])


@pytest.mark.slow
def test_a_full_pool_grows_under_its_mount(folder: Path) -> None:
    engine = Engine(folder / "engine", "--targets", "1", "--size", "1GiB")
    data = os.urandom(80 * MIB)
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "64MiB", "tank")
        engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
        assert "one space of" in engine.run("dmg", "pool", "query", "tank").stdout
        with engine.mounted("tank/home") as mount:
            space = os.statvfs(mount)
            assert 58 * MIB < space.f_bavail * space.f_frsize <= space.f_blocks * space.f_frsize <= 60 * MIB
            with pytest.raises(OSError) as refused:
                (mount / "first").write_bytes(data)
            assert refused.value.errno == errno.ENOSPC
            assert (mount / "first").stat().st_size > 50 * MIB
            assert "dmg pool resize" in engine.run("dmg", "pool", "query", "tank").stdout

            assert "cannot shrink" in refusal(engine, "pool", "resize", "tank", "--size", "32MiB")
            assert "--size 100%" in refusal(engine, "pool", "resize", "tank", "--size", "2GiB")
            assert engine.json("dmg", "pool", "resize", "tank", "--size", "25%")["bytes"] == 256 * MIB
            (mount / "second").write_bytes(data)
            assert os.statvfs(mount).f_blocks * space.f_frsize > 250 * MIB
        engine.stop(signal.SIGKILL)
        engine.arguments = ("--size", "2GiB")
        engine.start()
        assert engine.json("dmg", "pool", "resize", "tank", "--size", "100%")["bytes"] == 2 * GIB
        with engine.mounted("tank/home") as mount:
            assert (mount / "second").read_bytes() == data
        engine.stop()
        engine.arguments = ("--scrub", "off")
        engine.start()
        assert usage(engine)["bytes"] == 2 * GIB, "the default size is for new folders only"
    finally:
        engine.stop()
        print(engine.logs())


@pytest.mark.slow
def test_dmg_the_metrics_and_the_page_show_the_cache(folder: Path, daos: Any) -> None:
    engine = Engine(folder / "engine", "--targets", "2", "--size", "1GiB", "--memory", "8MiB")
    values = {str(number): os.urandom(3000) for number in range(5000)}
    assert "give at least 8" in engine.run("daos_engine", "--dev", "--targets", "2", "--memory", "1MiB", check=False).stderr
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "tank")
        engine.run("daos", "container", "create", "tank", "box")
        with daos.connect(engine.folder).pool("tank") as pool, pool.open("box") as container:
            kv = container.kv(1)
            for key, value in values.items():
                kv.put(key, value)
            assert all(kv.get(key) == value for key, value in values.items())

        caches = usage(engine)["caches"]
        assert [cache["budget_bytes"] for cache in caches] == [4 * MIB] * 2
        assert all(0 < cache["resident_bytes"] <= 4 * MIB for cache in caches), caches
        assert any(cache["misses"] > 0 and 0 < cache["hit_rate"] < 1 for cache in caches), caches
        assert re.search(
            r"Memory budget +resident +Hit rate +Misses\n.* 4\.00 MiB", engine.run("dmg", "storage", "query", "usage").stdout
        )

        def misses() -> float:
            return float(sum(engine.json("dmg", "telemetry", "metrics", "--filter", "engine_cache_misses")["metrics"].values()))

        wait_until("the metrics have the misses", lambda: misses() >= sum(cache["misses"] for cache in caches))
        [address] = re.findall(r"http://127\.0\.0\.1:\d+", engine.run("dmg", "system", "query").stdout)[:1]

        def state() -> Any:
            with urllib.request.urlopen(f"{address}/state.json") as answer:
                found = json.load(answer)
            return found if found["system"].get("pools") else None

        page = wait_until("the page has the pool", state)
        assert page["cache"]["budget_bytes"] == 8 * MIB and page["cache"]["resident_bytes"] > 0 and page["cache"]["misses"] > 0
        assert abs(page["system"]["pools"][0]["one_space"]["bytes"] - pool_bytes(engine)) < MIB
    finally:
        engine.stop()
        print(engine.logs())


@pytest.mark.slow
def test_scm_size_is_a_budget_and_bdev_size_may_grow(folder: Path) -> None:
    engine = Configured(folder)
    without_blocks = engine.file.read_text()

    def configure(scm_gib: int, bdev_gib: int) -> None:
        blocks = f"  - class: file\n    bdev_list: [{engine.folder}/blocks]\n    bdev_size: {bdev_gib}\n"
        engine.file.write_text(without_blocks.replace("scm_size: 1", f"scm_size: {scm_gib}") + blocks)

    def capacity_and_budget() -> tuple[int, int]:
        wait_until("pools are served", lambda: engine.run("dmg", "pool", "list", check=False).returncode == 0)
        found = usage(engine)
        return found["bytes"] // GIB, found["caches"][0]["budget_bytes"] // GIB

    configure(1, 1)
    with engine.running():
        engine.run("dmg", "storage", "format")
        assert capacity_and_budget() == (2, 1)
    configure(2, 2)
    findings = engine.run("daos_engine", "--config", engine.file, "--check", check=False).stdout
    assert "budget is 2.00 GiB of" in findings and "grows from 2.0 GiB to 3.0 GiB" in findings, findings
    with engine.running():
        assert capacity_and_budget() == (3, 2)
    configure(1, 1)
    assert "can grow, but not shrink" in engine.refused_start()
    configure(1, 1 << 30)
    assert "too small to grow" in engine.refused_start()

    # A new server file for this storage keeps its capacity, whatever the budget is.
    init = ["system", "init", "--yes", "--output", str(folder / "new.yml"), "--storage", str(engine.folder), "--memory", "2GiB"]
    written = engine.json("dmg", *init)
    assert (written["memory_gib"], written["blocks_gib"]) == (2, 2)


@pytest.mark.slow
def test_a_cluster_grows_while_an_engine_is_away(cluster: Cluster) -> None:
    cluster.start(3, copies=1, size_gib=2)
    cluster.run("dmg", "pool", "create", "--size", "384MiB", "tank")
    cluster.wait_for_copies("tank")
    cluster.control("kill", 1)
    assert "has room for a pool of 3" in refusal(cluster, "pool", "resize", "tank", "--size", "4GiB")
    # Two engines have room for all replicas, should the third not return.
    assert cluster.json("dmg", "pool", "resize", "tank", "--size", "100%")["bytes"] // MIB in range(2047, 2049)
    wait_until("its vpools have grown on the others", lambda: pool_bytes(cluster) > 2 * GIB - 100 * MIB)

    server_file = cluster.folder / "1.yml"
    server_file.write_text(server_file.read_text().replace("bdev_size: 1", "bdev_size: 3"))
    cluster.control("start", 1)
    wait_until("the system sees the larger engine", lambda: usage(cluster)["bytes"] == 4 * GIB)
    cluster.wait_for_copies("tank")
    cluster.control("kill", 2)
    wait_until("its replicas serve with the new size", lambda: pool_bytes(cluster) > 2 * GIB - 100 * MIB)
