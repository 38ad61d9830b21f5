#!/usr/bin/env python3
"""Each file call through each interface: its requests, and the processor time of client and engine, beside Rust.

  bench/interfaces.py                                   the release build of this checkout
  bench/interfaces.py --only read_file --rounds 9       the rows with this text in their names

It uses the adapters of the comparing test, and one engine in memory. It needs root. Nothing else should run meanwhile.
Run it with the Python of `scripts/venv.sh`, which has fsspec.

| Calls | Goal for the processor time |
|---|---|
| of 1 MiB or more | 1.2 times Rust's |
| small ones of C | 1.3 times Rust's |
| small ones of Python and fsspec | Rust's, plus twice that of fsspec's local file system |

Mounts and the command line have no goal. A mount serves repeated reads from its cache. In the names of rows, `d` is the number of
folders above the file. `read_file` is fsspec's `cat_file`, `read_many` its `cat` of a list, and `write_file` its `pipe_file`.
"""

import argparse
import itertools
import json
import os
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import builds
from rigs import MIB, PACKAGES, Rig, process_seconds

# isort: split
# `rigs` has put tests/ on the path.
from comparing.adapters import Adapter, Launcher
from comparing.calls import READING, Call
from comparing.interfaces import INTERFACES, LOCAL_FSSPEC, Interface

PROGRAMS = ("daos_engine", "daos", "dmg", "dfuse", "file_calls", builds.LIBRARY, "lib_daos.so")
REQUESTS = re.compile(r'module="(?:object|pool|container|management)".* (\d+)$', re.MULTILINE)
# For the requests that follow a close, and for the end of the engine's polling.
SETTLING_SECONDS = 0.05
# An interface that lacks a call is timed with the one that does the same here.
SUBSTITUTES = {"unlink": "remove", "rmdir": "remove", "rename": "move", "lstat": "stat"}
FOLDER = "/case"
RUST = INTERFACES["rust"]
PEER = replace(LOCAL_FSSPEC, call_names=f"{LOCAL_FSSPEC.call_names} symlink chmod")
WITH_READ_MANY = ("rust", "python", "fsspec", "mount", PEER.name)
# Each call of the command line starts a process.
COMMANDS_MAX = 20
SIZES = {"100 B": 100, "10 KB": 10_000, "1 MiB": MIB, "16 MiB": 16 * MIB}


@dataclass(frozen=True)
class Case:
    """`calls` gives the calls of one repetition by its number. `before` prepares the folder, and `each` one repetition.

    With a `mode`, the folder's `file` is open meanwhile.
    """

    name: str
    calls: Callable[[int], Sequence[Call]]
    before: Sequence[Call] = ()
    each: Callable[[int], Sequence[Call]] = lambda _: ()
    mode: str = ""
    repetitions: int = 1000
    is_large: bool = False
    # Figures are those of one file.
    files: int = 1
    fsspec_requests_max: float | None = None

    @property
    def only_reads(self) -> bool:
        return all(call.name in READING for call in self.calls(0))


@dataclass
class Row:
    """`seconds` and `requests` are those of one call. The goals are upper limits."""

    call: str
    interface: str
    seconds: float
    requests: float
    ratio: float | None = None
    seconds_goal: float | None = None
    requests_goal: float | None = None


def data_cases(size: str, length: int) -> Iterator[Case]:
    def case(name: str, call: Callable[[int], Call], *before: Call, mode: str = "") -> Case:
        return Case(
            f"{name}, {size}", lambda number: [call(number)], before, mode=mode, repetitions=repetitions, is_large=length >= MIB
        )

    repetitions, filled = min(1000, 64 * MIB // length), Call("write_file", path="file", length=length)
    yield case("write_file, new", lambda number: replace(filled, path=str(number)))
    yield case("write_file, replacing", lambda _: filled, filled)
    yield case("read_file", lambda _: Call("read_file", path="file"), filled)
    yield case("write", lambda number: Call("write", offset=number * length, length=length), mode="w")
    yield case("append", lambda _: Call("append", length=length), mode="a")
    yield case("read", lambda _: Call("read", length=length), filled, mode="r")


def name_cases() -> Iterator[Case]:
    def case(call: Call, maker: str = "") -> Case:
        def numbered(number: int) -> list[Call]:
            return [replace(call, path=str(number), to=f"{number}-new")]

        return Case(call.name, numbered, each=lambda number: [Call(maker, path=str(number), length=100)] if maker else [])

    opening = case(Call("open", mode="r"), "write_file")
    yield replace(opening, name="open, close", calls=lambda number: [*opening.calls(number), Call("close")])
    for call in (Call("lstat"), Call("chmod", permissions=0o600), Call("rename"), Call("unlink")):
        yield case(call, "write_file")
    yield from (case(Call("symlink", target="target")), case(Call("mkdir")), case(Call("rmdir"), "mkdir"))


def cases() -> Iterator[Case]:
    for size, length in SIZES.items():
        yield from data_cases(size, length)
    yield from name_cases()
    for depth in (1, 4):
        # The case's own folder is the first one.
        folders = [Call("mkdir", path="d/" * level + "d") for level in range(depth - 1)]
        read = Call("read_file", path="d/" * (depth - 1) + "file")
        name, before = f"read_file, 10 KB, d = {depth}", [*folders, replace(read, name="write_file", length=10_000)]
        yield Case(name, _always(read), before, fsspec_requests_max=depth + 3)
    for count, repetitions in ((10, 300), (1000, 5)):
        files = [Call("write_file", path=str(number), length=10_000) for number in range(count)]
        yield Case(f"list, {count:,} names", _always(Call("list", path=".")), files, repetitions=repetitions)
    many = _always(Call("read_many", path=".", length=len(files)))
    yield Case("read_many, each of 1,000 files of 10 KB", many, files, repetitions=1, files=len(files), fsspec_requests_max=2.3)


def _always(call: Call) -> Callable[[int], list[Call]]:
    return lambda _: [call]


class Meter:
    def __init__(self, stack: ExitStack, programs: Path) -> None:
        self.rig = Rig(stack, programs, "local", targets=1)
        self.rig.populate("blocks")
        # Client and engine both poll, so a call costs much more while they share a processor.
        first, *others = sorted(os.sched_getaffinity(0))
        for thread in Path(f"/proc/{self.rig.engines[0]}/task").iterdir():
            os.sched_setaffinity(int(thread.name), [first])
        os.sched_setaffinity(0, others or [first])
        self.launcher = Launcher(self.rig.system, self.rig.folder / "adapters")
        # Reading the metrics may count too.
        self.own_requests = -self.requests() + self.requests()

    def requests(self) -> int:
        metrics = self.rig.system.run("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count")
        return sum(map(int, REQUESTS.findall(metrics.stdout)))

    def seconds(self, adapter: Adapter, interface: Interface) -> float:
        """The processor time of the adapter, of its commands or its mount, and of the engine."""
        time.sleep(SETTLING_SECONDS)
        engines = self.rig.engines if interface.way != "folder" else []
        return sum(map(process_seconds, {adapter.process.pid, adapter.client, *engines})) + adapter.children_seconds()

    def rows(self, case: Case, interfaces: Sequence[Interface], rounds: int) -> list[Row]:
        """Interfaces take turns, so that a drift of the machine hits all alike. The first round only warms up."""
        with ExitStack() as stack:
            home = self.launcher.container(stack)
            local = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=self.rig.folder)))
            adapters = {
                interface: self.launcher.start(stack, interface.adapter, interface.way, local if interface is PEER else home)
                for interface in interfaces
                if has(interface, case)
            }
            figures: dict[Interface, list[tuple[float, float]]] = {interface: [] for interface in adapters}
            prepared: set[Interface] = set()
            for _, interface in itertools.product(range(rounds + 1), adapters):
                # Rust prepares the folder for all interfaces to the container.
                maker = PEER if interface is PEER else RUST
                if interface not in figures:
                    continue
                if maker not in prepared:
                    each = (call for number in range(case.repetitions) for call in case.each(number))
                    make(adapters[maker], maker, [Call("mkdir"), *case.before, *each])
                    prepared.add(maker)
                try:
                    figures[interface].append(self.measure(case, interface, adapters[interface]))
                except CallFailed as error:
                    print(f"{case.name} through {interface.name}: {error}", file=sys.stderr)
                    del figures[interface]
                if not case.only_reads:
                    make(adapters[maker], maker, [Call("remove_tree")])
                    prepared.remove(maker)
        return [
            Row(case.name, interface.name, *map(statistics.median, zip(*measured[1:], strict=True)))
            for interface, measured in figures.items()
        ]

    def measure(self, case: Case, interface: Interface, adapter: Adapter) -> tuple[float, float]:
        """The processor time and the requests of one call."""
        repetitions = min(case.repetitions, COMMANDS_MAX) if interface.name == "daos" else case.repetitions
        if case.mode:
            make(adapter, interface, [Call("open", path="file", mode=case.mode)])
        queue(adapter, interface, [call for number in range(repetitions) for call in case.calls(number)])
        time.sleep(SETTLING_SECONDS)
        requests, seconds = self.requests(), self.seconds(adapter, interface)
        run(adapter)
        seconds, requests = self.seconds(adapter, interface) - seconds, self.requests() - requests - self.own_requests
        if case.mode:
            make(adapter, interface, [Call("close")])
        count = repetitions * case.files
        return seconds / count, 0 if interface is PEER else requests / count


class CallFailed(Exception):
    pass


def queue(adapter: Adapter, interface: Interface, calls: Sequence[Call]) -> None:
    adapter.queue([replace(call, name=name_in(interface, call)) for call in calls], FOLDER)


def run(adapter: Adapter) -> None:
    if (answer := adapter.ask(Call("run"))).error:
        raise CallFailed(f"{answer.error} {answer.payload.decode(errors='replace')}")


def make(adapter: Adapter, interface: Interface, calls: Sequence[Call]) -> None:
    queue(adapter, interface, calls)
    run(adapter)


def name_in(interface: Interface, call: Call) -> str:
    """The name of a call in an interface. It is empty if the interface lacks the call."""
    if call.name == "read_many":
        return call.name if interface.name in WITH_READ_MANY else ""
    return next((name for name in (call.name, SUBSTITUTES.get(call.name, "")) if name in interface.calls), "")


def has(interface: Interface, case: Case) -> bool:
    # C lacks appends, though its adapter takes the call.
    return all(name_in(interface, call) for call in case.calls(0)) and (case.mode != "a" or "append_file" in interface.calls)


def add_goals(case: Case, rows: Sequence[Row]) -> None:
    seconds = {row.interface: row.seconds for row in rows}
    for row in rows:
        if row.interface == "fsspec":
            row.requests_goal = case.fsspec_requests_max
        if not (rust := seconds.get("rust")) or row.interface == PEER.name:
            continue
        row.ratio = row.seconds / rust
        if row.interface in ("dfs", "dfs_sys"):
            row.seconds_goal = rust * (1.2 if case.is_large else 1.3)
        elif row.interface in ("python", "fsspec") and PEER.name in seconds:
            row.seconds_goal = rust * 1.2 if case.is_large else rust + 2 * seconds[PEER.name]


def time_cell(row: Row) -> str:
    if row.ratio is None or row.interface == "rust":
        return f"{row.seconds * 1e6:,.0f} µs"
    if row.seconds_goal is None:
        return f"{row.ratio:.2f}"
    cell = f"{row.ratio:.2f} ({row.seconds_goal / row.seconds * row.ratio:.2f})"
    return f"**{cell}**" if row.seconds > row.seconds_goal else cell


def requests_cell(row: Row) -> str:
    cell = f"{row.requests:.1f}"
    if row.requests_goal is None:
        return cell
    return ("**{} ({:g})**" if float(cell) > row.requests_goal else "{} ({:g})").format(cell, row.requests_goal)


def print_table(title: str, rows: Sequence[Row], columns: Sequence[str], cell: Callable[[Row], str]) -> None:
    cells = {(row.call, row.interface): cell(row) for row in rows}
    print(f"{title} Goals are in brackets, and missed ones are bold.\n")
    print(f"| Call | {' | '.join(columns)} |\n|---|{'--:|' * len(columns)}")
    for call in dict.fromkeys(row.call for row in rows):
        print(f"| {call} | {' | '.join(cells.get((call, column), '') for column in columns)} |")
    print()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="the rows with one of these texts in their names")
    parser.add_argument("--interfaces", nargs="+", choices=INTERFACES, default=list(INTERFACES), help="beside Rust")
    parser.add_argument("--rounds", type=int, default=3, help="figures are the medians of so many")
    parser.add_argument("-j", "--json", action="store_true", help="one object for each call and interface")
    arguments = parser.parse_args()
    chosen = [case for case in cases() if any(text in case.name for text in arguments.only)]
    if not chosen or arguments.rounds < 1:
        parser.error("nothing to measure: check --only and --rounds")
    names = list(dict.fromkeys(["rust", *arguments.interfaces]))
    programs = builds.programs_of(builds.of_checkout(*PACKAGES), PROGRAMS)
    table = []
    with ExitStack() as stack:
        meter = Meter(stack, programs)
        for case in chosen:
            rows = meter.rows(case, [*(INTERFACES[name] for name in names), PEER], arguments.rounds)
            add_goals(case, rows)
            table += rows
            if arguments.json:
                print(*(json.dumps(asdict(row)) for row in rows), sep="\n", flush=True)
    if not arguments.json:
        print_table("Processor time of client and engine, as a multiple of Rust's.", table, [*names, PEER.name], time_cell)
        print_table("Requests.", table, names, requests_cell)


if __name__ == "__main__":
    main()
