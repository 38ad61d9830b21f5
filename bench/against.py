#!/usr/bin/env python3
"""Compares the headline figures of this checkout with those of another build, in pairs.

  bench/against.py 4756812                     a commit, which is built in target/against
  bench/against.py /opt/daos/bin --pairs 9     a folder with daos_perf, daos_engine, daos and dmg
  bench/against.py main --only durable         some of the figures

Each pair runs both builds right after each other, and they take turns to begin. So a machine whose speed drifts favours neither.
Nothing else should run meanwhile.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent
PROGRAMS = ("daos_perf", "daos_engine", "daos", "dmg")
PACKAGES = ("daos-engine", "daos-cli", "daos-bench", "dfuse")
Row = dict[str, Any]


@dataclass(frozen=True)
class Figure:
    """One field of one row of daos_perf."""

    name: str
    case: str
    value_bytes: int
    depth: int
    field: str
    fabric: str = "local"
    engines: int = 1

    def speedup(self, ours: float, theirs: float) -> float:
        """Above 1 if ours is the better one."""
        return ours / theirs if self.field == "ops_per_s" else theirs / ours

    def find(self, rows: list[Row]) -> float | None:
        """None for a build that does not have the case."""
        wanted = (self.case, self.value_bytes, self.depth)
        return next((float(row[self.field]) for row in rows if (row["case"], row["value_bytes"], row["depth"]) == wanted), None)


FIGURES = (
    Figure("fetch of 64 B, µs", "kv-fetch", 64, 1, "p50_us"),
    Figure("fetches of 64 B by 16, /s", "kv-fetch", 64, 16, "ops_per_s"),
    Figure("update of 64 B, µs", "kv-update", 64, 1, "p50_us"),
    Figure("updates of 64 B by 16, /s", "kv-update", 64, 16, "ops_per_s"),
    Figure("fetch of 64 B over tcp, × a raw echo", "kv-fetch", 64, 1, "ratio", fabric="tcp"),
    Figure("durable update of 64 B, × a raw write + flush", "kv-update-durable", 64, 1, "ratio"),
    Figure("file creates by 64 callers, /s", "file-create", 0, 64, "ops_per_s"),
    Figure("array writes of 1 MiB by 8, /s", "array-write", 1 << 20, 8, "ops_per_s"),
    Figure("array reads of 1 MiB by 8, /s", "array-read", 1 << 20, 8, "ops_per_s"),
    Figure("metadata updates, three engines, by 1, /s", "metadata-update", 256, 1, "ops_per_s", fabric="tcp", engines=3),
    Figure("metadata updates, three engines, by 16, /s", "metadata-update", 256, 16, "ops_per_s", fabric="tcp", engines=3),
)


def run(*command: str | Path, folder: Path = REPOSITORY, **variables: str) -> str:
    """The output of a command. Its errors go to the terminal, and end this program."""
    done = subprocess.run(command, cwd=folder, env={**os.environ, **variables}, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"against: `{' '.join(map(str, command))}` has failed")
    return done.stdout


def programs_of(build: str) -> Path:
    """The programs in a folder, or the release build of a commit."""
    if Path(build).is_dir():
        if missing := [name for name in PROGRAMS if not (Path(build) / name).is_file()]:
            sys.exit(f"against: {build} lacks {', '.join(missing)}")
        return Path(build).resolve()
    parse = ["git", "rev-parse", "--quiet", "--verify", "--end-of-options", f"{build}^{{commit}}"]
    commit = subprocess.run(parse, cwd=REPOSITORY, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        sys.exit(f"against: {build!r} is neither a folder nor a commit")
    tree = REPOSITORY / "target/against" / commit[:12]
    if not (tree / ".git").exists():
        run("git", "clone", "--quiet", "--shared", "--no-checkout", REPOSITORY, tree)
    run("git", "checkout", "--quiet", "--detach", commit, folder=tree)
    print(f"building {commit[:12]} in {tree} (some minutes, once)", file=sys.stderr)
    packages = (f"--package={package}" for package in PACKAGES if package != "dfuse")
    run("cargo", "build", "--quiet", "--release", *packages, folder=tree, CARGO_TARGET_DIR=str(tree / "target"))
    return tree / "target/release"


@contextmanager
def system(programs: Path, engines: int, scratch: Path) -> Iterator[list[str]]:
    """Starts several engines, and yields the arguments by which daos_perf finds them. It starts a single one by itself."""
    if engines == 1:
        yield []
        return
    with tempfile.TemporaryDirectory(dir=scratch) as folder:
        try:
            run("scripts/cluster.sh", "up", str(engines), "--dir", folder, DAOS_PROGRAMS=str(programs), SIZE="2")
            run(programs / "dmg", "pool", "create", "perf", "--size", "1GiB", DAOS_DIR=folder)
            yield ["--dir", folder, "--pool", "perf"]
        finally:
            run("scripts/cluster.sh", "down", "--dir", folder, DAOS_PROGRAMS=str(programs))


def measure(programs: Path, figures: list[Figure], seconds: float, scratch: Path) -> list[float | None]:
    """Each of the figures, which all have one fabric and one number of engines."""
    with system(programs, figures[0].engines, scratch) as place:
        cases = [f"--case={case}" for case in sorted({figure.case for figure in figures})]
        options = ["--json", f"--seconds={seconds}", f"--scratch={scratch}", f"--fabric={figures[0].fabric}"]
        rows = [json.loads(line) for line in run(programs / "daos_perf", *options, *cases, *place).splitlines()]
    return [figure.find(rows) for figure in figures]


def spread(values: list[float]) -> str:
    """Median, least and most."""
    if not values:
        return "–"
    middle, least, most = (
        f"{value:,.0f}" if value >= 100 else f"{value:.2f}" for value in (statistics.median(values), min(values), max(values))
    )
    return f"{middle} ({least}–{most})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", help="a commit, or a folder of programs")
    parser.add_argument("--this", metavar="BUILD", help="a commit or a folder, instead of the release build of this checkout")
    parser.add_argument("--pairs", type=int, default=5, help="default: 5")
    parser.add_argument("--seconds", type=float, default=0.5, help="of each case; default: 0.5")
    parser.add_argument("--only", metavar="TEXT", action="append", help="figures whose name contains it; may be repeated")
    parser.add_argument("--scratch", type=Path, default=Path("/var/tmp"), help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true", help="one object for each figure, with all its values")
    options = parser.parse_args()
    figures = [figure for figure in FIGURES if not options.only or any(text in figure.name for text in options.only)]
    if not figures:
        parser.error(f"no such figure; there are: {'; '.join(figure.name for figure in FIGURES)}")
    if options.pairs < 1 or options.seconds <= 0:
        parser.error("--pairs and --seconds must be more than 0")
    other = programs_of(options.other)
    this = programs_of(options.this or run("scripts/build.sh", "release", *PACKAGES).strip())

    groups: dict[tuple[int, str], list[Figure]] = {}
    for figure in figures:
        groups.setdefault((figure.engines, figure.fabric), []).append(figure)
    seen: dict[Figure, tuple[list[float], list[float]]] = {figure: ([], []) for figure in figures}
    for pair in range(options.pairs):
        print(f"pair {pair + 1} of {options.pairs}", file=sys.stderr)
        for group in groups.values():
            for side in (0, 1) if pair % 2 else (1, 0):
                values = measure((this, other)[side], group, options.seconds, options.scratch.resolve())
                for figure, value in zip(group, values, strict=True):
                    seen[figure][side].extend([] if value is None else [value])

    if not options.json:
        print("| Figure | This build | The other | Speed, this over the other |\n|---|---|---|---|")
    for figure, (ours, theirs) in seen.items():
        speedups = [figure.speedup(*values) for values in zip(ours, theirs, strict=False)]
        if options.json:
            print(json.dumps({"figure": figure.name, "this": ours, "other": theirs, "speedup": speedups}))
        else:
            print(f"| {figure.name} | {spread(ours)} | {spread(theirs)} | {spread(speedups)} |")


if __name__ == "__main__":
    main()
