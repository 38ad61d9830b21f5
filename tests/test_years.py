"""The life of a system: a lone engine grows to six, and the first three go. A mount writes and verifies throughout."""

import os
import random
import signal
import subprocess
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from cluster import wait_until
from drives import MIB, Rack, kdev

FULL = "a disk is full"


class Writer:
    """Replaces files and reads others back. It notes the longest call of each step."""

    def __init__(self, root):
        self.root, self.files, self.step = root, {}, "alone"
        self.longest, self.rounds, self.attempts, self.ends = defaultdict(float), 0, 0, threading.Event()

    def call(self, function, *arguments):
        step, begun = self.step, time.monotonic()
        result = function(*arguments)
        self.longest[step] = max(self.longest[step], time.monotonic() - begun)
        return result

    def write(self, name, data):
        self.files.pop(name, None)
        with self.call(open, self.root / name, "wb") as file:
            self.call(file.write, data)
            self.call(file.flush)
            self.call(os.fsync, file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            self.call(file.close)
        self.files[name] = data

    def run(self):
        choice = random.Random(0)
        self.write("first", choice.randbytes(4 * MIB))
        while not self.ends.wait(0.2):
            step, self.attempts = self.step, self.attempts + 1
            try:
                self.write(str(choice.randrange(30)), choice.randbytes(choice.choice([100, 16_000, 100_000])))
                self.rounds += 1
            except OSError:
                if FULL not in (step, self.step):
                    raise
            name = choice.choice(list(self.files))
            assert self.call((self.root / name).read_bytes) == self.files[name], name


class Site:
    """The engines, and the steps of their operator."""

    def __init__(self, rack):
        self.rack, self.nodes = rack, rack.nodes
        self.first_port, self.keys = rack.network(replicas=1)

    def add(self, *tiers, is_alone=False, has_own_disk=False):
        rank = len(self.nodes)
        port = self.first_port + 8 * rank
        node = self.rack.node(*tiers, top={} if is_alone else self.keys, targets=1, first_core=rank % 2, fabric_iface_port=port)
        if has_own_disk:
            node.folder.mkdir()
            subprocess.check_call(["mount", "-t", "tmpfs", "-o", "size=1100m,mode=755", "none", node.folder])
            self.rack.devices.callback(subprocess.check_call, ["umount", "--lazy", node.folder])
        node.start()
        node.run("dmg", "storage", "format")
        self.await_joined(node)

    def await_joined(self, node):
        wait_until("it has joined", lambda: node.json("dmg", "system", "query")["state"] == "joined")

    def dmg(self, *arguments, check=True):
        return self.nodes[-1].run("dmg", *arguments, check=check)

    def is_settled(self):
        vpools = self.nodes[-1].json("dmg", "pool", "query", "--vpools", "tank")["vpools"]
        return all(vpool["state"] == "healthy" for vpool in vpools) and self.dmg("system", "check", check=False).returncode == 0

    def live(self, step, await_write):
        nodes, dmg, loops = self.nodes, self.dmg, [self.rack.loop(), self.rack.loop()]
        with step("the only stop"):
            nodes[0].stop(signal.SIGTERM)
            nodes[0].top = self.keys
            nodes[0].configure()
            nodes[0].start()
        with step("three engines"):
            self.add()
            self.add()
            dmg("system", "set-replicas", "0,1,2")
        with step("copies"):
            dmg("pool", "extend", "tank")
            dmg("pool", "set-prop", "tank", "rd_fac:1")
        with step("six engines"):
            self.add(has_own_disk=True)
            self.add(kdev(loops))
            self.add()
            dmg("system", "set-replicas", "0,1,2,3,4")
            dmg("pool", "extend", "tank")
        with step(FULL):
            filler, named = nodes[3].folder / "lost+found", f"{nodes[3].folder} is full"
            subprocess.run(["dd", "if=/dev/zero", f"of={filler}", "bs=1M"], capture_output=True, check=False)
            wait_until(
                "the disk is named", lambda: (done := dmg("system", "check", check=False)).returncode and named in done.stdout
            )
            await_write(attempts=20)
            filler.unlink()
            begun = time.monotonic()
            await_write()
            print(f"a write has succeeded {time.monotonic() - begun:.1f} s after room was made")
        with step("drives"):
            loops[0].enlarge(2048 * MIB)
            assert nodes[4].json("dmg", "storage", "grow", "--rank", "4")["grown"]
            (leaving,) = (drive for drive in nodes[4].drives() if drive["path"] == loops[1].path)
            nodes[4].run("dmg", "storage", "remove", "--uuid", leaving["uuid"])
            nodes[4].configure(kdev(loops[:1]))
            loops[1].wipe()
        with step("three metadata replicas"):
            dmg("system", "set-replicas", "3,4,5")
        for rank in range(3):
            with step(f"engine {rank} goes"):
                dmg("system", "drain", rank)
                dmg("system", "remove", rank)
                nodes[rank].stop(signal.SIGTERM)
        with step("a restart with the old server file"):
            nodes[4].stop(signal.SIGTERM)
            nodes[4].start()
            self.await_joined(nodes[4])


@pytest.mark.slow
def test_a_system_outlives_its_first_engines(folder):
    with Rack(folder) as rack:
        site = Site(rack)
        rack.callback(lambda: print(*(node.logs() for node in rack.nodes)))
        site.add(is_alone=True)
        site.dmg("pool", "create", "--size", "128MiB", "tank")
        site.nodes[0].run("daos", "container", "create", "--type", "POSIX", "tank", "home")
        with site.nodes[0].mounted("tank/home") as root, ThreadPoolExecutor() as threads:
            writer = Writer(root)
            writing = threads.submit(writer.run)

            def await_write(attempts=0):
                """Waits for a write that succeeds, or for so many that may fail."""
                count = (lambda: writer.attempts) if attempts else (lambda: writer.rounds)
                before = count()
                wait_until("the mount writes", lambda: writing.result() if writing.done() else count() > before + attempts)

            @contextmanager
            def step(name):
                print("step:", name)
                writer.step = name
                yield
                wait_until(f"all is well after: {name}", site.is_settled)
                await_write()

            try:
                await_write()
                site.live(step, await_write)
            finally:
                writer.ends.set()
                print(*(f"longest call, {name}: {seconds:.1f} s" for name, seconds in list(writer.longest.items())), sep="\n")
            writing.result()
        members = site.nodes[5].json("dmg", "system", "query")["members"]
        assert sorted(member["rank"] for member in members) == [3, 4, 5]
        assert all(member["metadata"] in ("leads", "votes") for member in members)
        with site.nodes[5].mounted("tank/home") as root:
            assert all((root / name).read_bytes() == data for name, data in writer.files.items())
