"""Settings that have no effect were accepted in silence."""

import pytest
from configured import Configured


def test_copies_of_a_lone_engine(folder):
    node = Configured(folder)
    node.write("copies: 1")
    assert "no other one to copy to" in node.run("daos_engine", "--config", node.file, "--check", check=False).stdout


@pytest.mark.slow
def test_a_code_that_is_wider_than_its_pool(cluster):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "300MiB", "--properties", "rd_fac:1,vpools_per_target:1", "tank")
    for code, count in ("EC_2P1GX", 0), ("EC_4P1GX", 1):
        done = cluster.run("daos", "container", "create", "tank", code, "--type", "POSIX", "--file-oclass", code)
        assert done.stderr.count("stays copied") == count
