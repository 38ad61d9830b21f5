#!/usr/bin/env python3
"""Compares the headline figures of this checkout with those of another build, in pairs.

  bench/against.py 4ba62c9a                    a commit, which is built in target/against
  bench/against.py /opt/daos/bin --pairs 9     a folder with daos_perf, daos_engine, daos and dmg
  bench/against.py main --only "array writes"  some of the figures
  bench/against.py main --only instructions    the counts of instructions, which need no quiet machine

Each pair runs both builds right after each other, and they take turns to begin. So a machine whose speed drifts favours neither.
Nothing else should run meanwhile.
"""

import argparse
import json
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import instructions
from builds import PACKAGES, REPOSITORY, of_checkout, programs_of, run

# What other benchmarks import from here.
__all__ = ["PACKAGES", "REPOSITORY", "programs_of", "run", "spread"]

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
    Figure("fetch of 64 B over tcp, µs", "kv-fetch", 64, 1, "p50_us", fabric="tcp"),
    Figure("durable update of 64 B, × a raw write + flush", "kv-update-durable", 64, 1, "ratio"),
    Figure("file creates by 64 callers, /s", "file-create", 0, 64, "ops_per_s"),
    Figure("array writes of 1 MiB by 8, /s", "array-write", 1 << 20, 8, "ops_per_s"),
    Figure("array reads of 1 MiB by 8, /s", "array-read", 1 << 20, 8, "ops_per_s"),
    Figure("metadata updates, three engines, by 1, /s", "metadata-update", 256, 1, "ops_per_s", fabric="tcp", engines=3),
    Figure("metadata updates, three engines, by 16, /s", "metadata-update", 256, 16, "ops_per_s", fabric="tcp", engines=3),
)
COPIES = {"a durable update without a copy": 0, "a durable update with a copy": 1}
# The name of each count of instructions, with its case and side.
COUNTS = {
    f"instructions for {request} of 64 B, {side}": (case, side)
    for request, case in [("a fetch", "kv-fetch"), ("an update", "kv-update")]
    for side in instructions.SIDES
} | {f"instructions of the engines for {case}": (case, "engines") for case in COPIES}


@contextmanager
def system(programs: Path, engines: int, scratch: Path) -> Iterator[list[str]]:
    """Starts several engines, and yields the arguments by which daos_perf finds them. It starts a single one by itself."""
    if engines == 1:
        yield []
        return
    with tempfile.TemporaryDirectory(dir=scratch) as folder:
        try:
            run("scripts/cluster.sh", "up", str(engines), "--dir", folder, DAOS_PROGRAMS=str(programs), SIZE="2", COPIES="0")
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
    parser.add_argument("--pairs", type=int, default=5, help="of the timed figures; default: 5")
    parser.add_argument("--seconds", type=float, default=0.5, help="of each case; default: 0.5")
    parser.add_argument("--only", metavar="TEXT", action="append", help="figures whose name contains it; may be repeated")
    parser.add_argument("--scratch", type=Path, default=Path("/var/tmp"), help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true", help="one object for each figure, with all its values")
    options = parser.parse_args()
    figures = [figure for figure in FIGURES if not options.only or any(text in figure.name for text in options.only)]
    counts = [name for name in COUNTS if not options.only or any(text in name for text in options.only)]
    if not figures and not counts:
        parser.error(f"no such figure; there are: {'; '.join([*(figure.name for figure in FIGURES), *COUNTS])}")
    if options.pairs < 1 or options.seconds <= 0:
        parser.error("--pairs and --seconds must be more than 0")
    other = programs_of(options.other)
    this = programs_of(options.this or of_checkout(*PACKAGES))
    if figures:
        compare_times(this, other, figures, options)
    if counts:
        compare_instructions(this, other, counts, options)


def compare_instructions(this: Path, other: Path, names: list[str], options: argparse.Namespace) -> None:
    counted, scratch = {}, options.scratch.resolve()
    for case in sorted({COUNTS[name][0] for name in names}):
        print(f"counting the instructions of {case}", file=sys.stderr)
        counted[case] = [
            instructions.count_durable(programs, COPIES[case], scratch)
            if case in COPIES
            else instructions.count(programs, case, scratch)
            for programs in (this, other)
        ]
    if not options.json:
        print("\n| Figure | This build | The other | Instructions, this over the other |\n|---|---|---|---|")
    for name in names:
        case, side = COUNTS[name]
        ours, theirs = (sides[side] for sides in counted[case])
        if options.json:
            print(json.dumps({"figure": name, "this": [ours], "other": [theirs], "ratio": [ours / theirs]}))
        else:
            print(f"| {name} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.3f} |")


def compare_times(this: Path, other: Path, figures: list[Figure], options: argparse.Namespace) -> None:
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
