#!/usr/bin/env python3
"""What a data set of 10 KB files costs a mount: the times of epochs beside the floor of FUSE, memory, and the pause of a killed server.

Run it as root. Engine and mounts share this machine, in a mount namespace of their own.
"""

import argparse
import fcntl
import json
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import builds
import rigs  # noqa: F401  It puts tests/ on the path.

# isort: split
from cluster import REPOSITORY, Engine, wait_until
from mounts import Home, state

# The floor takes these for files, and all other names for folders.
NAMES = [f"a{first}{second}" for first in "abcdefghijklmnopqrst" for second in "abcdefghijklmnopqrstuvwxy"]
HELD_BY_ONE = 4000
HOLDER = """import os
for path in input().split():
    os.open(path, os.O_PATH)
    os.read(file := os.open(path, os.O_RDONLY), 20_000)
    os.close(file)
print(flush=True)
input()"""
Figures = dict[str, object]


def spread(values: list[float]) -> list[float]:
    return [round(value, 2) for value in (statistics.median(values), min(values), max(values))]


class Bench:
    def __init__(self, engine: Engine, stack: ExitStack, folder: Path) -> None:
        self.engine, self.stack, self.folder = engine, stack, folder
        self.home = Home(engine, stack, writes_back=False)
        for program in ("epoch", "fuse_floor"):
            engine.run("cc", "-O2", REPOSITORY / f"bench/{program}.c", "-o", folder / program)

    def fill(self, name: str, files: int, size: int) -> Path:
        """Copies a set into the container. Returns the list of its files."""
        source, folders = self.folder / name, range(min(files // len(NAMES), 20))
        paths = [f"{folder}/{file}" for folder in folders for file in NAMES]
        for path in paths:
            (source / path).parent.mkdir(parents=True, exist_ok=True)
            (source / path).write_bytes(os.urandom(size))
        copies = [f"{name}{copy}" for copy in range(files // len(paths))]
        for copy in copies:
            self.engine.run("daos", "filesystem", "copy", source, f"daos://tank/{self.home.label}/{copy}")
        (listed := self.folder / f"{name}.txt").write_text("".join(f"{copy}/{path}\n" for copy in copies for path in paths))
        return listed

    def epoch(self, root: Path, listed: Path) -> float:
        return float(self.engine.run(self.folder / "epoch", listed, cwd=root, timeout=None).stdout)

    def floor(self, *options: str) -> Path:
        (point := self.folder / "-".join(options)).mkdir()
        self.stack.enter_context(subprocess.Popen([self.folder / "fuse_floor", point, *options]))
        wait_until("the floor is mounted", lambda: os.path.ismount(point))
        self.stack.callback(self.engine.run, "umount", point)
        return point

    def times(self, listed: Path, runs: int, pause: float) -> Figures:
        self.engine.run("daos", "container", "create-snap", "tank", self.home.label, "--snap", "set")
        figures: Figures = {}
        for name, options, least in (("snapshot", ["--snapshot=set"], ("3600", "noopen")), ("live", [], ("0.1", "flush"))):
            cold = []
            for _ in range(runs):
                cold.append(self.epoch(root := self.home.mount(*options), listed))
                self.home.unmount(root)
            roots = (self.home.mount(*options), self.floor(*least))
            _, *warm = ([self.epoch(root, listed) for root in roots] for _ in range(runs + 1))
            time.sleep(pause if name == "live" else 0)
            figures[name] = {
                "cold, µs": spread(cold),
                "warm, µs": spread([own for own, _ in warm]),
                "floor, µs": spread([floor for _, floor in warm]),
                "warm / floor": spread([own / floor for own, floor in warm]),
                "after the pause, µs": self.epoch(roots[0], listed),
            }
        return figures

    def hold(self, root: Path, paths: list[str]) -> None:
        """Reads files, and keeps the kernel from forgetting them."""
        command = ["prlimit", f"--nofile={HELD_BY_ONE + 10}", sys.executable, "-S", "-c", HOLDER]
        holder = self.stack.enter_context(
            subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        assert holder.stdin and holder.stdout
        print(*paths, file=holder.stdin, flush=True)
        assert holder.stdout.readline(), "a file cannot be read"
        self.stack.callback(holder.kill)

    def known_files(self, lists: list[Path], runs: int) -> Figures:
        root = self.home.mount()
        for listed in lists:
            paths = listed.read_text().splitlines()
            for first in range(0, len(paths), HELD_BY_ONE):
                self.hold(root, paths[first : first + HELD_BY_ONE])
        server, known = Path(f"/proc/{state(root)['pid']}"), state(root)["known_entries"]
        memory = sum(map(int, re.findall(r"(?:RssAnon|VmSwap):\s+(\d+)", (server / "status").read_text()))) * 1024
        memory += sum(file.stat().st_blocks * 512 for file in (server / "fd").iterdir() if "memfd:dfuse" in os.readlink(file))
        pauses = []
        # The mount ends if a restart is too late for it.
        fcntl.flock(self.stack.enter_context((root / "set0/0" / NAMES[1]).open()), fcntl.LOCK_EX)
        for _ in range(runs):
            begun = time.monotonic()
            self.home.kill_server(root, signal.SIGKILL)
            (root / "set0/0" / NAMES[0]).read_bytes()
            pauses.append(time.monotonic() - begun)
        return {"known entries": known, "server and memfd, MiB": round(memory / 2**20), "pause at a kill, s": spread(pauses)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=10_000, help="of an epoch, a multiple of 500; default: 10000")
    parser.add_argument(
        "--known", type=int, default=90_000, help="further files of 100 bytes, for memory and kills; default: 90000"
    )
    parser.add_argument("--pause", type=float, default=60, help="seconds before the last epoch of the live mount; default: 60")
    parser.add_argument("--runs", type=int, default=5, help="each figure is their median, least and most; default: 5")
    parser.add_argument("--no-times", action="store_true", help="only memory and kills")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv, "--inside", builds.of_checkout(*builds.PACKAGES)])
    os.environ["DFUSE_ENDLESS_RESTARTS"] = "1"
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        engine = Engine(folder / "engine", "--targets", "2", "--size", "8GiB", programs_folder=options.inside)
        stack.callback(engine.stop)
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "90%", "tank")
        bench = Bench(engine, stack, folder)
        listed = bench.fill("set", options.files, 10_000)
        figures = {} if options.no_times else bench.times(listed, options.runs, options.pause)
        figures |= bench.known_files([bench.fill("small", options.known, 100), listed], options.runs)
        print(json.dumps(figures, indent=2, ensure_ascii=False))


if __name__ == "__main__":
    main()
