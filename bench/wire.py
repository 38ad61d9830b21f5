#!/usr/bin/env python3
"""The time of single calls through the C interface: one target in memory on core 0, and one client on core 1. Run it as root.

  bench/wire.py 426637dc                            this checkout beside a commit, or a folder with its programs
  bench/wire.py 426637dc --way local                the same over shared memory
  bench/wire.py --way encrypted --other-way tcp     this checkout with encryption, beside itself without

The two take turns in each phase. Times are means of a round in microseconds, as medians of all rounds. Nothing else should run meanwhile.
"""

import argparse
import json
import statistics
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import builds
from against import spread
from builds import LIBRARY, REPOSITORY
from rigs import MIB, Rig

PACKAGES = (*builds.PACKAGES, "daos-capi")
PROGRAMS = ("daos_engine", "daos", "dmg", LIBRARY)
WAYS = ("tcp", "encrypted", "local", "replicated")


class Phase(NamedTuple):
    kind: str
    length: int
    calls: int

    def __str__(self) -> str:
        return f"{self.kind} {self.length}"


PHASES = (
    *(Phase(kind, 64, 4000) for kind in ("put", "get")),
    *(Phase(kind, 64, 20_000) for kind in ("put-32", "get-32")),
    *(Phase(kind, 4096, 4000) for kind in ("random-write", "random-read")),
    *(Phase(kind, 47_008, 1000) for kind in ("write", "read")),
    *(Phase(kind, MIB, 128) for kind in ("write", "read")),
    *(Phase(kind, 0, 1500) for kind in ("create", "stat", "remove")),
    *(Phase(kind, length, 1500) for length in (3901, 20_000) for kind in ("create", "open-read", "remove")),
)


class Client:
    """The program `phases`, on a container of its own."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def time(self, phase: Phase) -> tuple[float, float]:
        """The median and the mean of its calls."""
        assert self.process.stdout
        print(*phase, file=self.process.stdin, flush=True)
        median, mean = map(float, self.process.stdout.readline().split())
        return median, mean


def rig_of(stack: ExitStack, programs: Path, way: str, has_fresh_pages: bool = False) -> Rig:
    rig = Rig(stack, programs, way, targets=1, has_fresh_pages=has_fresh_pages)
    source, headers = REPOSITORY / "bench/phases.c", REPOSITORY / "client/capi/include"
    rig.system.run("cc", "-O2", "-I", headers, source, "-o", rig.folder / "phases", programs / LIBRARY)
    return rig


@contextmanager
def client_of(rig: Rig) -> Iterator[Client]:
    with rig.container() as container:
        command = ["taskset", "-c", "1", str(rig.folder / "phases"), "tank", container]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, env=rig.environment, stdin=pipe, stdout=pipe, text=True) as process:
            yield Client(process)


def programs_of(build: str | None) -> Path:
    return builds.programs_of(build or builds.of_checkout(*PACKAGES), PROGRAMS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", nargs="?", help="a commit, or a folder with its programs; default: the same as --this")
    parser.add_argument("--this", help="the same for the measured build; default: this checkout")
    parser.add_argument("--way", choices=WAYS, default="tcp", help="default: tcp, which is not encrypted")
    parser.add_argument("--other-way", choices=WAYS, help="default: the same as --way")
    parser.add_argument("--fresh-pages", action="store_true", help="the pool's memory is not allocated in advance")
    parser.add_argument("-r", "--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("-j", "--json", action="store_true", help="print median and mean of each round as JSON")
    options = parser.parse_args()
    this = programs_of(options.this)
    sides = ((this, options.way), (programs_of(options.other) if options.other else this, options.other_way or options.way))
    times: dict[str, list[list[tuple[float, float]]]] = defaultdict(list)
    with ExitStack() as stack:
        rigs = [rig_of(stack, programs, way, options.fresh_pages) for programs, way in sides]
        for _ in range(options.rounds):
            with client_of(rigs[0]) as one, client_of(rigs[1]) as other:
                for phase in PHASES:
                    times[str(phase)].append([one.time(phase), other.time(phase)])
    if options.json:
        print(json.dumps(times))
        return
    print(f"{'phase':20}{'this':>8}{'other':>8}  speed-up; of the median call")
    for name, rounds in times.items():
        ours, theirs = (statistics.median(pair[side][1] for pair in rounds) for side in (0, 1))
        of_medians, of_means = ([other[which] / one[which] for one, other in rounds] for which in (0, 1))
        print(f"{name:20}{ours:8.1f}{theirs:8.1f}  {spread(of_means)}; {statistics.median(of_medians):.2f}")


if __name__ == "__main__":
    main()
