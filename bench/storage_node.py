#!/usr/bin/env python3
"""Engines with drives, each figure beside its limit in the same round.

  bench/storage_node.py small logs random            needs root, and fio
  bench/storage_node.py ior copies --ior PATH        also mpiexec, and an IOR that was built against the C interface (docs/c-interface.md)

Layouts: `folder` has no drives. `file` is a drive in a folder. `kdev` is a loop device, and `loopfile` a drive in ext4 on a loop device.
So `kdev` and `loopfile` have the same disk below them. Nothing else should run meanwhile.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(REPOSITORY / "tests"))

from drives import MIB, Node, Rack, Tier, kdev

LAYOUTS = ("folder", "file", "kdev", "loopfile")
DRIVE_GIB = 8
# A name, our figure, and its limit.
Figures = Iterator[tuple[str, float, float]]


def file_system(rack: Rack, layout: str) -> Path:
    """A new folder on the kind of disk that the layout uses."""
    point = Path(tempfile.mkdtemp(dir=rack.folder))
    if layout in ("kdev", "loopfile"):
        loop = rack.loop((DRIVE_GIB + 2) << 30)
        subprocess.check_call(["mkfs.ext4", "-q", "-T", "largefile4", "-E", "lazy_itable_init=0", loop.path])
        subprocess.check_call(["mount", loop.path, point])
        rack.devices.callback(subprocess.check_call, ["umount", "--lazy", point])
    return point


def tier(rack: Rack, layout: str) -> Tier:
    if layout == "kdev":
        return kdev([rack.loop(DRIVE_GIB << 30)])
    if layout == "pmem":
        return rack.pmem(3 << 30)
    return {"class": "file", "bdev_list": [] if layout == "folder" else [file_system(rack, layout)], "bdev_size": DRIVE_GIB}


def serve(rack: Rack, layout: str, engines: int = 1, targets: int = 1) -> Node:
    if engines > 1:
        node = rack.system([[tier(rack, layout)] for _ in range(engines)])[0]
    else:
        node = rack.node(tier(rack, layout), targets=targets)
        node.start()
        node.run("dmg", "storage", "format")
    node.run("dmg", "pool", "create", "--size", "90%", "tank")
    return node


def perf(node: Node, case: str, seconds: int = 1) -> dict[tuple[str, int, int], Any]:
    lines = node.run(
        "daos_perf", "-j", "--dir", node.folder, "--pool", "tank", "--fabric", "local", "--case", case, "--seconds", seconds
    ).stdout
    return {(row["case"], row["value_bytes"], row["depth"]): row for row in map(json.loads, lines.splitlines())}


def fio(rack: Rack, layout: str, size: str, *options: str) -> Any:
    """Runs on the bare loop device, or on a file; that is written once before."""
    place = rack.loop().path if layout in ("kdev", "loopfile") else rack.folder / "fio"
    common = ["fio", "--name=limit", f"--filename={place}", f"--size={size}", "--direct=1", "--output-format=json"]
    subprocess.check_output([*common, "--rw=write", "--bs=1M", "--end_fsync=1"])
    return json.loads(subprocess.check_output([*common, "--bs=4k", "--time_based", "--runtime=2", *options]))["jobs"][0]


def small(rack: Rack, layout: str, _: argparse.Namespace) -> Figures:
    rows = perf(serve(rack, layout), "kv-update")
    durable = rows["kv-update-durable", 64, 1]
    if layout == "pmem":
        yield "durable update beside a volatile one, median µs", durable["p50_us"], rows["kv-update", 64, 1]["p50_us"]
    else:
        raw = fio(rack, layout, "16M", "--rw=write", "--fdatasync=1")["write"]["iops"]
        yield "durable update beside write + flush, mean µs", 1e6 / durable["ops_per_s"], 1e6 / raw


def logs(rack: Rack, layout: str, arguments: argparse.Namespace) -> Figures:
    """Each pool has its own log on the one target, and one writer."""
    node = rack.node(tier(rack, layout), targets=1)
    node.start()
    node.run("dmg", "storage", "format")
    with ExitStack() as mounts:
        jobs = []
        for pool in (f"pool{number}" for number in range(arguments.logs)):
            node.run("dmg", "pool", "create", "--size", "256MiB", pool)
            node.run("daos", "container", "create", pool, "home", "--type", "POSIX")
            jobs += [f"--name={pool}", f"--directory={mounts.enter_context(node.mounted(f'{pool}/home'))}"]
        common = ["--rw=write", "--bs=64", "--size=1M", "--fallocate=none", "--time_based", "--runtime=2", "--group_reporting"]
        rate = json.loads(node.run("fio", "--output-format=json", *common, *jobs).stdout)["jobs"][0]["write"]["iops"]
    yield (
        "writes to several logs beside write + flush, /s",
        rate,
        fio(rack, layout, "16M", "--rw=write", "--fdatasync=1")["write"]["iops"],
    )


def random(rack: Rack, layout: str, _: argparse.Namespace) -> Figures:
    node = serve(rack, layout)
    rate = perf(node, "random-read", 2)["random-read", 4096, 64]["ops_per_s"]
    yield (
        "random reads beside fio, /s",
        rate,
        fio(rack, layout, "512M", "--rw=randread", "--ioengine=io_uring", "--iodepth=64")["read"]["iops"],
    )
    assert node.process
    counts = dict(line.split(": ") for line in Path(f"/proc/{node.process.pid}/io").read_text().splitlines())
    # daos_perf warms up for another fifth of the time.
    yield "bytes from the disk for each read", int(counts["read_bytes"]) / (rate * 2 * 1.2), 4096


def transfers(rack: Rack, layout: str, program: Path, node: Node) -> Figures:
    def run(*options: str | Path) -> dict[str, float]:
        lines = node.run(
            "mpiexec", "-n", 4, program, "-t", MIB, "-b", 256 * MIB, "-F", "-e", "-k", "-w", "-r", *options
        ).stdout.splitlines()
        return {line.split()[0]: float(line.split()[1]) for line in lines if line.startswith(("write ", "read "))}

    node.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    ours = run("-a", "DFS", "--dfs.pool", "tank", "--dfs.cont", "home", "-o", "/ior")
    limit = run("-a", "POSIX", "--posix.odirect", "-o", file_system(rack, layout) / "ior")
    for kind in ("write", "read"):
        yield f"IOR {kind} beside O_DIRECT, MiB/s", ours[kind], limit[kind]


def ior(rack: Rack, layout: str, arguments: argparse.Namespace) -> Figures:
    return transfers(rack, layout, arguments.ior, serve(rack, layout, targets=arguments.targets))


def copies(rack: Rack, layout: str, arguments: argparse.Namespace) -> Figures:
    return transfers(rack, layout, arguments.ior, serve(rack, layout, engines=3))


CASES = {case.__name__: case for case in (small, logs, random, ior, copies)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--layout", action="append", choices=(*LAYOUTS, "pmem"), help="default: all, and pmem for small")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--targets", type=int, default=1, help="of the one engine for IOR")
    parser.add_argument("--logs", type=int, default=8, help="pools that are written at once")
    parser.add_argument("--ior", type=Path, default="ior")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("storage_node: loop devices and mounts need root")
    build = [str(REPOSITORY / "scripts/build.sh"), "release", "daos-engine", "daos-cli", "daos-bench", "dfuse"]
    programs = Path(subprocess.check_output(build, text=True).strip())
    for case in arguments.cases:
        rounds = defaultdict(list)
        for layout in (arguments.layout or [*LAYOUTS, *["pmem"] * (case == "small")]) * arguments.rounds:
            with tempfile.TemporaryDirectory(dir=arguments.scratch) as folder, Rack(Path(folder), programs) as rack:
                for name, ours, limit in CASES[case](rack, layout, arguments):
                    rounds[name, layout].append((ours, limit, ours / limit))
        for (name, layout), figures in sorted(rounds.items()):
            ours, limit, ratio = (statistics.median(column) for column in zip(*figures, strict=True))
            low, high = min(each[2] for each in figures), max(each[2] for each in figures)
            row = {
                "case": case,
                "figure": name,
                "layout": layout,
                "ours": ours,
                "limit": limit,
                "ratio": ratio,
                "range": [low, high],
            }
            text = f"{case:7}{layout:9}{name:50}{ours:10.1f}{limit:10.1f}  {ratio:.2f} × ({low:.2f}-{high:.2f})"
            print(json.dumps(row) if arguments.json else text, flush=True)


if __name__ == "__main__":
    main()
