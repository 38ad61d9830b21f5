#!/usr/bin/env python3
"""Changes, streams and mirrors on one engine, each figure beside its peer in the same round.

  bench/backup.py changes    100 changed files among 10^6, beside 10^5 and rsync; fresh, and after aggregation with cold caches
  bench/backup.py sparse     the stream of 4 KiB that have changed in 4 GiB
  bench/backup.py full       send into receive, beside daos filesystem copy
  bench/backup.py writers    a writer beside a mirror or a follower, and alone

It needs root, rsync and 20 GiB of disk. Nothing else should run meanwhile.
"""

import argparse
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Argument, Engine, wait_until

MIB = 1 << 20
FOLDERS, FILES, CHANGED = 100, 1000, 100
WRITER_SECONDS = 4
# A name, our figure, that of the peer, and the unit of both.
Figures = Iterator[tuple[str, float, float, str]]


def milliseconds(engine: Engine, *command: Argument) -> float:
    begun = time.perf_counter()
    engine.run(*command)
    return 1000 * (time.perf_counter() - begun)


def make_tree(root: Path, folders: int, data: bytes) -> Path:
    for folder in range(folders):
        (root / str(folder)).mkdir(parents=True)
        for file in range(FILES):
            (root / str(folder) / str(file)).write_bytes(data)
    return root


def make_container(engine: Engine, pool: str, size: str) -> None:
    engine.run("dmg", "pool", "create", "--size", size, pool)
    engine.run("daos", "container", "create", pool, "home", "--type", "POSIX")


def snapshot(engine: Engine, pool: str, name: object) -> None:
    engine.run("daos", "container", "create-snap", pool, "home", "--snap", f"s{name}")


def aggregate(engine: Engine, pool: str) -> None:
    """Returns when aggregation has passed all snapshots."""
    last = engine.json("daos", "container", "list-snaps", pool, "home")["snapshots"][-1]["epoch"]
    engine.run("daos", "filesystem", "put", f"daos://{pool}/home/later", input="text")
    engine.run("daos", "container", "set-prop", pool, "home", "--properties", "history:none")
    wait_until("aggregation", lambda: engine.json("daos", "container", "query", pool, "home")["space"]["oldest"] > last, 900)


def some_paths(trees: int, seed: int) -> list[str]:
    numbers = random.Random(seed).sample(range(trees * FOLDERS * FILES), CHANGED)
    return [f"{number // (FOLDERS * FILES)}/{number // FILES % FOLDERS}/{number % FILES}" for number in numbers]


def changes(engine: Engine, rounds: int) -> Figures:
    scratch, sizes = engine.folder.parent, {"large": 10, "small": 1}
    tree = make_tree(scratch / "tree", FOLDERS, b"")
    for pool, trees in sizes.items():
        make_container(engine, pool, "4GiB")
        for number in range(trees):
            engine.run("daos", "filesystem", "copy", tree, f"daos://{pool}/home/{number}")
        snapshot(engine, pool, 0)
        with engine.mounted(f"{pool}/home") as root:
            for day in range(1, 2 * rounds + 1):
                for path in some_paths(trees, day):
                    (root / path).write_bytes(os.urandom(4096))
                snapshot(engine, pool, day)

    def listed(pool: str, day: int) -> float:
        return milliseconds(
            engine, "daos", "filesystem", "changes", f"daos://{pool}/home", "--since", f"s{day - 1}", "--until", f"s{day}"
        )

    def sent(pool: str, day: int) -> float:
        return milliseconds(
            engine, "daos", "container", "send", pool, "home", "--snap", f"s{day}", "--since", f"s{day - 1}", "-o", os.devnull
        )

    for day in range(1, rounds + 1):
        yield "changes among 10^6, beside 10^5", listed("large", day), listed("small", day), "ms"
        yield "send among 10^6, beside 10^5", sent("large", day), sent("small", day), "ms"
    for pool in sizes:
        aggregate(engine, pool)
    # A heap that fits into the budget would be loaded whole, at the start.
    engine.arguments, cold = (*engine.arguments, "--memory", "16MiB"), []
    for day in range(1, 2 * rounds, 2):
        engine.stop()
        os.sync()
        Path("/proc/sys/vm/drop_caches").write_text("3")
        engine.start()
        for pool in sizes:
            engine.run("daos", "container", "list-snaps", pool, "home")
        cold.append(sent("large", day))
        yield "send among 10^6, aggregated and cold, beside 10^5", cold[-1], sent("small", day), "ms"
        yield "changes among 10^6, aggregated and cold, beside 10^5", listed("large", day + 1), listed("small", day + 1), "ms"
    # Hard links: the peer has fewer inodes to look at than two real trees would give it.
    for side in ("from", "to"):
        (scratch / side).mkdir()
        for number in range(sizes["large"]):
            engine.run("cp", "-al", tree, scratch / side / str(number))
    for day, ours in enumerate(cold):
        for path in some_paths(sizes["large"], day):
            (scratch / "from" / path).unlink()
            (scratch / "from" / path).write_bytes(os.urandom(4096))
        yield "that send, beside rsync -a", ours, milliseconds(engine, "rsync", "-a", f"{scratch}/from/", scratch / "to"), "ms"


def sparse(engine: Engine, rounds: int) -> Figures:
    make_container(engine, "tank", "90%")
    engine.run("sh", "-c", "yes | head -c 4G | daos filesystem put daos://tank/home/large")
    snapshot(engine, "tank", 0)
    with engine.mounted("tank/home") as root:
        for day in range(1, rounds + 1):
            with open(root / "large", "r+b") as file:
                os.pwrite(file.fileno(), os.urandom(4096), random.Random(day).randrange(4095 * MIB))
            snapshot(engine, "tank", day)
        for name in ("fresh", "aggregated"):
            for day in range(1, rounds + 1):
                sent = engine.json(
                    "daos", "container", "send", "tank", "home", "--snap", f"s{day}", "--since", f"s{day - 1}", "-o", os.devnull
                )
                yield f"stream of 4 KiB in 4 GiB, {name}, beside those", sent["stream_bytes"], 4096, "B"
            aggregate(engine, "tank")


def full(engine: Engine, rounds: int) -> Figures:
    scratch = engine.folder.parent
    (scratch / "large").mkdir()
    for number in range(4):
        (scratch / "large" / str(number)).write_bytes(os.urandom(MIB) * 256)
    make_tree(scratch / "small", 30, os.urandom(4096))
    for pool, name in (("small", "30,000 files of 4 KiB"), ("large", "4 files of 256 MiB")):
        make_container(engine, pool, "4GiB")
        engine.run("daos", "filesystem", "copy", scratch / pool, f"daos://{pool}/home/")
        snapshot(engine, pool, 0)
        ways = {
            "send": f"daos container send {pool} home --snap s0 | daos container receive {pool} copy",
            "copy": f"daos container create {pool} copy --type POSIX && daos filesystem copy daos://{pool}/home daos://{pool}/copy",
        }
        for number in range(rounds):
            times = {}
            for way in sorted(ways, reverse=number % 2 == 0):
                times[way] = milliseconds(engine, "sh", "-c", ways[way])
                engine.run("daos", "container", "destroy", pool, "copy")
            yield f"send into receive, {name}, beside copy", times["send"], times["copy"], "ms"


def writer_rate(folder: Path) -> float:
    folder.mkdir()
    begun, count = time.perf_counter(), 0
    while time.perf_counter() < begun + WRITER_SECONDS:
        (folder / str(count)).write_bytes(bytes(4096))
        count += 1
    return count / (time.perf_counter() - begun)


def writers(engine: Engine, rounds: int) -> Figures:
    """What runs beside the writer gets only processor time that is left, and the copy's engine does not use the writer's disk."""
    make_container(engine, "tank", "90%")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory, engine.mounted("tank/home") as root:
        other = Engine(Path(memory) / "engine", "--targets", "1", "--size", "4GiB", programs_folder=engine.programs)
        other.start()
        try:
            assert other.process
            engine.run("chrt", "--idle", "--all-tasks", "--pid", "0", other.process.pid)
            other.run("dmg", "pool", "create", "--size", "90%", "vault")
            mirror = ["daos", "container", "mirror", "tank", "home", "--to", f"{other.folder}:vault/home"]
            neighbours = {
                "mirror": [*mirror, "--every", "1s"],
                "follower": ["daos", "filesystem", "changes", "daos://tank/home", "--since", "now", "--follow"],
            }
            for number in range(rounds):
                for name, command in neighbours.items():
                    alone = writer_rate(root / f"alone-{name}-{number}")
                    engine.run(*mirror)
                    with tempfile.TemporaryFile() as output:
                        with subprocess.Popen(
                            ["chrt", "--idle", "0", *command], env=engine.environment, stdout=output
                        ) as neighbour:
                            beside = writer_rate(root / f"{name}-{number}")
                            neighbour.send_signal(signal.SIGTERM)
                        assert output.tell() > 0, f"the {name} has done nothing"
                    yield f"files of 4 KiB beside a {name}, and alone", beside, alone, "/s"
        finally:
            other.stop()


CASES: dict[str, Callable[[Engine, int], Figures]] = {case.__name__: case for case in (changes, sparse, full, writers)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scratch", default="/var/tmp", help="a folder on the disk that is measured")
    parser.add_argument("-j", "--json", action="store_true")
    arguments = parser.parse_args()
    build = [str(REPOSITORY / "scripts/build.sh"), "release", "daos-engine", "daos-cli", "dfuse"]
    programs = Path(subprocess.check_output(build, text=True).strip())
    for case in arguments.cases:
        rounds = defaultdict(list)
        with tempfile.TemporaryDirectory(dir=arguments.scratch) as folder:
            engine = Engine(Path(folder) / "engine", "--targets", "1", "--size", "12GiB", programs_folder=programs)
            try:
                engine.start()
                for name, ours, peer, unit in CASES[case](engine, arguments.rounds):
                    rounds[name, unit].append((ours, peer, ours / peer))
            finally:
                engine.stop()
                for (name, unit), figures in rounds.items():
                    ours, peer, ratio = (statistics.median(column) for column in zip(*figures, strict=True))
                    low, high = min(each[2] for each in figures), max(each[2] for each in figures)
                    row = {
                        "case": case,
                        "figure": name,
                        "unit": unit,
                        "ours": ours,
                        "peer": peer,
                        "ratio": ratio,
                        "range": [low, high],
                    }
                    text = f"{name:56}{ours:9.0f} {unit}{peer:9.0f} {unit}  {ratio:.3g} × ({low:.3g}-{high:.3g})"
                    print(json.dumps(row) if arguments.json else text, flush=True)


if __name__ == "__main__":
    main()
