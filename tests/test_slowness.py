"""A throttled link and a slow drive, on real processes. `dmg system check` names each, and nothing else."""

import json
import os
import re
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS, Cluster, wait_until
from drives import Rack, kdev

pytestmark = pytest.mark.slow
THROTTLES = Path("/sys/fs/cgroup/blkio")


def await_slow(run):
    begun = time.monotonic()
    found = wait_until(
        "something is slow", lambda: re.findall(r"careful (.*) is (?:slow|overloaded):", run("dmg", "system", "check"))
    )
    print(f"named after {time.monotonic() - begun:.0f} s")
    return found


def test_a_throttled_link_is_named_by_the_check_and_the_network_test(folder):
    cluster = Cluster(folder / "engines")
    script = "ip link set lo up; echo; exec sleep infinity"
    with subprocess.Popen(["unshare", "--net", "sh", "-c", script], stdout=subprocess.PIPE) as network:
        network.stdout.readline()

        def run(*command, check=False):
            return cluster.run("nsenter", f"--net=/proc/{network.pid}/ns/net", *command, check=check).stdout

        def control(*command):
            run(REPOSITORY / "scripts/cluster.sh", *command, "--dir", cluster.folder, check=True)

        try:
            control("up", 4, "--hosts")
            wait_until("the links are alike", lambda: "all 12 links work" in run("dmg", "network", "test"))
            control("slow", 2)
            assert await_slow(run) == ["the link of engine 2"]
            tested = json.loads(run("dmg", "-j", "network", "test"))
            assert tested["status"] == 5 and [text.split(":")[0] for text in tested["response"]["problems"]] == ["engine 2"]
            control("heal", 2)
            wait_until("it is forgotten", lambda: " is slow" not in run("dmg", "system", "check"))
        finally:
            control("down")
            network.kill()


@pytest.mark.skipif(not THROTTLES.is_dir(), reason="it needs the blkio controller of cgroups v1")
def test_a_slow_drive_is_named(folder):
    with ExitStack() as stack:
        group = THROTTLES / folder.name
        group.mkdir()
        stack.callback(group.rmdir)
        rack = stack.enter_context(Rack(folder))
        loops = [rack.loop() for _ in range(3)]
        nodes = rack.system([[kdev([loop])] for loop in loops])
        nodes[0].run("dmg", "pool", "create", "--size", "600MiB", "tank")
        nodes[0].run("daos", "container", "create", "tank", "home", "--type", "POSIX")
        root = stack.enter_context(nodes[0].mounted("tank/home"))
        script = "while :; do for i in $(seq 16); do mkdir -p $i; echo data >$i/file; done; done"
        load = stack.enter_context(subprocess.Popen(["timeout", str(2 * TIMEOUT_SECONDS), "sh", "-c", script], cwd=root))
        stack.callback(load.terminate)
        device = os.stat(loops[1].path).st_rdev
        (group / "blkio.throttle.write_iops_device").write_text(f"{os.major(device)}:{os.minor(device)} 20")
        (group / "cgroup.procs").write_text(str(nodes[1].process.pid))
        named = await_slow(lambda *command: nodes[0].run(*command, check=False).stdout)
        assert named == [f"drive {loops[1].path} of engine 1"]
