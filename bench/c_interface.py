#!/usr/bin/env python3
"""The C interface on one engine, each figure beside its peer in the same round.

  bench/c_interface.py objects                       daos_kv_put, daos_kv_get and daos_array_write, beside the Rust API
  bench/c_interface.py mdtest small --ior FOLDER     also needs mpiexec, fio, and the folder of an IOR and mdtest that were
                                                     built against the C interface (docs/c-interface.md)

Nothing else should run meanwhile.
"""

import argparse
import json
import re
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine, System

DFS = ("-a", "DFS", "--dfs.pool", "tank", "--dfs.cont", "home")
# A name, our rate, and that of the peer.
Figures = Iterator[tuple[str, float, float]]


def number_after(label: str, text: str) -> float:
    found = re.search(rf"^\s*{label}\s+([\d.]+)", text, re.MULTILINE)
    assert found, text
    return float(found[1])


def run_mpi(engine: System, program: Path, *options: str | int) -> str:
    environment = {**engine.environment, "LD_LIBRARY_PATH": str(engine.folder.parent / "lib64")}
    return engine.run("mpiexec", "-n", 4, program, *DFS, *options, env=environment).stdout


def objects(engine: Engine, _: Path) -> Figures:
    # In this order neither gains from being the first, or from a disk whose speed drifts.
    programs = (engine.folder.parent / "calls", "api_calls", "api_calls", engine.folder.parent / "calls")
    for call in (("kv-put", 64, 1000), ("kv-get", 64, 50000), ("array-write", 4096, 1000), ("array-write", 1 << 20, 100)):
        rates = [float(engine.run(program, "tank", "things", *call).stdout) for program in programs]
        yield (
            f"{call[0]} of {call[1]} bytes, beside Rust",
            statistics.harmonic_mean(rates[::3]),
            statistics.harmonic_mean(rates[1:3]),
        )


def mdtest(engine: Engine, ior: Path) -> Figures:
    report = run_mpi(engine, ior / "mdtest", "-F", "-u", "-C", "-r", "-n", 3000, "-d", "/")
    peers = engine.run("api_calls", "tank", "home", "files", 0, 3000).stdout.split()
    for label, peer in zip(("File creation", "File removal"), peers, strict=True):
        yield f"mdtest: {label.lower()}, beside four callers in Rust", number_after(label, report), float(peer)


def small(engine: Engine, ior: Path) -> Figures:
    report = run_mpi(engine, ior / "ior", "-w", "-t", 47008, "-b", 47008, "-s", 2000, "-o", "/shared")
    common = [
        "fio",
        "--name=limit",
        f"--directory={engine.folder.parent}",
        "--size=94M",
        "--numjobs=4",
        "--direct=1",
        "--rw=write",
    ]
    subprocess.check_output([*common, "--bs=1M", "--end_fsync=1"])
    limit = subprocess.check_output([*common, "--bs=48k", "--fdatasync=1", "--group_reporting", "--output-format=json"])
    ours = number_after("write", report) * (1 << 20) / 47008
    yield "IOR: writes of 47,008 bytes to one file, beside fio", ours, json.loads(limit)["jobs"][0]["write"]["iops"]


CASES: dict[str, Callable[[Engine, Path], Figures]] = {case.__name__: case for case in (objects, mdtest, small)}


def prepare(engine: Engine) -> None:
    folder, libraries = engine.folder.parent, engine.folder.parent / "lib64"
    engine.run(REPOSITORY / "scripts/install-sdk.sh", folder)
    link = ["-L", str(libraries), f"-Wl,-rpath,{libraries}", "-ldaos"]
    engine.run("cc", "-O2", "-I", folder / "include", REPOSITORY / "bench/api_calls.c", "-o", folder / "calls", *link)
    engine.run("dmg", "pool", "create", "--size", "90%", "tank")
    engine.run("daos", "container", "create", "tank", "things")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--ior", type=Path, default="/usr/local/bin")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true")
    arguments = parser.parse_args()
    build = [str(REPOSITORY / "scripts/build.sh"), "release", "daos-engine", "daos-cli", "daos-capi", "daos-bench"]
    programs = Path(subprocess.check_output(build, text=True).strip())
    for case in arguments.cases:
        rounds = defaultdict(list)
        with tempfile.TemporaryDirectory(dir=arguments.scratch) as folder:
            engine = Engine(Path(folder) / "engine", "--targets", "1", "--size", "12GiB", programs_folder=programs)
            try:
                engine.start()
                prepare(engine)
                for _ in range(arguments.rounds):
                    for name, ours, peer in CASES[case](engine, arguments.ior):
                        rounds[name].append((ours, peer, ours / peer))
            finally:
                engine.stop()
        for name, figures in rounds.items():
            ours, peer, ratio = (statistics.median(column) for column in zip(*figures, strict=True))
            low, high = min(each[2] for each in figures), max(each[2] for each in figures)
            row = {"case": case, "figure": name, "ours": ours, "peer": peer, "ratio": ratio, "range": [low, high]}
            text = f"{name:56}{ours:9.0f}/s{peer:9.0f}/s  {ratio:.2f} × ({low:.2f}-{high:.2f})"
            print(json.dumps(row) if arguments.json else text, flush=True)


if __name__ == "__main__":
    main()
