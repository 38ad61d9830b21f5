#!/usr/bin/env python3
"""Shuffled samples of 4 to 110 KB through `daos.pydaos.torch.Dataset`, beside the same files read through a mount.

Each pass has two workers, a restarted engine, and a new mount or connection. Listing the files is not timed.
It needs root and PyTorch. DAOS_PROGRAMS names the build; without it a release build is made.
"""

import argparse
import importlib
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine, lay_out_python_package

FOLDERS = 20


class MountedFiles:
    def __init__(self, paths: list[Path]) -> None:
        self.paths = paths

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, index: int) -> int:
        with open(self.paths[index], "rb", buffering=0) as file:
            return len(file.read())


def samples_per_second(dataset: Any, total_bytes: int) -> float:
    loader = importlib.import_module("torch.utils.data").DataLoader(
        dataset, batch_size=64, shuffle=True, num_workers=2, collate_fn=sum, multiprocessing_context="fork"
    )
    begun = time.perf_counter()
    assert sum(loader) == total_bytes
    return len(dataset) / (time.perf_counter() - begun)


def measure(engine: Engine, tree: Path, samples: int, rounds: int) -> None:
    names, chance, total_bytes = [f"{number % FOLDERS}/{number}" for number in range(samples)], random.Random(0), 0
    for name in names:
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        total_bytes += (tree / name).write_bytes(chance.randbytes(chance.randint(4000, 110_000)))
    engine.run("dmg", "pool", "create", "--size", "90%", "tank")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run("daos", "filesystem", "copy", tree, "daos://tank/home/samples")
    os.sync()
    rows = []
    for _ in range(rounds):
        engine.stop()
        engine.start()
        with importlib.import_module("daos.pydaos.torch").Dataset("tank", "home", "/samples", transform_fn=len) as dataset:
            ours = samples_per_second(dataset, total_bytes)
        engine.stop()
        engine.start()
        with engine.mounted("tank/home") as root:
            peer = samples_per_second(MountedFiles([root / "samples" / name for name in names]), total_bytes)
        rows.append((ours, peer, ours / peer))
    for name, column in zip(["Dataset, samples/s", "mount, samples/s", "ratio"], zip(*rows, strict=True), strict=True):
        print(f"{name}: {statistics.median(column):.2f} ({min(column):.2f} to {max(column):.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--samples", type=int, default=20_000, help="default: 20000")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    options = parser.parse_args()
    build = [f"{REPOSITORY}/scripts/build.sh", "release", "daos-engine", "daos-cli", "dfuse", "daos-python"]
    programs = Path(subprocess.check_output(build, text=True).strip())
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        lay_out_python_package(Path(folder), programs)
        sys.path.insert(0, folder)
        size = f"{1 + options.samples // 5000}GiB"
        engine = Engine(Path(folder, "engine"), "--targets", "1", "--size", size, programs_folder=programs)
        os.environ["DAOS_DIR"] = str(engine.folder)
        try:
            engine.start()
            measure(engine, Path(folder, "tree"), options.samples, options.rounds)
        finally:
            engine.stop()


if __name__ == "__main__":
    main()
