"""With default settings a system of several engines survives one disk, and no slip of an administrator loses data."""

import pytest
from cluster import wait_until
from drives import Rack
from gateways import Bucket, Gateway
from trees import contents, make_tree


def store_tree(cluster):
    files = make_tree(cluster.folder.parent / "tree", folders=12, files=1)
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    cluster.run("daos", "filesystem", "copy", cluster.folder.parent / "tree", "daos://tank/home/")
    return files


def give_up(cluster, rank, *options):
    """The first answer that does not say that the engine was there a moment ago."""

    def answer():
        done = cluster.run("dmg", "system", "replace", *options, rank, check=False)
        return None if "until a moment ago" in done.stderr else done

    return wait_until(f"engine {rank} is missed", answer)


def test_a_default_pool_survives_a_disk_and_says_so(cluster):
    cluster.start(3, copies=None)
    assert "rd_fac:0" in cluster.run("dmg", "pool", "create", "--size", "5GiB", "tank", check=False).stderr
    assert "any one engine may fail" in cluster.run("dmg", "pool", "create", "tank").stdout
    files = store_tree(cluster)
    with Gateway(cluster) as gateway:
        bucket = Bucket(gateway.s3)
        for name, data in files.items():
            bucket.put(name[1:], data)
        cluster.control("wipe", 1)
        assert give_up(cluster, 1).returncode == 0
        assert {name: bucket.get(name[1:]) for name in files} == files
    with cluster.mounted("tank/home") as root:
        assert contents(root) == files


def test_replace_refuses_the_only_replicas_of_a_stopped_engine(cluster):
    cluster.start(3)
    assert "no engine may fail" in cluster.run("dmg", "pool", "create", "--size", "900MiB", "tank").stdout
    assert cluster.json("dmg", "pool", "get-prop", "tank")["has_own_redundancy"]
    files = store_tree(cluster)
    cluster.control("stop", 1)
    refusal = give_up(cluster, 1)
    assert refusal.returncode == 1 and "pool tank would lose data" in refusal.stderr, refusal
    cluster.control("start", 1)
    with cluster.mounted("tank/home") as root:
        assert contents(root) == files


@pytest.mark.parametrize("is_chosen", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_system_that_grows_from_one_engine_spreads_its_metadata(folder, is_chosen):
    with Rack(folder) as rack:
        first, top = rack.network(replicas=1)
        nodes = [rack.node(top=top, targets=1, first_core=rank % 2, fabric_iface_port=first + 8 * rank) for rank in range(3)]
        for node in nodes:
            node.start()
            node.run("dmg", "storage", "format")
            node.await_answer("pool", "list")
            if is_chosen and node is nodes[0]:
                node.run("dmg", "system", "set-replicas", "0")
        nodes[0].run("dmg", "pool", "create", "--size", "300MiB", "tank")

        def may_fail():
            return nodes[0].json("dmg", "pool", "query", "tank")["copies"]["metadata_may_fail"]

        if is_chosen:
            assert nodes[0].json("dmg", "system", "leader-query")["replicas"] == 1
        else:
            wait_until("the metadata survives a disk", lambda: may_fail() == 1)
