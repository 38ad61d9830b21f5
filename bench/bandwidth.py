#!/usr/bin/env python3
"""Processor seconds for each GiB that a client moves, its engines included, beside another build.

  bench/bandwidth.py --against 4ba62c9a                     all rows: about 40 minutes, once both are built
  bench/bandwidth.py --against 4ba62c9a --only "C, write"   the rows whose names contain that

Run it as root with the Python of scripts/venv.sh. Drives lie in a tmpfs, and take up to 7 GiB. All processes share one core, because
polling would otherwise count as work. With --all-cores only the rates mean something. A figure is the median of the pairs, with its range.
"""

import argparse
import importlib
import json
import mmap
import os
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeVar

import rigs
from builds import of_checkout
from rigs import MIB, Cost, Rig, metered

FILE_BYTES = 256 * MIB
THREADS = 4
# The pages that a system happens to get change its speed by a tenth. So new ones start after so many pairs.
PAIRS_OF_A_SYSTEM = 2
ALL_CORES = os.sched_getaffinity(0)
# A name, and the figure of one pair.
Figures = dict[str, float]
T = TypeVar("T")


@dataclass(frozen=True)
class Case:
    interface: str
    kind: str
    length: int
    way: str = "local"
    depth: int = 1

    @property
    def targets(self) -> int:
        """A file on one target is not cut into cells."""
        return 2 if self.length > MIB else 1

    def __str__(self) -> str:
        size = f"{self.length // MIB} MiB" if self.length >= MIB else f"{self.length >> 10} KiB"
        return f"{self.interface}, {self.kind} {size}{f' by {self.depth}' * (self.depth > 1)}, {self.way}"


PASSES = [
    *(Case("C", kind, MIB, way) for way in ("local", "encrypted", "tcp") for kind in ("write", "read")),
    *(Case(interface, "write", 16 * MIB, way) for way in ("local", "encrypted", "tcp") for interface in ("C", "Python")),
    *(Case(interface, "read", 64 * MIB) for interface in ("Rust", "Python")),
    *(Case("mount", kind, MIB) for kind in ("write", "read")),
    Case("C", "read", MIB, "encoded"),
    *(Case("S3", kind, 16 * MIB) for kind in ("write", "read")),
    *(Case(interface, kind, 4096) for interface in ("C", "Python", "mount") for kind in ("write", "read")),
]
WITH_THREADS = [
    Case(interface, kind, MIB, way, 16)
    for way in ("encrypted", "tcp")
    for interface in ("C", "mount")
    for kind in ("write", "read")
]


@contextmanager
def filled(rig: Rig) -> Iterator[str]:
    """A container whose file has `FILE_BYTES`."""
    with rig.container() as container:
        with rig.worker("Rust", container) as worker:
            worker.run("write", MIB, FILE_BYTES // MIB, 4, FILE_BYTES)
        yield container


def through_s3(rig: Rig, case: Case) -> Cost:
    gateways = importlib.import_module("gateways")
    with gateways.Gateway(rig.system) as gateway:
        bucket, body, calls = gateways.Bucket(gateway.s3), bytes(case.length), FILE_BYTES // 2 // case.length
        bucket.put("0", body)
        bucket.get("0")
        with metered(gateway.process.pid, rig.engines, calls * case.length) as cost:
            for number in range(calls):
                bucket.put(str(number), body) if case.kind == "write" else bucket.get("0")
    rig.system.run("daos", "container", "destroy", "--force", "tank", bucket.name)
    return cost[0]


def cost_of(rig: Rig, source: str, case: Case, threads: int = 0) -> Cost:
    """Reads are of the container `source`. Each sample has a new client, so a mount's cache is cold."""
    if case.interface == "S3":
        return through_s3(rig, case)
    with ExitStack() as stack:
        container = source if case.kind == "read" else stack.enter_context(rig.container())
        worker = stack.enter_context(rig.worker(case.interface, container, threads))
        # The largest reads all begin at 0, in the file's first block.
        calls, span = min(FILE_BYTES // case.length, 8192), case.length if case.length >= 64 * MIB else FILE_BYTES
        # A virtual machine may have given its free pages to its host, and pays much for getting them back.
        mmap.mmap(-1, 4 * FILE_BYTES, mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()
        # It connects, and takes its buffers.
        for warm_up in [(2, 1, case.length)] if case.depth == 1 else [(calls, case.depth, span)] * 3:
            worker.run(case.kind, case.length, *warm_up)
            if case.interface == "mount" and case.kind == "read":
                with (rig.folder / "mount/file").open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        others = [*rig.engines, *{worker.process.pid} - {worker.client}]
        with metered(worker.client, others, calls * case.length) as cost:
            worker.run(case.kind, case.length, calls, case.depth, span)
    return cost[0]


class Pair:
    """Both builds, each with a filled container."""

    def __init__(self, stack: ExitStack, programs: list[Path], way: str, targets: int, step: int) -> None:
        """With a `step` of -1, their system starts first."""
        self.rigs = [Rig(stack, folder, way, targets) for folder in programs[::step]][::step]
        self.sources = [stack.enter_context(filled(rig)) for rig in self.rigs]
        self.turn = 0

    def both(self, measure: Callable[[Rig, str], T]) -> list[T]:
        """Our result and theirs. They take turns to begin."""
        self.turn += 1
        step = 1 if self.turn % 2 else -1
        return [measure(rig, source) for rig, source in list(zip(self.rigs, self.sources, strict=True))[::step]][::step]


def passes(case: Case, pair: Pair) -> Figures:
    ours, theirs = pair.both(partial(cost_of, case=case))
    return {"s/GiB": ours.whole, "theirs": theirs.whole, "×": ours.whole / theirs.whole, "rate ×": theirs.elapsed / ours.elapsed}


def with_threads(case: Case, pair: Pair) -> Figures:
    without, theirs = pair.both(partial(cost_of, case=case))
    ours = cost_of(pair.rigs[0], pair.sources[0], case, THREADS)
    assert len(ours.data_threads) == THREADS
    return {
        "main thread, s/GiB": ours.main_thread,
        "× their client": ours.main_thread / theirs.client,
        "all × without threads": ours.whole / without.whole,
        "busiest × mean": max(ours.data_threads) / statistics.mean(ours.data_threads),
        "page faults/GiB": ours.page_faults,
        "without threads": without.page_faults,
    }


def random_faults(pair: Pair) -> Figures:
    def seconds(rig: Rig, source: str) -> float:
        with rig.worker("mount", source) as worker:
            begun = time.monotonic()
            worker.run("touch", 1, 10_000, 1, 1)
            return time.monotonic() - begun

    ours, theirs = pair.both(seconds)
    return {"s": ours, "×": ours / theirs}


def beside_encoded_reads(pair: Pair) -> Figures:
    def p99_seconds(rig: Rig, source: str) -> float:
        with rig.container() as container, rig.worker("C", source) as large, rig.worker("C", container) as small:
            small.run("write", 64, 1, 1, 64)
            large.begin("read", MIB, 4 * FILE_BYTES // MIB, 2, FILE_BYTES)
            times = []
            for _ in range(300):
                begun = time.monotonic()
                small.run("read", 64, 1, 1, 64)
                times.append(time.monotonic() - begun)
            large.process.kill()
        return statistics.quantiles(times, n=100)[-1]

    ours, theirs = pair.both(p99_seconds)
    return {"p99, ms": ours * 1e3, "×": ours / theirs}


def killed_engine(pair: Pair) -> Figures:
    """Each run is one write of each caller. The engine that dies does not lead."""

    def longest_seconds(rig: Rig, _: str) -> float:
        cluster = rig.cluster()
        rank, times = (cluster.json("dmg", "system", "leader-query")["leader"] + 1) % 3, []
        with rig.container() as container, rig.worker("C", container, THREADS) as worker:
            for number in range(20):
                begun = time.monotonic()
                worker.begin("write", MIB, 16, 16, 16 * MIB)
                if number == 10:
                    cluster.control("kill", rank)
                worker.finish()
                times.append(time.monotonic() - begun)
            cluster.control("start", rank)
            cluster.wait_for_copies("tank")
        return max(times)

    ours, theirs = pair.both(longest_seconds)
    return {"longest wait, s": ours, "theirs": theirs}


def null_targets(pair: Pair) -> Figures:
    rig = pair.rigs[0]
    pair.turn += 1
    command = ["taskset", "--cpu-list", ",".join(map(str, ALL_CORES)), "null_writes", "tank", pair.sources[0], str(rig.secret)]
    order = (1, 2) if pair.turn % 2 else (2, 1)
    rates = {threads: float(rig.system.run(*command, threads, 4096, env=rig.environment).stdout) for threads in order}
    return {"MiB/s of one": rates[1], "of two": rates[2], "×": rates[2] / rates[1]}


# The name of each row, with the way and the targets of its systems.
ROWS: dict[str, tuple[tuple[str, int], Callable[[Pair], Figures]]] = {
    **{str(case): ((case.way, case.targets), partial(passes, case)) for case in PASSES},
    "10,000 random faults of a mapping": (("local", 1), random_faults),
    "a small read beside encoded ones": (("encoded", 1), beside_encoded_reads),
    **{f"threads: {case}": ((case.way, THREADS), partial(with_threads, case)) for case in WITH_THREADS},
    "threads: an engine is killed": (("replicated", 1), killed_engine),
    # In a system of its own, because it needs both cores quiet.
    "threads: targets that take no data": (("null", THREADS), null_targets),
}


def report(name: str, samples: list[Figures], as_json: bool) -> None:
    columns = {label: sorted(sample[label] for sample in samples) for label in samples[0]}
    figures = {label: {"median": statistics.median(each), "range": [each[0], each[-1]]} for label, each in columns.items()}
    shown = [
        f"{label} {statistics.median(each):.4g}" + f" ({each[0]:.2f}-{each[-1]:.2f})" * ("×" in label)
        for label, each in columns.items()
    ]
    print(json.dumps({"row": name, **figures}) if as_json else f"{name:44} {'; '.join(shown)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", required=True, metavar="BUILD", help="a commit, or a folder with its programs")
    parser.add_argument("--only", action="append", metavar="TEXT", help="rows whose names contain it; may be repeated")
    parser.add_argument("--pairs", type=int, default=15, help="default: 15")
    parser.add_argument("--all-cores", action="store_true", help="do not pin the processes")
    parser.add_argument("-j", "--json", action="store_true")
    options = parser.parse_args()
    rows = {name: row for name, row in ROWS.items() if any(text in name for text in options.only or [""])}
    if not rows or options.pairs < 1:
        parser.error("nothing to measure; the rows are:\n  " + "\n  ".join(ROWS))
    programs = [rigs.programs_of(of_checkout(*rigs.PACKAGES)), rigs.programs_of(options.against)]
    if not options.all_cores:
        os.sched_setaffinity(0, {max(ALL_CORES)})
    for system in dict.fromkeys(system for system, _ in rows.values()):
        samples: dict[str, list[Figures]] = {name: [] for name, (own, _) in rows.items() if own == system}
        for done in range(0, options.pairs, PAIRS_OF_A_SYSTEM):
            with ExitStack() as stack:
                pair = Pair(stack, programs, *system, (-1) ** (done // PAIRS_OF_A_SYSTEM))
                for name, figures in samples.items():
                    figures += [rows[name][1](pair) for _ in range(min(PAIRS_OF_A_SYSTEM, options.pairs - done))]
        for name, figures in samples.items():
            report(name, figures, options.json)


if __name__ == "__main__":
    main()
