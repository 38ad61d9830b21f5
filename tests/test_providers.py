"""Engines and clients over each libfabric provider that needs no hardware. Clients once spoke only `tcp`."""

import json
import os
import subprocess

import pytest
from cluster import programs
from siblings import siblings_in
from trees import contents, make_tree

SCHEMES = {"tcp": "tcp", "net": "net", "net;ofi_rxm": "net+rxm", "sockets": "sockets", "udp;ofi_rxd": "udp"}


def remote_environment(node, scheme):
    """What a client on another machine has: network addresses, and a key."""
    system = json.loads((node.folder / "daos.json").read_text())
    for target in (target for rank in system["ranks"] for target in rank["targets"]):
        target["addresses"] = [address for address in target["addresses"] if address.startswith(f"{scheme}://")]
    agent, key = node.parent / "remote.json", node.parent / "key"
    agent.write_text(json.dumps(system))
    key.touch(0o600)
    key.write_text(node.run("dmg", "user", "add", "root").stdout)
    environment = {**node.environment, "DAOS_AGENT_FILE": str(agent), "DAOS_KEY_FILE": str(key)}
    del environment["DAOS_DIR"]
    return environment


@pytest.mark.parametrize("provider", [pytest.param(name, marks=() if name == "net" else pytest.mark.slow) for name in SCHEMES])
def test_a_tree_goes_to_two_engines_and_back(folder, provider):
    make_tree(folder / "tree", 2, 4)
    (folder / "tree/large").write_bytes(os.urandom(3 << 20))
    with siblings_in(folder) as node:
        node.configure(node.section(0), node.section(1), provider=f"ofi+{provider}", copies=1)
        node.start(0)
        node.start(1)
        node.wait_for_all()
        node.run("dmg", "pool", "create", "--size", "512MiB", "tank")
        remote = {"env": remote_environment(node, SCHEMES[provider])}
        node.run("daos", "container", "create", "tank", "box", "--type", "POSIX", **remote)
        node.run("daos", "filesystem", "copy", "--src", folder / "tree", "--dst", "daos://tank/box/tree", **remote)
        # `ofi_rxd` cannot talk to a peer that has restarted at the same address.
        if provider != "udp;ofi_rxd":
            node.kill(1)
            node.start(1)
            node.wait_for_all()
        node.run("daos", "filesystem", "copy", "--src", "daos://tank/box/tree", "--dst", folder / "back", **remote)
        assert contents(folder / "back") == contents(folder / "tree")
        node.wait_for_all()


def test_libfabric_finds_the_engines_own_epoll_wait():
    """It bounds the time of a poll. A linker that hides it would leave the engine working, until thousands connect at once."""
    symbols = subprocess.check_output(["nm", "--dynamic", "--defined-only", programs() / "daos_engine"], text=True)
    assert "epoll_wait" in symbols.split()
