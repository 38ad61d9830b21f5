#!/usr/bin/env python3
"""A short run of io500 with four processes, each phase beside its limit on this machine.

  bench/io500.py PROGRAM                 on one engine; PROGRAM was built against the C interface (docs/c-interface.md)
  bench/io500.py PROGRAM --engines 3     on three engines that keep a copy

It needs mpiexec, fio and 12 GiB of disk. Nothing else should run meanwhile. A run this short is no entry for the IO500 list.
"""

import argparse
import json
import re
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Cluster, Engine, System

PROCESSES = 4
SECTIONS = ("ior-easy", "ior-hard", "ior-rnd4K-easy-read", "mdtest-easy", "mdtest-hard", "mdworkbench")
# What fio does for each limit: how it reads or writes, and how many bytes at a time.
DISK = {
    "durable writes of 2 MiB": ("write", 2 << 20),
    "durable writes of 48 KiB": ("write", 48 << 10),
    "durable writes of 4 KiB": ("write", 4 << 10),
    "reads of 2 MiB": ("read", 2 << 20),
    "reads of 48 KiB": ("randread", 48 << 10),
    "reads of 4 KiB": ("randread", 4 << 10),
}
FETCHES = "fetches of a key"
LIMITS = {
    "ior-easy-write": "durable writes of 2 MiB",
    "ior-hard-write": "durable writes of 48 KiB",
    "ior-easy-read": "reads of 2 MiB",
    "ior-hard-read": "reads of 48 KiB",
    "ior-rnd4K-easy-read": "reads of 4 KiB",
    "mdtest-easy-write": "durable writes of 4 KiB",
    "mdtest-hard-write": "durable writes of 4 KiB",
    "mdtest-easy-delete": "durable writes of 4 KiB",
    "mdtest-hard-delete": "durable writes of 4 KiB",
    "mdtest-easy-stat": FETCHES,
    "mdtest-hard-stat": FETCHES,
    "mdtest-hard-read": FETCHES,
    "find": FETCHES,
}


@contextmanager
def new_system(folder: Path, programs: Path, engines: int) -> Iterator[System]:
    system: Engine | Cluster
    if engines == 1:
        system = Engine(folder / "engine", "--targets", "1", "--size", "12GiB", programs_folder=programs)
    else:
        system = Cluster(folder / "engines", programs)
    try:
        if isinstance(system, Cluster):
            system.start(engines, copies=1, size_gib=8)
        else:
            system.start()
        system.run(REPOSITORY / "scripts/install-sdk.sh", folder)
        system.run("dmg", "pool", "create", "--size", "90%", "tank")
        if isinstance(system, Cluster):
            system.wait_for_copies("tank")
        system.run("daos", "container", "create", "tank", "things")
        system.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
        yield system
    finally:
        system.stop()


def run_phases(system: System, program: Path, stonewall: int) -> dict[str, tuple[float, str]]:
    """The rate of each phase, with its unit."""
    folder = system.folder.parent
    # io500 makes its folders, and finds files, through a mount.
    with system.mounted("tank/home") as mount:
        settings = folder / "io500.ini"
        api = f"API = DFS --dfs.pool=tank --dfs.cont=home --dfs.prefix={mount}\n"
        settings.write_text(
            f"[global]\ndatadir = {mount}/data\nresultdir = {folder}/results\n[debug]\nstonewall-time = {stonewall}\n"
            + "".join(f"[{section}]\n{api}" for section in SECTIONS)
        )
        environment = {**system.environment, "LD_LIBRARY_PATH": str(folder / "lib64")}
        report = system.run("mpiexec", "-n", PROCESSES, program, settings, env=environment, timeout=100 * stonewall + 300)
    rates = {phase: (float(rate), unit) for phase, rate, unit in re.findall(r"(\S+)\s+([\d.]+) (GiB/s|kIOPS) :", report.stdout)}
    # It also calls a short run an error.
    errors = [
        line for line in (report.stdout + report.stderr).splitlines() if re.search("ERROR(?!.*(stonewall|minimum runtime))", line)
    ]
    assert not errors, errors
    assert all(rates.get(phase, (0, ""))[0] > 0 for phase in LIMITS), report.stdout + report.stderr
    return rates


def measure_limits(system: System) -> dict[str, float]:
    """Operations in a second, of as many callers as io500 has."""
    common = ["fio", "--name=limit", f"--directory={system.folder.parent}", "--size=256M", f"--numjobs={PROCESSES}", "--direct=1"]
    subprocess.check_output([*common, "--rw=write", "--bs=2M", "--end_fsync=1"])
    timed = [*common, "--time_based", "--runtime=2", "--fdatasync=1", "--group_reporting", "--output-format=json"]
    limits = {}
    for name, (pattern, length) in DISK.items():
        job = json.loads(subprocess.check_output([*timed, f"--rw={pattern}", f"--bs={length}"]))["jobs"][0]
        limits[name] = job[pattern.removeprefix("rand")]["iops"]
    system.run("api_calls", "tank", "things", "kv-put", 64, 1000)
    with ThreadPoolExecutor(PROCESSES) as threads:
        runs = threads.map(lambda _: system.run("api_calls", "tank", "things", "kv-get", 64, 20000), range(PROCESSES))
        limits[FETCHES] = sum(float(run.stdout) for run in runs)
    return limits


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the path of io500")
    parser.add_argument("--engines", type=int, choices=(1, 3), default=1)
    parser.add_argument("--stonewall", type=int, default=3, help="seconds of each phase that writes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true")
    arguments = parser.parse_args()
    build = [str(REPOSITORY / "scripts/build.sh"), "release", "daos-engine", "daos-cli", "daos-capi", "dfuse", "daos-bench"]
    programs = Path(subprocess.check_output(build, text=True).strip())
    rounds = defaultdict(list)
    for _ in range(arguments.rounds):
        with (
            tempfile.TemporaryDirectory(dir=arguments.scratch) as folder,
            new_system(Path(folder), programs, arguments.engines) as system,
        ):
            limits = measure_limits(system)
            rates = run_phases(system, arguments.program.resolve(), arguments.stonewall)
        for phase, name in LIMITS.items():
            rate, unit = rates[phase]
            limit = limits[name] * (DISK[name][1] / (1 << 30) if unit == "GiB/s" else 1e-3)
            rounds[phase, unit].append((rate, limit, rate / limit))
    for (phase, unit), figures in rounds.items():
        rate, limit, ratio = (statistics.median(column) for column in zip(*figures, strict=True))
        low, high = min(each[2] for each in figures), max(each[2] for each in figures)
        row = {
            "phase": phase,
            "unit": unit,
            "rate": rate,
            "limit": limit,
            "limit_is": LIMITS[phase],
            "ratio": ratio,
            "range": [low, high],
        }
        text = f"{phase:20}{rate:9.3f} {unit}  {LIMITS[phase]:26}{limit:9.3f}  {ratio:.2f} × ({low:.2f}-{high:.2f})"
        print(json.dumps(row) if arguments.json else text)


if __name__ == "__main__":
    main()
