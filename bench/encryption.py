#!/usr/bin/env python3
"""Reads and writes over `tcp` with encrypted bulk data, beside plain ones. The goal for 1 MiB is 0.7 ×.

Each round starts one engine with `bulk_encryption: off` and one with `required`, in turns, and runs `daos_perf` against each.
Engine and client have a core each. Small fetches use no bulk transfer, and should stay at 1 ×.
A slow disk hides the cost of the cipher; `--scratch /dev/shm` shows all of it.
"""

import argparse
import json
import secrets
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

from against import spread
from builds import PACKAGES, REPOSITORY, of_checkout, programs_of

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import wait_until
from configured import Configured

CASES = ("array-write", "array-read", "kv-fetch")
MODES = ("off", "required")
# A case, the bytes of a call, and the calls in flight.
Case = tuple[str, int, int]


def measure(folder: Path, programs: Path, mode: str, options: argparse.Namespace) -> dict[Case, float]:
    """Calls a second, on a new engine."""
    node, secret = Configured(folder), folder / "secret"
    node.programs = programs
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    node.write(f"secret_file: {secret}\nbulk_encryption: {mode}")
    with node.file.open("a") as file:
        file.write(f"  - class: file\n    bdev_list: [{node.folder}/blocks]\n    bdev_size: {options.size}\n")
    with node.running():
        node.run("dmg", "storage", "format")
        wait_until("pools are served", lambda: node.run("dmg", "pool", "list", check=False).returncode == 0)
        node.run("dmg", "pool", "create", "--size", "90%", "tank")
        cases = (f"--case={case}" for case in options.case or CASES)
        place = ("--dir", node.folder, "--pool", "tank", "--scratch", folder)
        output = node.run(
            "daos_perf", "--json", "--fabric=tcp", f"--seconds={options.seconds}", *place, *cases, timeout=900
        ).stdout
    rows = map(json.loads, output.splitlines())
    return {(row["case"], row["value_bytes"], row["depth"]): row["ops_per_s"] for row in rows if row["case"] in CASES}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--case", action="append", choices=CASES, help="may be repeated; default: all")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--seconds", type=float, default=1.0, help="of each case; default: 1")
    parser.add_argument("--size", type=int, default=4, metavar="GIB", help="of the engine's block tier; default: 4")
    parser.add_argument("--scratch", default="/var/tmp", help="a folder for the engine; default: /var/tmp")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.size) <= 0:
        parser.error("--rounds, --seconds and --size must be more than 0")
    programs = programs_of(of_checkout(*PACKAGES))
    rates: dict[Case, dict[str, list[float]]] = defaultdict(lambda: {mode: [] for mode in MODES})
    for turn in range(options.rounds):
        for mode in MODES[:: -1 if turn % 2 else 1]:
            with tempfile.TemporaryDirectory(dir=options.scratch) as folder:
                for case, rate in measure(Path(folder), programs, mode, options).items():
                    rates[case][mode].append(rate)
    for (name, size, depth), of_mode in sorted(rates.items()):
        plain, encrypted = (of_mode[mode] for mode in MODES)
        ratios = [rate / base for rate, base in zip(encrypted, plain, strict=True)]
        print(f"{name}, {size} bytes, {depth} in flight: plain {spread(plain)}/s, ", end="")
        print(f"encrypted {spread(encrypted)}/s = {spread(ratios)} ×")


if __name__ == "__main__":
    main()
