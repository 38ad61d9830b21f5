#!/usr/bin/env python3
"""A job's clients connect to one target, all at once. They compute until they are disconnected, and then connect again.

Beside them another user makes calls. Run it as root.
It prints how long each storm takes, and what an idle connection costs the engine. It fails if any call fails or an engine loses its lease.
Three engines and all clients share this machine, in a network namespace of their own. 10,000 clients need 20,000 open files.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

import builds
from rigs import process_seconds

# isort: split
# rigs has put tests/ on the path.
from cluster import Cluster, wait_until
from nodes import ComputeNode

JOB, OTHER = 41001, 41002
CLIENTS_PER_PROCESS = 500
# One round of the engine's pings.
IDLE_SECONDS = 20
# A client counts as idle, and pings at the lower rate, this long after its last request.
BUSY_SECONDS = 6
OWN_NETWORK = 'ip link set lo up; echo 2048 65535 >/proc/sys/net/ipv4/ip_local_port_range; exec "$@"'


def kib(path: str, field: str) -> int:
    found = re.search(rf"{field}: +(\d+)", Path(path).read_text().replace("\t", " "))
    assert found
    return int(found[1])


def storm(processes: Sequence[subprocess.Popen[str]], node: ComputeNode) -> dict[str, float]:
    """Returns its time, and that of the other user's longest command."""
    begun, longest = time.monotonic(), 0.0
    for process in processes:
        print("call", file=process.stdin, flush=True)
    for process in processes:
        assert process.stdout
        os.set_blocking(process.stdout.fileno(), False)
        while process.stdout.readline() != "done\n":
            assert process.poll() is None, "a call of the job has failed"
            before = time.monotonic()
            node.run(OTHER, "daos", "pool", "list")
            longest = max(longest, time.monotonic() - before)
    return {"seconds": time.monotonic() - begun, "longest command of another user, s": longest}


def measure(stack: ExitStack, programs: Path, clients: int, libfabric: Path | None) -> dict[str, object]:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
    folder.chmod(0o755)
    cluster = Cluster(folder / "engines", programs)
    stack.callback(cluster.stop)
    with mock.patch.dict(os.environ, {"LD_PRELOAD": str(libfabric.resolve(strict=True))} if libfabric else {}):
        cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    cluster.wait_for_copies("tank")
    leader, events = cluster.json("dmg", "system", "leader-query")["leader"], cluster.json("dmg", "system", "events")
    engine = int(cluster.run("pgrep", "--full", f"^daos_engine .*{cluster.folder}/{leader}\\b").stdout)
    node = stack.enter_context(ComputeNode(cluster, "node").running())
    # The job knows only the leader, so each client has one connection.
    listed = json.loads(node.agent_file.read_text())
    listed["ranks"] = [rank for rank in listed["ranks"] if rank["rank"] == leader]
    node.agent_file.write_text(json.dumps(listed))
    (node.folder / "storm").write_bytes((programs / "storm").read_bytes())
    (node.folder / "storm").chmod(0o755)
    environment, processes = node.environment, []
    for first in range(0, clients, CLIENTS_PER_PROCESS):
        command = ["prlimit", "--nofile=16384", "nice", "storm", str(min(CLIENTS_PER_PROCESS, clients - first))]
        pipe = subprocess.PIPE
        process = stack.enter_context(
            subprocess.Popen(command, env=environment, user=JOB, group=JOB, stdin=pipe, stdout=pipe, text=True)
        )
        stack.callback(process.kill)
        processes.append(process)
    assert all(process.stdout and process.stdout.readline() == "ready\n" for process in processes), "the clients do not fit"
    resident, kernel = kib(f"/proc/{engine}/status", "VmRSS"), kib("/proc/meminfo", "Slab")
    descriptors = len(os.listdir(f"/proc/{engine}/fd"))
    figures: dict[str, object] = {"clients": clients, "first storm": storm(processes, node)}
    time.sleep(BUSY_SECONDS)
    used = process_seconds(engine)
    time.sleep(IDLE_SECONDS)
    figures["idle load of the engine, cores"] = (process_seconds(engine) - used) / IDLE_SECONDS
    figures["connections of the engine"] = cluster.run("ss", "-Htnp", "state", "established").stdout.count(f"pid={engine},")
    figures["resident KiB for each"] = (kib(f"/proc/{engine}/status", "VmRSS") - resident) / clients
    figures["KiB of the kernel for each end"] = (kib("/proc/meminfo", "Slab") - kernel) / clients / 2
    for process in processes:
        print("compute", file=process.stdin, flush=True)
    wait_until("the engine has disconnected them", lambda: len(os.listdir(f"/proc/{engine}/fd")) < descriptors + clients // 100)
    figures["second storm"] = storm(processes, node)
    assert cluster.json("dmg", "system", "events") == events, cluster.run("dmg", "system", "events").stdout
    for process in processes:
        process.kill()
    time.sleep(IDLE_SECONDS / 2)
    assert cluster.json("dmg", "system", "events") == events, cluster.run("dmg", "system", "events").stdout
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=10_000, help="default: 10000")
    parser.add_argument("--libfabric", type=Path, metavar="FILE", help="another libfabric.so.1 for the engines")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        programs = builds.of_checkout(*builds.PACKAGES)
        os.execvp(
            "unshare", ["unshare", "--net", "sh", "-ec", OWN_NETWORK, "sh", sys.executable, *sys.argv, "--inside", programs]
        )
    with ExitStack() as stack:
        print(json.dumps(measure(stack, options.inside, options.clients, options.libfabric), indent=2))


if __name__ == "__main__":
    main()
