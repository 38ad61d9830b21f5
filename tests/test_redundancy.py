"""Pools with replicas: failover, repair, growth, drains and restarts."""

import json
import shutil
import threading
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import wait_until
from trees import contents, make_tree


def fill(cluster, folder, *options, rd_fac=1, file_class=()):
    """Makes the pool `tank` with a tree in the container `home`. Returns a check that the tree reads back."""
    properties = [] if rd_fac is None else ["--properties", f"rd_fac:{rd_fac}"]
    cluster.run("dmg", "pool", "create", "--size", "1600MiB", *properties, *options, "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", *file_class)
    files = make_tree(folder / "tree")
    cluster.run("daos", "filesystem", "copy", folder / "tree", "daos://tank/home/tree")

    def read_back():
        cluster.run("daos", "filesystem", "copy", "daos://tank/home/tree", folder / "back")
        found = contents(folder / "back")
        assert [path for path in files | found if files.get(path) != found.get(path)] == []
        shutil.rmtree(folder / "back")

    return read_back


def healthy(cluster, replicas=2, without=None):
    def holds(vpool):
        has_all = len(vpool["in_sync"]) == len(vpool["replicas"]) == replicas
        return vpool["state"] == "healthy" and has_all and without not in vpool["replicas"]

    return cluster.wait_for_vpools("tank", f"each vpool has {replicas} replicas", holds)


def safety(cluster):
    return cluster.json("dmg", "pool", "rebuild", "status", "tank")


def await_may_fail(cluster, count):
    """Engines count their cells a moment after a change, and until then none may fail."""
    wait_until(f"{count} engines may fail", lambda: safety(cluster)["data_may_fail"] == count)


def refusal(system, *command):
    done = system.run(*command, check=False)
    assert done.returncode != 0, done.stdout
    return done.stderr


def engine_processes(cluster):
    """Processes of the engine's program that name the cluster's folder."""

    def is_ours(process):
        try:
            return (process / "comm").read_text().strip() == "daos_engine" and (
                bytes(cluster.folder) in (process / "cmdline").read_bytes()
            )
        except OSError:
            return False

    return [process.name for process in Path("/proc").glob("[0-9]*") if is_ours(process)]


def page_of(cluster, rank):
    """What the status page of an engine says of the system."""
    members = cluster.json("dmg", "system", "query")["members"]
    [port] = [member["telemetry_port"] for member in members if member["rank"] == rank]
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}/state.json") as answer:
        return json.load(answer)["system"]


@pytest.mark.slow
def test_many_engines_share_a_failover_and_a_repair(cluster, folder):
    cluster.start(6)
    cluster.run("dmg", "system", "set-prop", "repair_delay:1h")
    read_back = fill(cluster, folder)
    before = healthy(cluster)
    await_may_fail(cluster, 1)
    assert len(engine_processes(cluster)) == 6

    cluster.control("kill", 2)
    read_back()
    assert len(engine_processes(cluster)) == 5, "no second process serves for the dead engine"
    after = cluster.wait_for_vpools("tank", "all vpools have failed over", lambda vpool: vpool["primary"] not in (2, None))
    heirs = Counter(new["primary"] for old, new in zip(before, after, strict=True) if old["primary"] == 2)
    assert heirs and 2 * max(heirs.values()) <= heirs.total(), heirs
    await_may_fail(cluster, 0)
    assert "dmg pool rebuild start tank" in cluster.run("dmg", "pool", "query", "tank").stdout
    assert "pool tank lacks replicas" in cluster.run("dmg", "system", "check", check=False).stdout
    wait_until("the page tells", lambda: "lack a replica" in str(page_of(cluster, 0).get("problems")))

    cluster.run("dmg", "pool", "rebuild", "start", "tank")
    after = healthy(cluster, without=2)
    receivers = {rank for old, new in zip(before, after, strict=True) for rank in new["replicas"] if rank not in old["replicas"]}
    assert len(receivers) >= 4, receivers
    await_may_fail(cluster, 1)

    # The new replicas have the data: they serve it when the next engine goes.
    cluster.control("kill", 5)
    read_back()


@pytest.mark.slow
def test_four_engines_grow_to_six(cluster, folder):
    cluster.start(6)
    read_back = fill(cluster, folder, "--ranks", "0,1,2,3")
    before = healthy(cluster)
    assert {rank for vpool in before for rank in vpool["replicas"]} == {0, 1, 2, 3}

    assert cluster.json("dmg", "pool", "rebuild", "stop", "tank")["is_rebuild_stopped"]
    cluster.run("dmg", "pool", "extend", "tank")
    assert "dmg pool rebuild start tank" in cluster.run("dmg", "pool", "query", "tank").stdout
    read_back()
    assert [vpool["replicas"] for vpool in cluster.vpools("tank")[: len(before)]] == [vpool["replicas"] for vpool in before]
    assert not cluster.json("dmg", "pool", "rebuild", "start", "tank")["is_rebuild_stopped"]

    def is_balanced():
        old = healthy(cluster)[: len(before)]
        counts = Counter(rank for vpool in old for rank in vpool["replicas"])
        return len(counts) == 6 and max(counts.values()) <= 1.2 * counts.total() / 6

    wait_until("the data is spread over six engines", is_balanced)
    read_back()

    def engines_on_the_page():
        pools = page_of(cluster, 0).get("pools", [])
        return [engine["rank"] for pool in pools if pool["vpools"] for engine in pool["vpools"]["engines"]]

    wait_until("the page shows them", lambda: engines_on_the_page() == list(range(6)))


@pytest.mark.slow
def test_rd_fac_goes_up_and_down_and_an_engine_is_drained(cluster, folder):
    cluster.start(4)
    # An erasure code keeps its parity when the pool gets more replicas.
    read_back = fill(cluster, folder, file_class=("--file-oclass", "SX"))
    assert cluster.json("dmg", "pool", "set-prop", "tank", "rd_fac:2")["rd_fac"] == 2
    healthy(cluster, replicas=3)
    await_may_fail(cluster, 2)

    assert "--force" in refusal(cluster, "dmg", "pool", "set-prop", "tank", "rd_fac:1")
    assert cluster.json("dmg", "pool", "get-prop", "tank")["rd_fac"] == 2
    cluster.run("dmg", "pool", "set-prop", "tank", "rd_fac:1", "--force")
    healthy(cluster)
    await_may_fail(cluster, 1)

    cluster.run("dmg", "system", "drain", 3)
    assert all(3 not in vpool["replicas"] for vpool in cluster.vpools("tank"))
    cluster.control("kill", 3)
    read_back()
    await_may_fail(cluster, 1)

    cluster.control("start", 3)
    cluster.run("dmg", "system", "reintegrate", 3)
    wait_until("it has replicas again", lambda: any(3 in vpool["in_sync"] for vpool in healthy(cluster)))
    read_back()


@pytest.mark.slow
def test_engines_restart_one_by_one_beside_a_writer(cluster, folder, daos):
    cluster.start(3)
    read_back = fill(cluster, folder)
    cluster.run("daos", "container", "create", "tank", "values")
    written, is_over = [], threading.Event()

    def write():
        with daos.connect(cluster.folder).pool("tank") as pool, pool.open("values") as container:
            kv = container.kv(1, oclass="SX")
            while not is_over.wait(0.005):
                kv.put(str(len(written)), b"value %d" % len(written))
                written.append(len(written))
            return [number for number in written if kv.get(str(number)) != b"value %d" % number]

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            for rank in range(3):
                healthy(cluster)
                # A loaded machine can end a lease at any time, so a refusal is no failure.
                stop = ("dmg", "system", "stop", "--ranks", rank)
                wait_until("the engine may stop", lambda stop=stop: cluster.run(*stop, check=False).returncode == 0)
                assert all(vpool["primary"] not in (rank, None) for vpool in cluster.vpools("tank"))
                assert "--force" in refusal(cluster, "dmg", "system", "stop", "--ranks", (rank + 1) % 3)
                wait_until("its process ends", lambda rank=rank: f"engine {rank}  process -" in cluster.status())
                enough = len(written) + 30
                wait_until("the writer goes on without it", lambda enough=enough: writer.done() or len(written) >= enough)
                cluster.control("start", rank)
            healthy(cluster)
        finally:
            is_over.set()
        assert writer.result() == []
    read_back()


@pytest.mark.slow
def test_what_the_engines_cannot_give_is_refused(cluster):
    cluster.start(2)
    create = ("dmg", "pool", "create", "--size", "512MiB")
    assert "engines" in refusal(cluster, *create, "--properties", "rd_fac:2", "tank")
    assert "engine" in refusal(cluster, *create, "--ranks", "0", "--properties", "rd_fac:1", "tank")
    refusal(cluster, "dmg", "pool", "create", "--size", "3GiB", "--properties", "rd_fac:1", "tank")
    assert cluster.json("dmg", "pool", "list")["pools"] == []

    assert cluster.json(*create, "--properties", "rd_fac:1,vpools_per_target:2", "tank")["targets"] == 2
    assert len(cluster.vpools("tank")) == 4
    assert "engines" in refusal(cluster, "dmg", "pool", "set-prop", "tank", "rd_fac:2")
    properties = {"rd_fac": 1, "vpools_per_target": 2, "has_own_redundancy": True, "is_rebuild_stopped": False}
    assert cluster.json("dmg", "pool", "get-prop", "tank") == properties

    cluster.run(*create, "plain")
    assert cluster.json("dmg", "pool", "get-prop", "plain")["rd_fac"] == 0


@pytest.mark.parametrize("how", ["kill", "stop"])
@pytest.mark.slow
def test_an_engine_that_is_away_has_no_more_room_than_before(cluster, how):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "70%", "--properties", "rd_fac:0", "tank")
    away = (cluster.json("dmg", "system", "leader-query")["leader"] + 1) % 3
    cluster.control(how, away)
    wait_until("it is missed", lambda: any(vpool["primary"] is None for vpool in cluster.vpools("tank")))
    assert "have room for" in refusal(cluster, "dmg", "pool", "set-prop", "tank", "rd_fac:1")


@pytest.mark.slow
def test_an_extension_says_when_it_has_added_nothing(cluster):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "512MiB", "--ranks", "0,1", "--properties", "rd_fac:1", "tank")
    assert "nothing was added" in cluster.run("dmg", "pool", "extend", "--ranks", "0", "tank").stdout
    cluster.control("stop", 2)
    wait_until("it is missed", lambda: "away: 2" in cluster.run("dmg", "pool", "extend", "tank", check=False).stdout)
    cluster.control("start", 2)
    wait_until("it is added", lambda: "new engines" in cluster.run("dmg", "pool", "extend", "tank", check=False).stdout)


@pytest.mark.slow
def test_a_container_and_a_class_get_more_copies_than_their_pool(cluster, folder):
    cluster.start(3, size_gib=4)
    cluster.run("dmg", "pool", "create", "--size", "900MiB", "--properties", "rd_fac:0,vpools_per_target:1", "tank")
    cluster.run("daos", "container", "create", "tank", "scratch")
    assert "4 engines" in refusal(cluster, "daos", "container", "create", "tank", "home", "--properties", "rd_fac:3")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--properties", "rd_fac:1")
    assert [
        cluster.json("daos", "container", "get-prop", "tank", name)["properties"]["rd_fac"] for name in ("scratch", "home")
    ] == [0, 1]
    files = make_tree(folder / "tree")
    cluster.run("daos", "filesystem", "copy", folder / "tree", "daos://tank/home/tree")
    oid = cluster.json("daos", "object", "new", "tank", "scratch", "--type", "kv", "--oclass", "RP_3G1")["oid"]
    assert "nothing" in refusal(cluster, "daos", "object", "query", "tank", "scratch", oid)
    cluster.run("daos", "kv", "put", "tank", "scratch", oid, "key", "value")
    assert cluster.json("daos", "object", "query", "tank", "scratch", oid)["rd_fac"] == 2
    vpools = cluster.wait_for_vpools("tank", "all are healthy", lambda vpool: vpool["state"] == "healthy")
    assert Counter((vpool["rd_fac"], len(vpool["in_sync"])) for vpool in vpools) == {(0, 1): 3, (1, 2): 3, (2, 3): 3}
    assert [(level["rd_fac"], level["data_may_fail"]) for level in safety(cluster)["levels"]] == [(1, 1), (2, 2)]
    with cluster.mounted("tank/home") as mount:
        assert 800 << 20 < shutil.disk_usage(mount).total <= 900 << 20

    cluster.control("kill", 1)
    cluster.run("daos", "filesystem", "copy", "daos://tank/home/tree", folder / "back")
    assert contents(folder / "back") == files
    assert cluster.run("daos", "kv", "get", "tank", "scratch", oid, "key").stdout.strip() == "value"


@pytest.mark.slow
def test_a_pool_without_replicas_gets_them_while_it_serves(cluster, folder):
    cluster.start(3)
    read_back = fill(cluster, folder, rd_fac=None)
    assert "set-prop tank rd_fac:1" in cluster.run("dmg", "pool", "rebuild", "status", "tank").stdout
    assert cluster.json("dmg", "pool", "set-prop", "tank", "rd_fac:1")["has_own_redundancy"]
    healthy(cluster)
    cluster.control("wipe", 1)
    read_back()


@pytest.mark.slow
def test_copies_is_the_default_and_ten_engines_give_43_percent(cluster):
    cluster.start(10, copies=1)
    assert cluster.json("dmg", "pool", "create", "tank")["bytes"] >= 0.43 * (10 * 2 << 30)
    assert cluster.json("dmg", "pool", "get-prop", "tank")["rd_fac"] == 1
    assert safety(cluster)["may_repair"] >= 1
    cluster.run("dmg", "pool", "destroy", "tank")
    cluster.run("dmg", "pool", "create", "--size", "50%", "--ranks", "0,1,2", "--properties", "rd_fac:2", "tank")
    assert {rank for vpool in healthy(cluster, replicas=3) for rank in vpool["replicas"]} == {0, 1, 2}


@pytest.mark.slow
def test_vpools_are_summed_up_by_target(cluster):
    cluster.start(2, copies=1, targets=2)
    made = cluster.json("dmg", "pool", "create", "--size", "1GiB", "--properties", "rd_fac:1,vpools_per_target:2", "tank")
    assert (made["targets"], len(cluster.vpools("tank"))) == (4, 8)
    for program in "dmg", "daos":
        pool = cluster.json(program, "pool", "query", "tank")
        assert [(target["rank"], target["index"]) for target in pool["targets"]] == [(0, 0), (0, 1), (1, 0), (1, 1)]
        assert pool["target_states"] == ["UP_IN"] * 4 and pool["lost_ranks"] == []
        assert sum(target["block_bytes"] for target in pool["targets"]) == pool["block_bytes"]


def test_wrong_properties_are_explained(engine):
    for properties, advice in [
        ("rd_fac:6", "0 to 5"),
        ("rd_fac", "NAME:VALUE"),
        ("copies:1", "rd_fac"),
        ("vpools_per_target:2", "needs an rd_fac"),
        ("rd_fac:1,vpools_per_target:0", "1 to 16"),
        ("rd_fac:1,rd_fac:2", "twice"),
        ("rd_fac:1", "engine"),
    ]:
        assert advice in refusal(engine, "dmg", "pool", "create", "--size", "256MiB", "--properties", properties, "new")
    assert "fixed" in refusal(engine, "dmg", "pool", "set-prop", "tank", "vpools_per_target:2")
    assert "nowhere" in refusal(engine, "dmg", "pool", "get-prop", "nowhere")
    assert [pool["label"] for pool in engine.json("dmg", "pool", "list")["pools"]] == ["tank"]


@pytest.mark.slow
def test_may_fail_counts_the_metadata_and_racks(cluster):
    def await_counts(*counts):
        keys = ("may_fail", "data_may_fail", "metadata_may_fail", "engines_may_fail")
        wait_until(f"the counts are {counts}", lambda: tuple(map(safety(cluster).get, keys)) == counts)

    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "400MiB", "--properties", "rd_fac:2,vpools_per_target:1", "tank")
    await_counts(1, 2, 1, 1)
    assert "most engines with a metadata replica" in cluster.run("dmg", "pool", "query", "tank").stdout

    for rank in (0, 1):
        cluster.control("stop", rank)
        with open(cluster.folder / f"{rank}.yml", "a") as file:
            file.write(f"fault_path: rack/node{rank}\n")
        cluster.control("start", rank)
        healthy(cluster, replicas=3)
    await_counts(0, 1, 0, 1)
    assert "no fault domain may fail" in cluster.run("dmg", "pool", "query", "tank").stdout
    assert "share a fault domain" in cluster.run("dmg", "system", "check", check=False).stdout
