#!/usr/bin/env python3
"""Durable writes of several builds, which take turns. Each figure also stands beside that of the first build in its round.

  bench/writes.py hard easy mdtest --against b1f01b69 --ior FOLDER    IOR with 47,008 bytes and with 1 MiB, and mdtest
  bench/writes.py random --engines 3 --drives                         direct writes of 4 KiB into a large file on a mount
  bench/writes.py resync --engines 3                                  a resync, idle and beside 200 reads a second

Three engines keep one copy. FOLDER has an IOR and an mdtest that were built against the C interface (docs/c-interface.md).
It needs root, fio and mpiexec. Bytes and flushes are those of the whole disk, so nothing else should run meanwhile.
"""

import argparse
import json
import mmap
import os
import random
import statistics
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from against import spread
from builds import LIBRARY, PACKAGES, REPOSITORY, of_checkout, programs_of
from c_interface import number_after, run_mpi

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Cluster, Engine, System, data_may_fail, wait_until
from drives import Node, Rack
from storage_node import serve

MIB = 1 << 20
Figures = dict[str, float]


def disk_counts(system: System) -> tuple[int, int]:
    """Bytes that the disk has written, and its flushes."""
    device = system.folder.stat().st_dev
    fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return int(fields[6]) * 512, int(fields[15])


@contextmanager
def new_system(folder: Path, programs: Path, engines: int, on_drives: bool) -> Iterator[System]:
    (folder / "lib64").mkdir()
    (folder / "lib64/libdaos.so.2").symlink_to(programs / LIBRARY)
    if on_drives:
        with Rack(folder, programs) as rack:
            node = serve(rack, "file", engines)
            if engines > 1:
                wait_until("all copies are in sync", lambda: data_may_fail(node.json("dmg", "pool", "query", "tank")) > 0)
            yield node
        return
    alone = Engine(folder / "engine", "--targets", "1", "--size", "8GiB", programs_folder=programs)
    system = alone if engines == 1 else Cluster(folder / "engines", programs)
    try:
        if isinstance(system, Cluster):
            system.start(engines, copies=1, size_gib=8)
        else:
            system.start()
        yield system
    finally:
        system.stop()


def make_pool(system: System, *options: str) -> None:
    if not isinstance(system, Node):
        system.run("dmg", "pool", "create", *(options or ("--size", "90%")), "tank")
    if isinstance(system, Cluster):
        system.wait_for_copies("tank")
    system.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    os.sync()


def fio(system: System, file: Path, *options: str) -> Any:
    return json.loads(
        system.run("fio", "--name=job", f"--filename={file}", "--output-format=json", *options, timeout=600).stdout
    )["jobs"][0]


def write_file(system: System, mebibytes: int) -> None:
    with system.mounted("tank/home", "--write-back") as root:
        fio(system, root / "file", "--rw=write", "--bs=1M", f"--size={mebibytes}M", "--fallocate=none", "--end_fsync=1")


def ior(system: System, folder: Path, transfer: int, count: int, *options: str) -> Figures:
    make_pool(system)
    _, flushes = disk_counts(system)
    report = run_mpi(system, folder / "ior", "-w", "-k", "-t", transfer, "-b", transfer, "-s", count, "-o", "/file", *options)
    return {"MiB/s": number_after("write", report), "flushes for each write": (disk_counts(system)[1] - flushes) / 4 / count}


def hard(system: System, folder: Path) -> Figures:
    return ior(system, folder, 47008, 1500)


def easy(system: System, folder: Path) -> Figures:
    return ior(system, folder, MIB, 256, "-F")


def mdtest(system: System, folder: Path) -> Figures:
    make_pool(system)
    report = run_mpi(system, folder / "mdtest", "-F", "-u", "-C", "-r", "-n", 2000, "-d", "/")
    return {"creates/s": number_after("File creation", report), "removes/s": number_after("File removal", report)}


def random_writes(system: System, _: Path) -> Figures:
    def read_cold() -> float:
        with system.mounted("tank/home") as root:
            return float(fio(system, root / "file", "--rw=read", "--bs=1M")["read"]["bw"])

    make_pool(system)
    write_file(system, 1024)
    fresh, (before, _flushes) = read_cold(), disk_counts(system)
    with system.mounted("tank/home") as root:
        options = ("--rw=randwrite", "--bs=4k", "--direct=1", "--ioengine=libaio", "--iodepth=16")
        written = fio(system, root / "file", *options)["write"]
    # Checkpoints and aggregation count, too.
    time.sleep(15)
    return {
        "writes/s": written["iops"],
        "bytes on disk, × written": (disk_counts(system)[0] - before) / written["io_bytes"],
        "cold read, × that of the fresh file": read_cold() / fresh,
    }


def p99_of_reads(file: Path, beside: Callable[[], object]) -> float:
    """Of 200 direct reads of 4 KiB a second."""

    def read(descriptor: int) -> list[float]:
        block, seconds, blocks = mmap.mmap(-1, 4096), [0.0], file.stat().st_size // 4096
        while not ended.wait(max(0, 0.005 - seconds[-1])):
            begun = time.perf_counter()
            os.preadv(descriptor, [block], random.randrange(blocks) * 4096)
            seconds.append(time.perf_counter() - begun)
        return seconds

    ended = threading.Event()
    with open(os.open(file, os.O_RDONLY | os.O_DIRECT)) as opened, ThreadPoolExecutor() as thread:
        reads = thread.submit(read, opened.fileno())
        try:
            beside()
        finally:
            ended.set()
    return statistics.quantiles(reads.result(), n=100)[-1]


def resync(system: System, _: Path) -> Figures:
    assert isinstance(system, Cluster)
    seconds: list[float] = []

    def empty_a_secondary() -> None:
        system.run("dmg", "pool", "rebuild", "stop", "tank")
        rank = next(rank for rank in system.vpools("tank")[0]["replicas"] if rank != 1)
        system.control("wipe", rank)
        system.control("start", rank)
        os.sync()
        time.sleep(8)

    def repair() -> None:
        begun = time.perf_counter()
        system.run("dmg", "pool", "rebuild", "start", "tank")
        system.wait_for_copies("tank")
        seconds.append(time.perf_counter() - begun)

    make_pool(system, "--size", "3GiB", "--ranks", "1")
    write_file(system, 1331)
    empty_a_secondary()
    repair()
    empty_a_secondary()
    with system.mounted("tank/home") as root:
        alone, beside = (p99_of_reads(root / "file", work) for work in (lambda: time.sleep(4), repair))
    return {
        "idle, s": seconds[0],
        "beside reads, × idle": seconds[1] / seconds[0],
        "p99 of reads alone, ms": alone * 1000,
        "p99 of reads, × alone": beside / alone,
    }


CASES = {"hard": hard, "easy": easy, "mdtest": mdtest, "random": random_writes, "resync": resync}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--against", action="append", default=[], help="a commit, or a folder of programs")
    parser.add_argument("--engines", type=int, choices=(1, 3), action="append", help="default: both; resync always has 3")
    parser.add_argument("--drives", action="store_true", help="give each engine a drive of class file, instead of a folder")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--ior", type=Path, default="/usr/local/bin", help="default: /usr/local/bin")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured; default: /var/tmp")
    options = parser.parse_args()
    if options.drives and "resync" in options.cases:
        parser.error("resync runs only in folders; leave --drives out")
    if options.rounds < 1:
        parser.error("--rounds must be more than 0")
    if {"hard", "easy", "mdtest"} & {*options.cases} and not all((options.ior / name).is_file() for name in ("ior", "mdtest")):
        parser.error(f"{options.ior} lacks ior or mdtest; name their folder with --ior")
    for setting in ("OMPI_ALLOW_RUN_AS_ROOT", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "OMPI_MCA_rmaps_base_oversubscribe"):
        os.environ[setting] = "1"
    names = ["daos_engine", "daos", "dmg", "dfuse", LIBRARY]
    builds = {build: programs_of(build, names) for build in options.against}
    builds["this"] = programs_of(of_checkout(*PACKAGES, "daos-capi"), names)
    for case in options.cases:
        for engines in [3] if case == "resync" else options.engines or (1, 3):
            seen: dict[str, dict[str, list[float]]] = defaultdict(lambda: {build: [] for build in builds})
            for turn in range(options.rounds):
                for build in list(builds)[:: -1 if turn % 2 else 1]:
                    with (
                        tempfile.TemporaryDirectory(dir=options.scratch) as folder,
                        new_system(Path(folder), builds[build], engines, options.drives) as system,
                    ):
                        for name, value in CASES[case](system, options.ior).items():
                            seen[name][build].append(value)
            for name, columns in seen.items():
                first = next(iter(columns.values()))
                for build, values in columns.items():
                    ratios = [value / base for value, base in zip(values, first, strict=True) if base and values is not first]
                    beside = f" = {spread(ratios)} ×" if ratios else ""
                    print(
                        f"{case}, {'alone' if engines == 1 else 'with a copy'}, {name}: {build}: {spread(values)}{beside}",
                        flush=True,
                    )


if __name__ == "__main__":
    main()
