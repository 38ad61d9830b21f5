#!/usr/bin/env python3
"""What an upgrade of mounts costs: the pause of a mount that knows many files, the keeper's memory, and the time for many homes.

Run it as root. Engine and mounts share this machine, in a mount namespace of their own.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import builds
import rigs  # noqa: F401  It puts tests/ on the path.

# isort: split
from cluster import Engine
from mounts import Home


def upgrade(engine: Engine, *places: str | Path) -> list[int]:
    """Returns the pauses that the mounts report, in milliseconds."""
    return [int(row["paused_ms"]) for row in engine.json("dfuse", "--upgrade", *places)["mounts"]]


def longest_call(engine: Engine, root: Path) -> float:
    """That of a program which asks the mount all the time during one handover, in seconds."""
    longest, ends = 0.0, threading.Event()

    def ask() -> None:
        nonlocal longest
        while not ends.is_set():
            begun = time.monotonic()
            os.close(os.open(root / "0/0", os.O_RDONLY))
            longest = max(longest, time.monotonic() - begun)

    (caller := threading.Thread(target=ask)).start()
    try:
        upgrade(engine, root)
    finally:
        ends.set()
        caller.join()
    return longest


def known_files(home: Home, files: int, runs: int) -> dict[str, object]:
    root = home.mount()
    for number in range(files):
        if number % 1000 == 0:
            (root / str(number // 1000)).mkdir()
        (root / str(number // 1000) / str(number % 1000)).touch()
    home.output(root, "sync .")
    pauses = sorted(round(longest_call(home.engine, root), 3) for _ in range(runs))
    memory = Path(f"/proc/{home.processes[root].pid}/smaps_rollup").read_text()
    figures = {
        "known entries": json.loads(os.getxattr(root, "user.daos.mount"))["known_entries"],
        "longest call, s: median, least, most": [statistics.median(pauses), pauses[0], pauses[-1]],
        "private memory of the keeper, KiB": sum(map(int, re.findall(r"Private_\w+: +(\d+)", memory))),
    }
    home.unmount(root)
    return figures


def many_homes(engine: Engine, stack: ExitStack, homes: int, runs: int) -> dict[str, object]:
    for _ in range(homes):
        (Home(engine, stack, writes_back=True).mount() / "note").write_text("mine")
    times = []
    for _ in range(runs):
        begun = time.monotonic()
        assert len(upgrade(engine, "--all")) == homes
        times.append(round(time.monotonic() - begun, 2))
    return {f"{homes} homes, s: median, least, most": [statistics.median(times), min(times), max(times)]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=100_000, help="default: 100000")
    parser.add_argument("--homes", type=int, default=100, help="default: 100")
    parser.add_argument("--runs", type=int, default=5, help="default: 5")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv, "--inside", builds.of_checkout(*builds.PACKAGES)])
    # `--all` must not reach the mounts of this machine.
    subprocess.run(["umount", "--all", "--lazy", "--types", "fuse.dfuse"], check=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        engine = Engine(folder / "engine", "--targets", "2", "--size", "4GiB", programs_folder=options.inside)
        stack.callback(engine.stop)
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "90%", "tank")
        figures = known_files(Home(engine, stack, writes_back=True), options.files, options.runs)
        print(json.dumps(figures | many_homes(engine, stack, options.homes, options.runs), indent=2))


if __name__ == "__main__":
    main()
