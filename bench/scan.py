#!/usr/bin/env python3
"""`daos filesystem du` and `find` of many files, beside `du` and `find` on a mount, in turns. At the end, a purge of all of them.

  bench/scan.py                       10^6 files in folders of 1,000
  bench/scan.py --files 100000 --per-folder 20

Each cold run has a restarted engine, an empty page cache, and a new mount. It needs root.
"""

import argparse
import math
import os
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from against import spread
from builds import PACKAGES, REPOSITORY, of_checkout, programs_of

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Argument, Engine

URL = "daos://tank/scratch"
# One local tree of so many files is copied again and again.
FILES_OF_COPY = 20_000
COPIES_AT_ONCE = 2
SECONDS_MAX = 4 * 3600


def make_tree(root: Path, files: int, per_folder: int, size: int) -> Path:
    for number in range(files):
        folder = root / f"folder-{number // per_folder}"
        if number % per_folder == 0:
            folder.mkdir(parents=True)
        (folder / f"file-{number}").write_bytes(b"x" * size)
    return root


def fill(engine: Engine, files: int, per_folder: int, size: int) -> None:
    def copy(number: int, tree: Path) -> None:
        engine.run("daos", "filesystem", "copy", "--depth", 256, tree, f"{URL}/{number}", timeout=SECONDS_MAX)

    copies, rest = divmod(files, of_copy := max(FILES_OF_COPY, per_folder))
    with tempfile.TemporaryDirectory(dir="/dev/shm") as local, ThreadPoolExecutor(COPIES_AT_ONCE) as threads:
        trees = [make_tree(Path(local, "whole"), of_copy, per_folder, size)] * copies if copies else []
        trees += [make_tree(Path(local, "rest"), rest, per_folder, size)] if rest else []
        list(threads.map(copy, range(len(trees)), trees))


def cool(engine: Engine) -> None:
    """Takes the engine's files out of its memory, and out of the kernel's."""
    engine.stop()
    for file in engine.folder.rglob("*"):
        if file.is_file():
            with file.open("rb") as opened:
                os.fsync(opened.fileno())
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    engine.start()
    engine.run("daos", "filesystem", "stat", URL)


def timed(engine: Engine, *command: Argument) -> tuple[float, str]:
    begun = time.perf_counter()
    output = engine.run(*command, timeout=SECONDS_MAX).stdout
    return time.perf_counter() - begun, output


def seconds_of(engine: Engine, program: str, on_mount: bool, files: int, size: int) -> float:
    """Runs `du` or `find`, and checks its answer."""
    if on_mount:
        with engine.mounted("tank/scratch") as root:
            seconds, output = timed(engine, program, root, *(["-sB1"] if program == "du" else ["-type", "f", "-mtime", "-7"]))
    else:
        flags = ["--stored", "--bytes", "--depth", "0"] if program == "du" else ["--type", "f", "--newer-than", "7d"]
        seconds, output = timed(engine, "daos", "filesystem", program, URL, *flags)
    if program == "du":
        assert int(output.splitlines()[-1].split()[0]) == files * math.ceil(size / 4096) * 4096, output
    else:
        assert output.count("\n") == files
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=10**6, help="default: 1000000")
    parser.add_argument("--per-folder", type=int, default=1000, help="files in each folder; default: 1000")
    parser.add_argument("--size", type=int, default=100, help="bytes of each file; default: 100")
    parser.add_argument("--targets", type=int, default=1, help="default: 1, which leaves one of two cores to the client")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--find", action="store_true", help="compare find too, which doubles the time")
    parser.add_argument("--no-purge", action="store_true", help="leave the purge out")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured; default: /var/tmp")
    options = parser.parse_args()
    files, size = options.files, options.size
    if min(files, options.per_folder, options.targets, options.rounds) < 1 or size < 0:
        parser.error("counts must be more than 0, and --size must not be negative")
    programs = programs_of(of_checkout(*PACKAGES), ["daos_engine", "daos", "dmg", "dfuse"])
    gibibytes = 2 + files * (2000 + 2 * size) // 2**30
    with tempfile.TemporaryDirectory(dir=options.scratch) as folder:
        arguments = ("--targets", str(options.targets), "--size", f"{gibibytes}GiB")
        engine = Engine(Path(folder, "engine"), *arguments, programs_folder=programs)
        try:
            engine.start()
            engine.run("dmg", "pool", "create", "--size", "90%", "tank")
            engine.run("daos", "container", "create", "tank", "scratch", "--type", "POSIX")
            begun = time.perf_counter()
            fill(engine, files, options.per_folder, size)
            print(f"{files:,} files made in {time.perf_counter() - begun:.1f} s", flush=True)
            for program in ["du", "find"] if options.find else ["du"]:
                seen: dict[str, list[float]] = defaultdict(list)
                for turn in range(options.rounds):
                    for on_mount in (False, True)[:: -1 if turn % 2 else 1]:
                        cool(engine)
                        seen["mount, cold" if on_mount else "scan, cold"].append(
                            seconds_of(engine, program, on_mount, files, size)
                        )
                        if not on_mount:
                            seen["scan, warm"].append(seconds_of(engine, program, on_mount, files, size))
                for name, seconds in seen.items():
                    print(f"{program}, {name}: {spread(seconds)} s, {spread([files / one for one in seconds])} files/s")
                ratios = [slow / fast for slow, fast in zip(seen["mount, cold"], seen["scan, cold"], strict=True)]
                print(f"{program}, cold: the scan is {spread(ratios)} × as fast as the mount", flush=True)
            if not options.no_purge:
                purged, output = timed(engine, "daos", "filesystem", "find", URL, "--type", "f", "--delete")
                assert output.count("\n") == files
                print(f"purge: {purged:.1f} s, {files / purged:,.0f} files/s")
        finally:
            engine.stop()


if __name__ == "__main__":
    main()
