"""Runs many sequences through one interface, and reports their differences."""

import itertools
import threading
from collections.abc import Generator, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from queue import SimpleQueue

from comparing.adapters import Launcher
from comparing.calls import Call
from comparing.comparison import Difference, compare
from comparing.generator import sequences
from comparing.interfaces import OUTSIDE, Interface
from comparing.shrinking import shrink
from comparing.stage import Stage, unsupported_locally

# Sequences mostly wait for the leases of mounts, so a long search runs several at once. Faults would hit all of them.
STAGES_MAX, SEQUENCES_PER_STAGE_MIN = 6, 100


@dataclass(frozen=True)
class Finding:
    interface: str
    difference: Difference
    calls: list[Call]

    def __str__(self) -> str:
        calls = "".join(f"    {call},\n" for call in self.calls)
        return f"### {self.interface}: {self.difference.kind}\n\n{self.difference.description}\n\n{calls}"


def search(
    launcher: Launcher,
    interface: Interface,
    count: int,
    seed: int,
    has_faults: bool = False,
    stories: Iterable[list[Call]] = (),
    shrinking_seconds: float = 20,
) -> Generator[Finding, None, None]:
    """One finding for each kind of difference in `stories` and `count` random sequences."""
    names = (interface.calls | OUTSIDE) - unsupported_locally()
    waiting = itertools.chain(stories, sequences(count, seed, names, has_faults))
    stages = 1 if has_faults else min(count // SEQUENCES_PER_STAGE_MIN + 1, STAGES_MAX)
    seen: set[str] = set()
    findings: SimpleQueue[Finding | None] = SimpleQueue()
    lock, ended = threading.Lock(), threading.Event()

    def next_sequence() -> list[Call] | None:
        with lock:
            return None if ended.is_set() else next(waiting, None)

    def is_new(kind: str) -> bool:
        with lock:
            is_new = kind not in seen
            seen.add(kind)
            return is_new and not ended.is_set()

    def work() -> None:
        try:
            with closing(Stage(launcher, interface, has_faults)) as stage:
                while calls := next_sequence():
                    if not (difference := compare(stage, calls)):
                        continue
                    # A second run names the first call that leaves another tree. With faults it would take another course.
                    earliest = None if has_faults else compare(stage, calls, after_each_call=True)
                    finding = Finding(interface.name, earliest or difference, calls)
                    if is_new(finding.difference.kind):
                        findings.put(_shrunk(stage, finding, bool(earliest), shrinking_seconds))
        finally:
            findings.put(None)

    with ThreadPoolExecutor(stages) as threads:
        try:
            workers = [threads.submit(work) for _ in range(stages)]
            for _ in workers:
                yield from iter(findings.get, None)
            for worker in workers:
                worker.result()
        finally:
            ended.set()


def _shrunk(stage: Stage, finding: Finding, after_each_call: bool, seconds: float) -> Finding:
    latest = finding.difference

    def fails(calls: list[Call]) -> bool:
        nonlocal latest
        found = compare(stage, calls, after_each_call)
        if not found or found.kind != finding.difference.kind:
            return False
        latest = found
        return True

    calls = shrink(finding.calls, fails, seconds)
    return Finding(finding.interface, latest, calls)
