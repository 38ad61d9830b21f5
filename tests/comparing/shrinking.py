"""Makes a failing sequence short and plain.

Hypothesis shrinks one failure in hundreds of attempts, and each attempt here makes real calls. This takes a few dozen, so one run can
shrink all its differences.
"""

import os
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

from comparing.calls import DEFAULT, Call
from comparing.generator import ODD_NAMES


def shrink(calls: list[Call], fails: Callable[[list[Call]], bool], seconds: float) -> list[Call]:
    deadline = time.monotonic() + seconds

    def take(candidate: list[Call]) -> None:
        nonlocal calls
        if candidate != calls and time.monotonic() < deadline and fails(candidate):
            calls = candidate

    for width in (8, 3, 1):
        for end in range(len(calls), 0, -width):
            take(calls[: max(end - width, 0)] + calls[end:])
    for simpler in _simplifications():
        take([call if call.name == "fault" else simpler(call) for call in calls])
    for index in reversed(range(len(calls))):
        take(calls[:index] + calls[index + 1 :])
    return calls


def _simplifications() -> Iterator[Callable[[Call], Call]]:
    def of_paths(change: Callable[[str], str]) -> Callable[[Call], Call]:
        return lambda call: replace(
            call, path=call.path and change(call.path), to=call.to and change(call.to), target=call.target and change(call.target)
        )

    plain = {name: f"e{number}" for number, name in enumerate(ODD_NAMES)}
    yield lambda call: replace(call, caller=0)
    yield of_paths(lambda path: os.path.normpath(f"./{path}"))
    yield of_paths(lambda path: "/".join(plain.get(name, name) for name in path.split("/")))
    yield lambda call: replace(call, permissions=DEFAULT) if call.name in ("open", "mkdir", "makedirs") else call
    yield lambda call: replace(call, offset=0)
    yield lambda call: replace(call, length=min(call.length, 1))
    yield lambda call: replace(call, start=0)
