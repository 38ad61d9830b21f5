"""A pool that encoded files have filled."""

import random

import pytest


@pytest.mark.slow
def test_a_full_pool_is_readable_and_can_be_drained(cluster, folder):
    """Cells took the room that is kept for removals. Partial files stayed, their keys were locked, and no cell could move."""
    cluster.start(4, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "64MiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--file-oclass", "EC_2P1GX")
    data, tree, out = random.Random(0).randbytes(2_300_000), folder / "tree", folder / "out"
    tree.mkdir()
    for number in range(32):
        (tree / str(number)).write_bytes(data)
    cluster.run("daos", "filesystem", "copy", tree / "0", "daos://tank/home/first")

    refused = cluster.run("daos", "filesystem", "copy", tree, "daos://tank/home/", check=False)
    assert refused.returncode == 1 and "no space left" in refused.stderr, refused
    cluster.run("daos", "filesystem", "verify", "tank/home")
    cluster.run("daos", "filesystem", "copy", "daos://tank/home/", out)
    assert (out / "first").exists()
    assert [path.name for path in out.iterdir() if path.read_bytes() != data] == [], refused.stderr

    names = (f"daos://tank/home/more{number}" for number in range(100))
    assert any(cluster.run("daos", "filesystem", "copy", tree / "0", name, check=False).returncode for name in names)
    cluster.run("dmg", "system", "drain", "3")
