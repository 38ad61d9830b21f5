#!/usr/bin/env python3
"""Many processes on one file, and the memory of idle targets.

  bench/shared_files.py appends    four processes append lines to one log through two mounts: the last tenth beside the first
  bench/shared_files.py readers    how long a writer waits beside 100 readers who open its file in a loop, and beside none
  bench/shared_files.py idle       resident memory that each further target adds to an idle engine with a pool

DAOS_PROGRAMS selects another build. Nothing else should run meanwhile.
"""

import argparse
import json
import multiprocessing
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from builds import REPOSITORY, of_checkout

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine

APPENDERS, READERS, READING_SECONDS = 4, 100, 20
Figures = dict[str, float]


@contextmanager
def started(options: argparse.Namespace, targets: int) -> Iterator[Engine]:
    with tempfile.TemporaryDirectory(dir=options.scratch) as folder:
        engine = Engine(Path(folder) / "engine", "--targets", str(targets), "--size", "8GiB", programs_folder=options.programs)
        try:
            engine.start()
            engine.run("dmg", "pool", "create", "--size", "90%", "tank")
            engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
            yield engine
        finally:
            engine.stop()


def append_lines(log: Path, who: int, count: int) -> list[float]:
    """Returns when each line was written."""
    moments = []
    for number in range(count):
        with log.open("a") as file:
            file.write(f"{who} {number} {'x' * (number % 90)}\n")
        moments.append(time.monotonic())
    return moments


def appends(options: argparse.Namespace) -> Figures:
    count = options.lines // APPENDERS
    with started(options, 2) as engine, engine.mounted("tank/home") as one, engine.mounted("tank/home") as other:
        with multiprocessing.Pool(APPENDERS) as pool:
            work = [((one, other)[who % 2] / "log", who, count) for who in range(APPENDERS)]
            moments = sorted(moment for own in pool.starmap(append_lines, work, chunksize=1) for moment in own)
        assert len(set((one / "log").read_text().splitlines())) == len(moments), "lines were lost"
    tenth = len(moments) // 10
    first, last = ((tenth - 1) / (part[-1] - part[0]) for part in (moments[:tenth], moments[-tenth:]))
    return {"lines a second, first tenth": first, "lines a second, last tenth": last, "last over first": last / first}


def readers(options: argparse.Namespace) -> Figures:
    with started(options, 2) as engine:
        sdk = engine.folder.parent
        engine.run(REPOSITORY / "scripts/install-sdk.sh", sdk)
        link = [f"-L{sdk}/lib64", f"-Wl,-rpath,{sdk}/lib64", "-ldaos"]
        engine.run("cc", "-O2", "-I", sdk / "include", REPOSITORY / "bench/opens.c", "-o", sdk / "opens", *link)
        opens = [str(sdk / "opens"), "tank", "home"]

        def waits_ms(seconds: int) -> list[float]:
            return [float(line) / 1000 for line in engine.run(*opens, "write", seconds).stdout.split()[1:]]

        alone = waits_ms(4)
        command = [*opens, "read", str(READING_SECONDS + 5)]
        others = [subprocess.Popen(command, env=engine.environment, stdout=subprocess.PIPE) for _ in range(READERS)]
        assert all(other.stdout and other.stdout.readline() == b"ready\n" for other in others)
        beside = waits_ms(READING_SECONDS)
        assert [other.wait() for other in others] == [0] * READERS, "a reader has failed"
    return {"ms alone": statistics.median(alone), "ms beside readers": statistics.median(beside), "longest, ms": max(beside)}


def idle(options: argparse.Namespace) -> Figures:
    def resident_mb(targets: int) -> float:
        with started(options, targets) as engine:
            time.sleep(5)
            assert engine.process
            found = re.search(r"VmRSS:\s+(\d+)", Path(f"/proc/{engine.process.pid}/status").read_text())
            assert found
            return int(found[1]) * 1024 / 1e6

    few, many = resident_mb(2), resident_mb(16)
    return {"MB with 2 targets": few, "MB with 16 targets": many, "MB for each further target": (many - few) / 14}


CASES: dict[str, Callable[[argparse.Namespace], Figures]] = {case.__name__: case for case in (appends, readers, idle)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--lines", type=int, default=60_000, help="of the log; default: 60000")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true")
    options = parser.parse_args()
    if options.rounds < 1 or options.lines < 100:
        parser.error("--rounds must be at least 1, and --lines at least 100")
    options.programs = Path(of_checkout("daos-engine", "daos-cli", "daos-bench", "dfuse", "daos-capi"))
    for case in options.cases:
        rounds = [CASES[case](options) for _ in range(options.rounds)]
        for name in rounds[0]:
            values = [figures[name] for figures in rounds]
            row = {"case": case, "figure": name, "median": statistics.median(values), "range": [min(values), max(values)]}
            text = f"{case}: {name:32}{row['median']:9.2f} ({min(values):.2f}-{max(values):.2f})"
            print(json.dumps(row) if options.json else text, flush=True)


if __name__ == "__main__":
    main()
