#!/usr/bin/env python3
"""Sizes and quotas within a container, on one engine. Each figure stands beside its goal, or its peer in the same round.

  bench/accounting.py sizes      the time to get the size of a folder with --files below it, and the age of that size
  bench/accounting.py writers    a writer on a mount beside the job and a limit, and without both

It needs root. Nothing else should run meanwhile.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from backup import FILES, FOLDERS, MIB, REPOSITORY, Figures, make_container, make_tree, milliseconds

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine, wait_until

HOME = "daos://tank/home"
SIZE_GOAL_MS, AGE_GOAL_SECONDS = 50, 60


@contextmanager
def job(engine: Engine, every: int, *wrapper: str) -> Iterator[None]:
    command = [*wrapper, "daos", "filesystem", "account", HOME, "--every", f"{every}s", "--quiet"]
    with subprocess.Popen(command, env=engine.environment) as process:
        try:
            yield
            assert process.poll() is None, "the job has ended"
        finally:
            process.terminate()


def number_of(folder: Path, name: str) -> int:
    return int(os.getxattr(folder, f"user.daos.{name}"))


def sizes(engine: Engine, arguments: argparse.Namespace) -> Figures:
    folders = max(1, min(FOLDERS, arguments.files // FILES))
    tree, trees = make_tree(engine.folder.parent / "tree", folders, b""), max(1, arguments.files // (folders * FILES))
    files = trees * folders * FILES
    make_container(engine, "tank", "90%")
    engine.run("daos", "filesystem", "mkdir", f"{HOME}/all")
    for number in range(trees):
        engine.run("daos", "filesystem", "copy", tree, f"{HOME}/all/{number}")
    first = milliseconds(engine, "daos", "filesystem", "account", HOME)
    yield f"first round of {files} files, beside the goal of the age", first / 1000, AGE_GOAL_SECONDS, "s"
    with engine.mounted("tank/home") as root:
        top = root / "all"
        for _ in range(arguments.rounds):
            for way, path in (("the container", f"{HOME}/all"), ("a mount", str(top))):
                taken = milliseconds(engine, "daos", "filesystem", "size", path)
                yield f"daos filesystem size through {way}, beside the goal", taken, SIZE_GOAL_MS, "ms"
            begun = time.perf_counter()
            assert number_of(top, "rfiles") == files
            yield "user.daos.rfiles, beside the goal", 1000 * (time.perf_counter() - begun), SIZE_GOAL_MS, "ms"
        with job(engine, arguments.every):
            # Each change but the first comes just after a round, and so waits longest.
            for number in range(arguments.rounds + 1):
                begun = time.perf_counter()
                for file in range(FILES):
                    (top / "0" / "0" / str(file)).write_bytes(bytes(number + 1))
                wait_until("the changes are counted", lambda wanted=FILES * (number + 1): number_of(top, "rbytes") == wanted)  # type: ignore[misc]
                if number > 0:
                    yield f"greatest age of {FILES} changes, beside the goal", time.perf_counter() - begun, AGE_GOAL_SECONDS, "s"


def small_files(folder: Path, seconds: float) -> float:
    begun, count = time.perf_counter(), 0
    while time.perf_counter() < begun + seconds:
        (folder / str(count)).write_bytes(bytes(4096))
        count += 1
    return count / (time.perf_counter() - begun)


def stream(folder: Path, seconds: float) -> float:
    begun, count, data = time.perf_counter(), 0, os.urandom(MIB)
    with (folder / "stream").open("wb", buffering=0) as file:
        while time.perf_counter() < begun + seconds:
            os.pwrite(file.fileno(), data, count % 256 * MIB)
            count += 1
        os.fsync(file.fileno())
    return count / (time.perf_counter() - begun)


def rate(engine: Engine, arguments: argparse.Namespace, work: Callable[[Path, float], float], is_counted: bool) -> float:
    """Of one writer in a new pool, for two periods of the job. That gets only processor time that is left."""
    make_container(engine, "tank", "90%")
    engine.run("daos", "container", "set-prop", "tank", "home", "--properties", "history:none")
    with ExitStack() as stack:
        root = stack.enter_context(engine.mounted("tank/home", *["--write-back"] * arguments.write_back))
        if is_counted:
            # Another folder is at its limit, so that each write is checked against all folders above it.
            engine.run("daos", "filesystem", "mkdir", "--parents", f"{HOME}/full/folder")
            engine.run("daos", "filesystem", "set-quota", f"{HOME}/full", "--files", "1")
            engine.run("daos", "filesystem", "account", HOME)
            stack.enter_context(job(engine, arguments.every, "chrt", "--idle", "0"))
        (root / "work").mkdir()
        measured = work(root / "work", 2 * arguments.every)
        if is_counted:
            wait_until("the job has counted", lambda: number_of(root / "work", "rbytes") > 0)
    engine.run("dmg", "pool", "destroy", "--force", "tank")
    return measured


def writers(engine: Engine, arguments: argparse.Namespace) -> Figures:
    for number in range(arguments.rounds):
        for name, work, unit in (("files of 4 KiB", small_files, "/s"), ("writes of 1 MiB", stream, "MiB/s")):
            rates = {
                counted: rate(engine, arguments, work, counted) for counted in sorted((False, True), reverse=number % 2 == 0)
            }
            yield f"{name} beside accounting, and without", rates[True], rates[False], unit


CASES: dict[str, Callable[[Engine, argparse.Namespace], Figures]] = {case.__name__: case for case in (sizes, writers)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--files", type=int, default=1_000_000, help=f"below the folder; rounded down to a multiple of {FILES}")
    parser.add_argument("--every", type=int, default=30, metavar="SECONDS", help="from one round of the job to the next")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--write-back", action="store_true", help="the writer's mount gathers changes")
    parser.add_argument("--size", default="12GiB", help="of the engine")
    parser.add_argument("--programs", type=Path, help="a folder with the programs [default: a release build]")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true")
    arguments = parser.parse_args()
    build = [str(REPOSITORY / "scripts/build.sh"), "release", "daos-engine", "daos-cli", "dfuse"]
    programs = (arguments.programs or Path(subprocess.check_output(build, text=True).strip())).resolve()
    for case in arguments.cases:
        rounds = defaultdict(list)
        with tempfile.TemporaryDirectory(dir=arguments.scratch) as folder:
            engine = Engine(Path(folder) / "engine", "--targets", "1", "--size", arguments.size, programs_folder=programs)
            try:
                engine.start()
                for name, ours, peer, unit in CASES[case](engine, arguments):
                    rounds[name, unit].append((ours, peer, ours / peer))
            finally:
                engine.stop()
        for (name, unit), figures in rounds.items():
            ours, peer, ratio = (statistics.median(column) for column in zip(*figures, strict=True))
            low, high = min(each[2] for each in figures), max(each[2] for each in figures)
            row = {"case": case, "figure": name, "unit": unit, "ours": ours, "peer": peer, "ratio": ratio, "range": [low, high]}
            text = f"{name:62}{ours:9.1f} {unit:5}{peer:9.1f} {unit:5}  {ratio:.3g} × ({low:.3g}-{high:.3g})"
            print(json.dumps(row) if arguments.json else text, flush=True)


if __name__ == "__main__":
    main()
