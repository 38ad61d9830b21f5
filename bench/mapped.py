#!/usr/bin/env python3
"""A mapped file whose pieces are touched in random order, as a model is loaded, beside `cat` of the same file.

Each pass has a new mount, so it is cold. Several builds take turns, as clients of the first one's engine. It needs root.
"""

import argparse
import mmap
import multiprocessing
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from against import spread
from builds import PACKAGES, REPOSITORY, of_checkout, programs_of

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine, System

MIB = 1 << 20
PROCESSES = (1, 4)


def touch(file: Path, starts: list[int], piece: int) -> None:
    with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        for start in starts:
            assert 0 not in mapped[start : start + piece : mmap.PAGESIZE]


def seconds_to_map(file: Path, processes: int, piece: int, seed: int) -> float:
    starts = list(range(0, file.stat().st_size, piece))
    random.Random(seed).shuffle(starts)
    with multiprocessing.Pool(processes) as pool:
        begun = time.perf_counter()
        pool.starmap(touch, [(file, starts[first::processes], piece) for first in range(processes)])
        return time.perf_counter() - begun


def measure(client: System, piece: int, seed: int) -> dict[str, float]:
    with client.mounted("tank/home") as root:
        begun = time.perf_counter()
        subprocess.run(["cat", root / "model"], stdout=subprocess.DEVNULL, check=True)
        limit = time.perf_counter() - begun
    figures = {"cat, s": limit}
    for processes in PROCESSES:
        with client.mounted("tank/home") as root:
            figures[f"mapped by {processes}, × cat"] = seconds_to_map(root / "model", processes, piece, seed) / limit
    return figures


def store(engine: Engine, mebibytes: int) -> None:
    engine.run("dmg", "pool", "create", "--size", "90%", "tank")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    with engine.mounted("tank/home", "--write-back") as root, (root / "model").open("wb") as file:
        file.writelines([os.urandom(MIB).replace(b"\0", b"\1")] * mebibytes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("builds", nargs="*", help="commits, or folders of programs; default: the release build of this checkout")
    parser.add_argument("--size", type=int, default=512, help="of the file, in MiB; default: 512")
    parser.add_argument("--piece", type=int, default=4096, help="in KiB; default: 4096")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    options = parser.parse_args()
    if min(options.size, options.piece, options.rounds) < 1:
        parser.error("--size, --piece and --rounds must be more than 0")
    builds = [programs_of(build, ["daos_engine", "daos", "dmg", "dfuse"]) for build in options.builds or [of_checkout(*PACKAGES)]]
    seen: dict[tuple[Path, str], list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        size = f"{2 + options.size // 512}GiB"
        engine = Engine(Path(folder, "engine"), "--targets", "1", "--size", size, programs_folder=builds[0])
        try:
            engine.start()
            store(engine, options.size)
            for seed in range(options.rounds):
                for build in builds:
                    for name, value in measure(System(engine.folder, build), options.piece << 10, seed).items():
                        seen[build, name].append(value)
        finally:
            engine.stop()
    for (build, name), values in seen.items():
        print(f"{build}: {name}: {spread(values)}")


if __name__ == "__main__":
    main()
