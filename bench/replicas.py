#!/usr/bin/env python3
"""Measures pools with replicas, with engines as processes of this machine.

  bench/replicas.py                                all cases, three times each
  bench/replicas.py --only failure --rounds 5      some of them
  bench/replicas.py --only writes --against DIR    beside the programs in DIR, whose engines have `copies`

failure   six engines, one is killed: the wait of a writer, who takes over, who repairs, and p99 beside the repair
growth    four engines grow to six: balance, bytes moved, and p99 and the longest wait beside the moves
stop      the longest wait of a writer while an engine of three stops in order
capacity  the default pool with rd_fac 1 on ten engines
writes    4 KiB writes with 64 under way on three engines, with one more replica and without
names     creates, unlinks and mkdirs on one engine and on three

Each round has a new system. The table has the median, the least and the most. Nothing else should run meanwhile.
"""

import argparse
import importlib
import json
import math
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from against import PACKAGES, REPOSITORY, programs_of, run, spread

sys.path.insert(0, str(REPOSITORY / "tests"))
from cluster import Cluster, Engine, lay_out_python_package

Vpools = list[dict[str, Any]]
# Name, goal and value.
Figure = tuple[str, str, float]
# How long a writer runs alone before an event, and goes on after it.
CALM_SECONDS = 2.0
# A rebalance is over when nothing has moved for so long.
QUIET_SECONDS = 3.0
# Between two looks at work that is measured. Each look starts a process.
LOOK_SECONDS = 0.25
# Empty folders that are copied to measure mkdir.
FOLDERS = 3000
# Empty files that are removed. They lie in many folders, because the rate in one folder depends on its target.
FILES = 4096


@dataclass(frozen=True)
class Bench:
    """What all cases share."""

    programs: Path
    other: Path | None
    scratch: Path
    data_mib: int

    @contextmanager
    def system(self, engines: int, copies: int = 0, programs: Path | None = None) -> Iterator[Cluster]:
        """A new system, which is removed afterwards."""
        with tempfile.TemporaryDirectory(dir=self.scratch) as folder:
            cluster = Cluster(Path(folder) / "engines", programs or self.programs)
            try:
                cluster.start(engines, copies=copies, size_gib=4 + self.data_mib // 512)
                yield cluster
            finally:
                cluster.stop()

    def fill(self, cluster: Cluster, *options: str) -> Vpools:
        """Makes the pool `tank`, and stores `data_mib` in it."""
        cluster.run("dmg", "pool", "create", "--size", "70%", "--properties", "rd_fac:1", *options, "tank")
        cluster.run("daos", "container", "create", "tank", "values", "--properties", "history:none")
        cluster.run("daos", "container", "create", "tank", "files", "--type", "POSIX", "--file-oclass", "SX")
        tree = cluster.folder.parent / "tree"
        tree.mkdir()
        (tree / "0").write_bytes(os.urandom(16 << 20))
        for number in range(1, self.data_mib // 16):
            os.link(tree / "0", tree / str(number))
        cluster.run("daos", "filesystem", "copy", tree, "daos://tank/files/")
        return cluster.wait_for_vpools("tank", "the pool is healthy", lambda vpool: vpool["state"] == "healthy")


def write(site: Path, folder: Path, pipe: Connection) -> None:
    """Puts 4 KiB, one call at a time and on all vpools, until told to end. Sends start and duration of each call."""
    sys.path.insert(0, str(site))
    daos = importlib.import_module("daos")
    calls: list[tuple[float, float]] = []
    value = os.urandom(4096)
    with daos.connect(folder).pool("tank") as pool, pool.open("values") as container:
        kv = container.kv(1, oclass="SX")
        for key in range(256):
            kv.put(str(key), value)
        pipe.send("ready")
        while not pipe.poll():
            start = time.monotonic()
            kv.put(str(len(calls) % 1024), value)
            calls.append((start, time.monotonic() - start))
    pipe.send(calls)


class Writer:
    """The calls of a writer in a process of its own. They are known once it has ended."""

    def __init__(self) -> None:
        self.calls: list[tuple[float, float]] = []

    @contextmanager
    def running(self, cluster: Cluster) -> Iterator[None]:
        """Runs it from `CALM_SECONDS` before the block until as long after it."""
        site = cluster.folder.parent / "site"
        lay_out_python_package(site, cluster.programs)
        ours, theirs = multiprocessing.Pipe()
        process = multiprocessing.Process(target=write, args=(site, cluster.folder, theirs))
        process.start()
        theirs.close()
        try:
            ours.recv()
            # The looks at the work that follows cost the writer time, so its time alone has them too.
            for _ in range(round(CALM_SECONDS / LOOK_SECONDS)):
                time.sleep(LOOK_SECONDS)
                cluster.vpools("tank")
            yield
            time.sleep(CALM_SECONDS)
            ours.send("end")
            self.calls = ours.recv()
        except (EOFError, ConnectionError):
            sys.exit("replicas: the writer has failed")
        finally:
            process.kill()
            process.join()

    def durations(self, start: float, end: float) -> list[float]:
        """Of the calls that overlap that time, sorted."""
        return sorted(took for begun, took in self.calls if begun + took >= start and begun <= end)

    def longest(self, start: float, end: float = math.inf) -> float:
        """The longest wait in that time."""
        return self.durations(start, end)[-1]

    def p99(self, start: float, end: float) -> float:
        """The 99th percentile in that time."""
        durations = self.durations(start, end)
        return durations[len(durations) * 99 // 100]


def settle(cluster: Cluster, is_done: Callable[[Vpools], bool]) -> tuple[Vpools, float, list[tuple[int, int]]]:
    """Waits until all vpools are healthy and `is_done`, and stay as they are.

    Returns them, when they became so, and the new replicas that were seen meanwhile, as ordinal and rank.
    """
    deadline = time.monotonic() + 1800
    vpools, since, arrivals = cluster.vpools("tank"), time.monotonic(), list[tuple[int, int]]()
    while time.monotonic() - since < QUIET_SECONDS:
        if time.monotonic() > deadline:
            sys.exit("replicas: the pool has not settled after 30 minutes")
        time.sleep(LOOK_SECONDS)
        before, vpools = vpools, cluster.vpools("tank")
        new = new_replicas(before, vpools)
        arrivals += new
        if new or not is_done(vpools) or any(vpool["state"] != "healthy" for vpool in before + vpools):
            since = time.monotonic()
    return vpools, since, arrivals


def new_replicas(before: Vpools, after: Vpools) -> list[tuple[int, int]]:
    """Ordinal and rank of each replica that a vpool of `before` has got."""
    pairs = zip(before, after, strict=False)
    return [(old["ordinal"], rank) for old, new in pairs for rank in new["replicas"] if rank not in old["replicas"]]


def bytes_by_engine(vpools: Vpools) -> Counter[int]:
    """Bytes of the replicas of each engine."""
    loads: Counter[int] = Counter()
    for vpool in vpools:
        loads.update(dict.fromkeys(vpool["replicas"], vpool["bytes"] or 0))
    return loads


def failure(bench: Bench, turn: int) -> Iterator[Figure]:
    lost, writer = turn % 6, Writer()
    with bench.system(6) as cluster:
        cluster.run("dmg", "system", "set-prop", "repair_delay:1h")
        before = bench.fill(cluster)
        with writer.running(cluster):
            killed = time.monotonic()
            cluster.control("kill", lost)
            served = cluster.wait_for_vpools("tank", "the failover", lambda vpool: vpool["primary"] not in (lost, None))
            time.sleep(CALM_SECONDS)
            begun = time.monotonic()
            cluster.run("dmg", "pool", "rebuild", "start", "tank")
            after, ended, _ = settle(cluster, lambda vpools: all(lost not in vpool["replicas"] for vpool in vpools))
    heirs = Counter(new["primary"] for old, new in zip(before, served, strict=True) if old["primary"] == lost)
    yield "longest wait of a call, SIGKILL of an engine, s", "≤ 3", writer.longest(killed, begun)
    yield "most that one survivor takes of its primaries, %", "≤ 50", 100 * max(heirs.values()) / heirs.total()
    yield "engines that receive replicas", "≥ 4", len({rank for _, rank in new_replicas(before, after)})
    yield "repair, MiB/s", "", bytes_by_engine(before)[lost] / 2**20 / (ended - begun)
    yield "p99 of writes beside the repair, × before", "≤ 2", writer.p99(begun, ended) / writer.p99(0, killed)


def growth(bench: Bench, _turn: int) -> Iterator[Figure]:
    writer = Writer()
    with bench.system(6) as cluster:
        before = bench.fill(cluster, "--ranks", "0,1,2,3")
        with writer.running(cluster):
            begun = time.monotonic()
            cluster.run("dmg", "pool", "extend", "tank")
            after, ended, seen = settle(cluster, lambda vpools: len(bytes_by_engine(vpools)) == 6)
    loads = bytes_by_engine(after)
    # A replica that moved twice counts twice, if it was seen in between.
    moves = Counter(seen) | Counter(new_replicas(before, after))
    moved = sum(before[ordinal]["bytes"] for ordinal, _ in moves.elements() if ordinal < len(before))
    yield "four engines grow to six: fullest / mean", "≤ 1.2", max(loads.values()) * 6 / loads.total()
    yield "bytes moved / the mean share of the new engines", "≤ 1.2", moved / (bytes_by_engine(before).total() / 3)
    yield "longest wait of a call beside moves, s", "≤ 0.2", writer.longest(begun)
    yield "p99 of writes beside the rebalance, × before", "≤ 2", writer.p99(begun, ended) / writer.p99(0, begun)


def stop(bench: Bench, turn: int) -> Iterator[Figure]:
    writer = Writer()
    with bench.system(3) as cluster:
        bench.fill(cluster)
        leader = cluster.json("dmg", "system", "leader-query")["leader"]
        with writer.running(cluster):
            begun = time.monotonic()
            cluster.control("stop", (leader + turn) % 3)
    which = "another engine" if turn % 3 else "the leader"
    yield f"longest wait of a call, orderly stop of {which}, s", "≤ 0.2", writer.longest(begun)


def capacity(bench: Bench, _turn: int) -> Iterator[Figure]:
    with bench.system(10) as cluster:
        disks = cluster.json("dmg", "storage", "query", "usage")["bytes"]
        pool = cluster.json("dmg", "pool", "create", "--properties", "rd_fac:1", "tank")
    yield "default pool with rd_fac 1, ten engines, % of the disks", "≥ 43", 100 * pool["bytes"] / disks


def write_rate(bench: Bench, copies: int, other: Path | None) -> float:
    """Writes of 4 KiB in a second: in a pool with this `rd_fac`, or on the engines of `other` with these `copies`."""
    with bench.system(3, copies if other else 0, other) as cluster:
        cluster.run("dmg", "pool", "create", "--size", "2GiB", *([] if other else ["--properties", f"rd_fac:{copies}"]), "tank")
        if copies:
            cluster.wait_for_copies("tank")
        options = ["--json", "--seconds=2", "--fabric=local", "--case=spread-put", f"--scratch={bench.scratch}"]
        lines = cluster.run("daos_perf", *options, "--dir", cluster.folder, "--pool", "tank").stdout.splitlines()
    return next(float(row["ops_per_s"]) for row in map(json.loads, lines) if row["depth"] == 64)


def writes(bench: Bench, turn: int) -> Iterator[Figure]:
    for copies, goal in (1, "≥ 1.3"), (0, "≥ 0.9"):
        builds = [None, bench.other] if bench.other else [None]
        # The builds take turns to begin, so a drift of the machine favours neither.
        rates = {build: write_rate(bench, copies, build) for build in builds[:: -1 if turn % 2 else 1]}
        yield f"4 KiB writes by 64, rd_fac {copies}, /s", "", rates[None]
        if bench.other:
            yield f"the same, × the other build with copies: {copies}", goal, rates[None] / rates[bench.other]


def name_rates(bench: Bench, engines: int, copies: int, programs: Path | None) -> dict[str, float]:
    """Creates, unlinks and mkdirs in a second, in a default pool of engines that have these `copies`."""
    with tempfile.TemporaryDirectory(dir=bench.scratch) as folder:
        tree, programs = Path(folder) / "tree", programs or bench.programs
        for number in range(FOLDERS):
            (tree / str(number % 64) / str(number)).mkdir(parents=True)
        files = Path(folder) / "files"
        for number in range(FILES):
            (files / str(number % 64)).mkdir(parents=True, exist_ok=True)
            (files / str(number % 64) / str(number)).touch()
        system = (
            Cluster(Path(folder) / "engines", programs)
            if engines > 1
            else Engine(Path(folder) / "engine", programs_folder=programs)
        )
        try:
            if isinstance(system, Cluster):
                system.start(engines, copies=copies, size_gib=5)
            else:
                system.start()
            system.run("dmg", "pool", "create", "--size", "1500MiB", "tank")
            if isinstance(system, Cluster) and copies:
                system.wait_for_copies("tank")
            options = ["--json", "--seconds=3", "--fabric=local", "--case=file-create", f"--scratch={folder}"]
            lines = system.run("daos_perf", *options, "--dir", system.folder, "--pool", "tank").stdout.splitlines()
            creates = next(float(row["ops_per_s"]) for row in map(json.loads, lines) if row["depth"] == 64)
            system.run("daos", "container", "create", "tank", "folders", "--type", "POSIX")
            system.run("daos", "filesystem", "copy", files, "daos://tank/folders/files")
            begun = time.monotonic()
            system.run("daos", "filesystem", "remove", "--recursive", "daos://tank/folders/files")
            removed = time.monotonic()
            system.run("daos", "filesystem", "copy", tree, "daos://tank/folders/")
            return {"create": creates, "unlink": FILES / (removed - begun), "mkdir": FOLDERS / (time.monotonic() - removed)}
        finally:
            system.stop()


def names(bench: Bench, turn: int) -> Iterator[Figure]:
    for engines, copies, where in (1, 0, "one engine"), (3, 0, "three engines"), (3, 1, "three engines with a copy"):
        builds = [None, bench.other] if bench.other else [None]
        rates = {build: name_rates(bench, engines, copies, build) for build in builds[:: -1 if turn % 2 else 1]}
        for call, rate in rates[None].items():
            yield f"{call}, {where}, /s", "", rate
            if bench.other:
                yield f"{call}, {where}, × the other build", "≥ 0.9", rate / rates[bench.other][call]


CASES = {case.__name__: case for case in (failure, growth, stop, capacity, writes, names)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=CASES, action="append", help="this case; may be repeated")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--data", type=int, default=512, metavar="MIB", help="stored before a repair or a move; default: 512")
    parser.add_argument("--programs", metavar="DIR", help="programs and lib_daos.so; default: the release build of this checkout")
    parser.add_argument("--against", metavar="BUILD", help="a commit or a folder of programs, for the cases `writes` and `names`")
    parser.add_argument("--scratch", type=Path, default=Path("/var/tmp"), help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true", help="one object for each figure, with all its values")
    options = parser.parse_args()
    if options.rounds < 1 or options.data < 16:
        parser.error("--rounds must be at least 1, and --data at least 16")
    programs = Path(options.programs or run("scripts/build.sh", "release", *PACKAGES, "daos-python").strip()).resolve()
    if missing := [name for name in ("daos_engine", "daos", "dmg", "daos_perf", "lib_daos.so") if not (programs / name).exists()]:
        sys.exit(f"replicas: {programs} lacks {', '.join(missing)}")
    bench = Bench(programs, programs_of(options.against) if options.against else None, options.scratch.resolve(), options.data)

    if not options.json:
        print("| Figure | Median (least–most) | Goal |\n|---|---|---|")
    for name in options.only or CASES:
        seen: dict[tuple[str, str], list[float]] = {}
        for turn in range(options.rounds):
            print(f"{name}: round {turn + 1} of {options.rounds}", file=sys.stderr)
            for figure, goal, value in CASES[name](bench, turn):
                seen.setdefault((figure, goal), []).append(value)
        for (figure, goal), values in seen.items():
            row = {"figure": figure, "goal": goal, "median": statistics.median(values), "values": values}
            print(json.dumps(row) if options.json else f"| {figure} | {spread(values)} | {goal} |", flush=True)


if __name__ == "__main__":
    main()
