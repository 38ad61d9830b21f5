"""The drives of an engine change over the years."""

import signal

import pytest
from cluster import wait_until
from drives import Rack, kdev
from test_drives import assert_tree, await_health, store_tree

pytestmark = pytest.mark.slow


@pytest.fixture
def rack(folder):
    with Rack(folder) as rack:
        yield rack
        print(*(node.logs() for node in rack.nodes))


def test_an_engine_whose_pool_has_moved_from_a_folder_joins_without_a_drive(rack):
    first, second = rack.system([[], []], replicas=1, copies=0)
    wait_until("both have joined", lambda: len(first.drives()) == 2)
    store_tree(first)
    second.stop(signal.SIGTERM)
    loops = [rack.loop(), rack.loop()]
    second.configure({**kdev(loops[:1]), "bdev_roles": ["data"]}, kdev(loops[1:]))
    second.run("daos_engine", "--config", second.file, "--move-to-drives")
    second.start()
    wait_until("the pool has a table", lambda: first.json("dmg", "pool", "get-prop", "tank")["has_own_redundancy"])
    await_health(first)
    assert_tree(first)
    second.stop()
    loops[1].detach()
    second.configure(kdev(loops[:1]))
    second.launch()
    wait_until("it has joined", lambda: first.drives("missing"))
