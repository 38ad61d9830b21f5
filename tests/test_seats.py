"""`dmg system set-replicas`: a system outlives all its first engines, under a mount that writes."""

import json
import shutil
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cluster import Cluster, System, wait_until
from drives import Rack


def write_and_verify(root, end):
    """Returns the longest time that one file took."""
    longest, number = 0.0, 0
    while not end.wait(0.2):
        # Around the size of a message, which is smaller over the network.
        number += 1
        data, path, begun = bytes([number % 256]) * (15_900 + number * 37 % 500), root / str(number % 20), time.monotonic()
        path.write_bytes(data)
        assert path.read_bytes() == data
        longest = max(longest, time.monotonic() - begun)
    return longest


@pytest.mark.slow
def test_the_metadata_moves_to_new_engines(folder):
    with Rack(folder) as rack:
        ports, secret = Cluster(folder / "ports"), folder / "secret"
        first = ports._reserve_ports()
        rack.callback(ports.stop)
        rack.callback(lambda: print(*(node.logs() for node in rack.nodes)))
        secret.touch(0o600)
        secret.write_text("c2VjcmV0IG9mIGEgdGVzdCwgYW5kIG5vIG90aGVyIQ==\n")
        nodes = rack.nodes

        def join(*listed, place=None):
            place = len(nodes) if place is None else place
            top = {"secret_file": secret, "mgmt_svc_replicas": [f"127.0.0.1:{first + 8 * rank}" for rank in listed]}
            node = rack.node(top=top, targets=1, first_core=place % 2, fabric_iface_port=first + 8 * place)
            node.start()
            node.run("dmg", "storage", "format")
            await_joined(node)
            assert ranks_in_file(node)[0] == place

        def await_joined(node):
            wait_until("it has joined", lambda: node.json("dmg", "system", "query")["state"] == "joined")

        def ranks_in_file(node):
            return [entry["rank"] for entry in json.loads((node.folder / "daos.json").read_text())["ranks"]]

        def voters(system):
            members = system.json("dmg", "system", "query")["members"]
            return sorted(member["rank"] for member in members if member["metadata"] in ("leads", "votes"))

        def set_replicas(*ranks):
            # A loaded machine can end a lease at any time, so a refusal is no failure.
            nodes[-1].await_answer("system", "set-replicas", ",".join(map(str, ranks)))
            wait_until("they vote", lambda: voters(nodes[-1]) == list(ranks))

        join(0)
        nodes[0].run("dmg", "pool", "create", "--size", "100MiB", "--properties", "rd_fac:0", "tank")
        nodes[0].run("daos", "container", "create", "--type", "POSIX", "tank", "box")
        # The mount begins without a network, as beside a lone engine.
        file = nodes[0].folder / "daos.json"
        published = file.read_text()
        file.write_text(json.dumps({**json.loads(published), "alone": True}))
        mount = rack.enter_context(ExitStack())
        root = mount.enter_context(nodes[0].mounted("tank/box"))
        file.write_text(published)
        end = threading.Event()
        with ThreadPoolExecutor() as threads:
            writer = threads.submit(write_and_verify, root, end)
            try:
                join(0)
                join(1)
                assert "1, 3 or 5" in nodes[0].refused("dmg", "system", "set-replicas", "0,1")
                set_replicas(0, 1, 2)
                wait_until("daos.json is new", lambda: ranks_in_file(nodes[0]) == [0, 1, 2])
                old = json.loads(file.read_text())
                old["ranks"][2] = json.loads((nodes[2].folder / "daos.json").read_text())["ranks"][0]
                (folder / "daos.json").write_text(json.dumps(old))
                join(0)
                join(3)
                join(5, 3, 4)
                set_replicas(0, 1, 2, 3, 4)
                nodes[3].await_answer("pool", "extend", "--ranks", "3,4,5", "tank")
                nodes[3].await_answer("pool", "set-prop", "tank", "rd_fac:1")
                assert "set-replicas" in nodes[3].run("dmg", "system", "drain", "0").stdout
                set_replicas(3, 4, 5)
                for node in nodes[:3]:
                    wait_until("its replica is gone", lambda node=node: not (node.folder / "system").exists())
                    wait_until("an old daos.json leads there", lambda: voters(System(folder)) == [3, 4, 5])
                    node.stop(signal.SIGTERM)
                for rank in 3, 4, 5:
                    nodes[3 + (rank + 1) % 3].await_answer("system", "stop", "--ranks", str(rank))
                    nodes[rank].stop(signal.SIGTERM)
                    nodes[rank].start()
                    await_joined(nodes[rank])
            finally:
                end.set()
            print(f"the longest write took {writer.result():.2f} s")
        mount.close()

        nodes[3].await_answer("system", "stop", "--ranks", "4")
        nodes[4].stop(signal.SIGTERM)
        shutil.rmtree(nodes[4].folder)
        for rank in "1", "4":
            nodes[3].await_answer("system", "replace", rank)
        join(3, place=4)
        wait_until("it has a replica", (nodes[-1].folder / "system/runs").exists)
        set_replicas(3, 4, 5)
