#!/usr/bin/env python3
"""Hard quotas: how exactly they hold, and what they cost writers. 16 writers work on mounts of 4 containers of one owner.

  bench/quotas.py limit    what is stored at the first refusal, and in the end, as parts of the quota
  bench/quotas.py speed    writes of 1 MiB and new small files under a quota, beside the same without one

Three engines keep one copy. It needs root.
"""

import argparse
import errno
import os
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from against import spread
from builds import PACKAGES, REPOSITORY, of_checkout

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Cluster, Engine, System

MIB = 1 << 20
CONTAINERS, WRITERS = 4, 16
BLOCK = os.urandom(MIB)
SMALL = BLOCK[:3901]
# A small file counts for less, with its records and those of its folder.
SMALL_FILE_BYTES = 8192


@contextmanager
def folders(options: argparse.Namespace, quota: int | None) -> Iterator[list[Path]]:
    """A new system, and a folder for each writer."""
    with tempfile.TemporaryDirectory(dir=options.scratch) as scratch, ExitStack() as stack:
        size_gib = 2 + 4 * options.mebibytes // 1024
        system: System
        if options.engines == 1:
            system = Engine(
                Path(scratch) / "engine", "--targets", "2", "--size", f"{size_gib}GiB", programs_folder=options.programs
            )
            stack.callback(system.stop)
            system.start()
        else:
            system = Cluster(Path(scratch) / "engines", options.programs)
            stack.callback(system.stop)
            system.start(options.engines, copies=1, size_gib=size_gib)
        system.run("dmg", "pool", "create", "--size", "90%", "tank")
        if isinstance(system, Cluster):
            system.wait_for_copies("tank")
        if quota is not None:
            system.run("dmg", "pool", "set-quota", "tank", "--user", os.getuid(), quota)
        roots = []
        for number in range(CONTAINERS):
            system.run("daos", "container", "create", "tank", f"home{number}", "--type", "POSIX")
            roots.append(stack.enter_context(system.mounted(f"tank/home{number}")))
        own = [roots[writer % CONTAINERS] / str(writer) for writer in range(WRITERS)]
        for folder in own:
            folder.mkdir()
        os.sync()
        yield own


def seconds_of(work: Callable[[Path], None], own: list[Path]) -> float:
    begun = time.perf_counter()
    with ThreadPoolExecutor(WRITERS) as threads:
        list(threads.map(work, own))
    return time.perf_counter() - begun


def limit(options: argparse.Namespace, _turn: int) -> dict[str, float]:
    quota = options.mebibytes * MIB
    written: list[int] = []
    at_refusals: list[int] = []

    def fill(folder: Path) -> None:
        try:
            with open(folder / "file", "wb", buffering=0) as file:
                while True:
                    written.append(file.write(BLOCK))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            at_refusals.append(sum(written))

    with folders(options, quota) as own:
        seconds_of(fill, own)
        stored = sum(file.stat().st_size for folder in own for file in folder.iterdir())
    return {
        "at the first refusal, % of the quota": 100 * min(at_refusals) / quota,
        "in the end, % of the quota": 100 * stored / quota,
    }


def speed(options: argparse.Namespace, turn: int) -> dict[str, float]:
    blocks, files = options.mebibytes // WRITERS, options.files // WRITERS

    def write(folder: Path) -> None:
        with open(folder / "file", "wb", buffering=0) as file:
            file.writelines(BLOCK for _ in range(blocks))
            os.fsync(file.fileno())

    def create(folder: Path) -> None:
        for number in range(files):
            (folder / str(number)).write_bytes(SMALL)

    # The writers end at about four fifths of the quota.
    quota = WRITERS * (blocks * MIB + files * SMALL_FILE_BYTES) * 5 // 4
    rates = {}
    for chosen in (None, quota)[:: -1 if turn % 2 else 1]:
        with folders(options, chosen) as own:
            rates[chosen] = (WRITERS * blocks / seconds_of(write, own), WRITERS * files / seconds_of(create, own))
    figures: dict[str, float] = {}
    for unit, without, under in zip(("MiB/s", "files/s"), rates[None], rates[quota], strict=True):
        figures |= {f"{unit} without a quota": without, f"{unit} under a quota, × without": under / without}
    return figures


CASES = {"limit": limit, "speed": speed}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--mebibytes", type=int, default=1024, help="the quota of limit, and what speed writes; default: 1024")
    parser.add_argument("--files", type=int, default=16000, help="small files of speed; default: 16000")
    parser.add_argument("--engines", type=int, choices=(1, 3), default=1, help="default: 1")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured; default: /var/tmp")
    options = parser.parse_args()
    if options.rounds < 1 or min(options.mebibytes, options.files) < WRITERS:
        parser.error(f"--rounds must be more than 0, and --mebibytes and --files at least {WRITERS}")
    options.programs = Path(of_checkout(*PACKAGES))
    for case in options.cases:
        seen: dict[str, list[float]] = defaultdict(list)
        for turn in range(options.rounds):
            for name, value in CASES[case](options, turn).items():
                seen[name].append(value)
        for name, values in seen.items():
            print(f"{case}, {name}: {spread(values)}", flush=True)


if __name__ == "__main__":
    main()
