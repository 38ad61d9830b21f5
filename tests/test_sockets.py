"""Engines and clients on plain sockets, with libfabric beside them or without it."""

import os
import signal
import sys
from pathlib import Path

import pytest
from cluster import Engine
from siblings import siblings_in

DATA = os.urandom((5 << 20) + 1000)


@pytest.fixture
def no_libfabric(folder):
    """Variables under which libfabric cannot be loaded."""
    (folder / "broken").mkdir()
    (folder / "broken/libfabric.so.1").touch()
    return {"LD_LIBRARY_PATH": str(folder / "broken")}


def goes_there_and_back(system, folder, environment):
    (folder / "file").write_bytes(DATA)
    system.run("daos", "container", "create", "tank", "box", "--type", "POSIX", env=environment)
    system.run("daos", "filesystem", "copy", "--src", folder / "file", "--dst", "daos://tank/box/file", env=environment)
    return has_the_file(system, folder, environment)


def has_the_file(system, folder, environment):
    (folder / "back").unlink(missing_ok=True)
    system.run("daos", "filesystem", "copy", "--src", "daos://tank/box/file", "--dst", folder / "back", env=environment)
    return (folder / "back").read_bytes() == DATA


def start_two(node, **keys):
    node.configure(node.section(0), node.section(1), copies=1, **keys)
    node.start(0)
    node.start(1)
    node.wait_for_all()
    node.run("dmg", "pool", "create", "--size", "512MiB", "tank")


@pytest.mark.parametrize("keys", [{}, {"provider": "socket"}, {"provider": "ofi+net", "listen_on_sockets": True}], ids=str)
def test_a_client_needs_no_libfabric(folder, no_libfabric, keys):
    with siblings_in(folder) as node:
        start_two(node, **keys)
        assert goes_there_and_back(node, folder, {**node.afar(), **no_libfabric})
        has_libfabric = "libfabric" in Path(f"/proc/{node.processes[0].pid}/maps").read_text()
        assert has_libfabric == (keys.get("provider") != "socket")


@pytest.mark.parametrize(
    ("keys", "hint"), [({"listen_on_sockets": False}, "libfabric1"), ({"provider": "ofi+net"}, "listen_on_sockets")], ids=str
)
def test_without_sockets_a_client_takes_libfabric_or_says_that_it_lacks_it(folder, no_libfabric, keys, hint):
    with siblings_in(folder) as node:
        start_two(node, **keys)
        assert goes_there_and_back(node, folder, node.afar())
        assert hint in node.refused("daos", "pool", "list", env={**node.afar(), **no_libfabric, "DAOS_TIMEOUT": "1"})


@pytest.mark.parametrize(
    "keys", [{"provider": "socket", "listen_on_sockets": False}, {"provider": "ofi+cxi", "listen_on_sockets": True}], ids=str
)
def test_a_key_that_contradicts_the_provider_is_refused(folder, keys):
    with siblings_in(folder) as node:
        node.configure(node.section(0), **keys)
        assert "listen_on_sockets" in node.refused_start()


def test_the_check_names_a_taken_port_of_the_sockets(folder):
    with siblings_in(folder) as node:
        node.configure(node.section(0))
        holder = "import socket, subprocess, sys; port = socket.create_server(('', 21316)); subprocess.run(sys.argv[1:])"
        checked = node.run(sys.executable, "-c", holder, "daos_engine", "--config", node.file, "--check")
        assert "port 21316 is taken" in checked.stdout


def test_an_engine_in_memory_keeps_long_writes_through_a_kill(folder):
    """It stores them in pieces, and without its ring."""
    (folder / "memory").mkdir()
    engine = Engine(folder / "memory/engine", "--size", "1GiB", "--targets", "1", "--fabric", "local,socket")
    engine.run("mount", "-t", "tmpfs", "-o", "mode=700", "memory", folder / "memory")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "tank")
        assert goes_there_and_back(engine, folder, engine.afar())
        engine.stop(signal.SIGKILL)
        engine.start()
        assert has_the_file(engine, folder, engine.environment)
    finally:
        engine.stop()
        engine.run("umount", "--lazy", folder / "memory")
