#!/usr/bin/env python3
"""How users share one target: the latency of a light user beside a flood, and the shares of two users who flood.

  bench/fair_shares.py                       this checkout
  bench/fair_shares.py --against b1f01b69    beside the engine of another commit or folder

It needs root, to act as two users. Their clients share the cores that the engine leaves. To keep the kernel's scheduler out of the
figures, the light user has real-time priority and pauses between calls, and eight processes together weigh as much as one.
With few cores the clients cannot saturate the engine with fetches. Against a slower engine, such as that of target/debug, they can.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from against import spread
from builds import PACKAGES, REPOSITORY, fail, of_checkout, programs_of

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine

ALICE, BOB = 61001, 61002
WARM_UP_SECONDS = 0.7
# Clients first touch up to 256 MiB of buffers, and send nothing meanwhile.
LARGE_WARM_UP_SECONDS = 3.0
# Shorter than an idle engine polls, so that no wake-up inflates the idle figure.
PAUSE_US = 100
# The kernel gives this level an eighth of the usual weight.
NICE_OF_EIGHT = 9


class Load(NamedTuple):
    """Processes of one user, each with `depth` calls under way."""

    uid: int
    work: str
    processes: int
    depth: int
    pause_us: int = 0
    nice: int = 0


class Result(NamedTuple):
    """The calls of a user in one second, and the worst p99 of the user's processes."""

    rate: float
    p99_us: float


@contextmanager
def shared_target(folder: Path, programs: Path, loader: Path) -> Iterator[Engine]:
    """An engine with one target, and a container for each user. Users can run the copy of `loader` beside it."""
    folder.chmod(0o755)
    shutil.copy(loader, folder)
    engine = Engine(folder / "engine", "--targets", "1", "--size", "4GiB", programs_folder=programs)
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "90%", "tank")
        for uid in (ALICE, BOB):
            engine.run("dmg", "pool", "update-acl", "--entry", f"A::{uid}@:r", "tank")
            engine.run("daos", "container", "create", "tank", f"of{uid}", "--properties", "history:none")
            engine.run("daos", "container", "update-acl", "--entry", f"A::{uid}@:rw", "tank", f"of{uid}")
        yield engine
    finally:
        engine.stop()


def spare_cores(engine: Engine) -> set[int]:
    """The cores without an xstream. A client on the core of one would stop it for milliseconds."""
    assert engine.process is not None
    threads = (os.sched_getaffinity(int(task.name)) for task in Path(f"/proc/{engine.process.pid}/task").iterdir())
    return os.sched_getaffinity(0).difference(*(cores for cores in threads if len(cores) == 1)) or fail("it needs two cores")


def run_together(engine: Engine, seconds: float, *loads: Load) -> list[Result]:
    """Runs the loads at the same time."""
    warm_up = LARGE_WARM_UP_SECONDS if any(load.work in ("read", "write") for load in loads) else WARM_UP_SECONDS

    def start(load: Load) -> subprocess.Popen[str]:
        times = (load.depth, warm_up, warm_up + seconds, "--pause", load.pause_us)
        command = [str(engine.folder.parent / "tenant_load"), "tank", f"of{load.uid}", load.work, *map(str, times)]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, env=engine.environment, user=load.uid, group=load.uid, stdin=pipe, stdout=pipe, text=True
        )

    def result_of(processes: list[subprocess.Popen[str]]) -> Result:
        rows = [json.loads(process.communicate()[0] or fail("a client has failed")) for process in processes]
        if not any(row["rate"] for row in rows):
            fail("a user has completed no call; raise --seconds")
        return Result(sum(row["rate"] for row in rows), max(row["p99_us"] for row in rows))

    groups = [[start(load) for _ in range(load.processes)] for load in loads]
    for load, group in zip(loads, groups, strict=True):
        for process in group:
            os.sched_setaffinity(process.pid, spare_cores(engine))
            os.setpriority(os.PRIO_PROCESS, process.pid, load.nice)
            if load.pause_us:
                os.sched_setscheduler(process.pid, os.SCHED_FIFO, os.sched_param(1))
    pipes = [(process.stdin, process.stdout) for group in groups for process in group]
    if not all(output and output.readline() == "ready\n" for _, output in pipes):
        fail("a client has failed")
    for input_pipe, _ in pipes:
        print(file=input_pipe, flush=True)
    return [result_of(group) for group in groups]


def measure(engine: Engine, seconds: float) -> dict[str, float]:
    """One round of all figures."""
    figures = {}
    for small, floods in (("fetch", ("fetch", "update")), ("update", ("fetch", "update", "write"))):
        light = Load(BOB, small, 1, 1, pause_us=PAUSE_US)
        (idle,) = run_together(engine, seconds, light)
        figures[f"p99 of {small}, idle, µs"] = idle.p99_us
        for flood in floods:
            # A client has at most 128 calls under way to one target.
            heavy = Load(ALICE, flood, 2, 128)
            (alone,) = run_together(engine, seconds, heavy)
            busy, flooding = run_together(engine, seconds, light, heavy)
            figures[f"p99 of {small} beside 256 × {flood}, × idle"] = busy.p99_us / idle.p99_us
            figures[f"rate of 256 × {flood} beside {small}, × alone"] = flooding.rate / alone.rate
    for work, depth in (("update", 128), ("write", 8), ("fetch", 128), ("read", 8)):
        eight, one = run_together(engine, seconds, Load(ALICE, work, 8, depth, nice=NICE_OF_EIGHT), Load(BOB, work, 1, depth))
        figures[f"share of 1 process beside 8, {depth} × {work} each, %"] = 100 * one.rate / (one.rate + eight.rate)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", metavar="BUILD", help="a commit, or a folder with daos_engine, daos and dmg")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each build (3)")
    parser.add_argument("--seconds", type=float, default=2, help="length of each measurement (2)")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk to measure (/var/tmp)")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be above 0")
    own = Path(of_checkout(*PACKAGES))
    builds = {"this build": own}
    if options.against:
        builds[options.against] = programs_of(options.against, ("daos_engine", "daos", "dmg"))
    figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(options.rounds):
        for name, programs in builds.items():
            print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
            with (
                tempfile.TemporaryDirectory(prefix="fair-", dir=options.scratch) as folder,
                shared_target(Path(folder), programs, own / "tenant_load") as engine,
            ):
                for figure, value in measure(engine, options.seconds).items():
                    figures[figure][name].append(value)
    print("| Median (least–most) |", " | ".join(builds), "|\n|---|" + "---|" * len(builds))
    for figure, values in figures.items():
        print(f"| {figure} |", " | ".join(spread(values[name]) for name in builds), "|")


if __name__ == "__main__":
    main()
