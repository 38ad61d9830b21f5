"""Random sequences of calls.

Each sequence has only some kinds of oddities, so that a fault with one kind does not hide the others.
"""

import functools
import itertools
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, TypeVar

import hypothesis
from cluster import REPOSITORY
from hypothesis import strategies
from hypothesis.configuration import set_hypothesis_home_dir

from comparing.calls import ARGUMENTS, DEFAULT, ON_OPEN_FILES, SLOTS, Call

T = TypeVar("T")

# Sequences of one run of Hypothesis. It begins a run with fresh examples, and goes on with variations of them, which find less here.
BATCH = 9
NAMES = ("a", "b", "c", "d", "scan1")
ODD_NAMES = ("scan[1]", "caf\udce9", "café", "a b", " ", "line\nfeed", "*", "a?", "-r", ".a", "%41#", "n" * 255, "n" * 256)
SPELLINGS = ("{}/", "{}//", "{}/.", "{}/..", "./{}", "/{}", "{0}/../{1}", "{2}//{1}", "{2}/./{1}", "a/../{}")
SIZES = (1, 0, 10, 100, 4095, 4096, 4097)
LARGE_SIZES = tuple(size + step for size in (256 << 10, 1 << 20) for step in (-1, 0, 1))
OPEN_MODES = ("w", "w+", "r", "r+", "a", "a", "a+", "x", "x+")
PERMISSIONS = (DEFAULT, DEFAULT, 0o600, 0o640, 0o666, 0o700, 0o777, 0o444, 0, 0o1777, 0o2775, 0o4755)
UMASKS = (0o077, 0o027, 0o002, 0, 0o022, 0o277)
# Calls that are not listed have the weight 1.
WEIGHTS = {"write_file": 5, "mkdir": 4, "open": 6, "write": 8, "read": 4, "resize": 2, "rename": 3, "move": 3, "symlink": 3}
SURROUNDINGS = ("set_group", "set_default_acl", "chattr")
# What a call should find at its `path` to succeed. Calls that are not listed take any entry.
WANTED = {
    **dict.fromkeys(("mkdir", "makedirs", "symlink", "create_file"), "new"),
    **dict.fromkeys(("open", "write_file", "append_file", "put_file", "touch"), "file or new"),
    **dict.fromkeys(("read_file", "read_range", "truncate", "unlink", "link", "copy"), "file"),
    **dict.fromkeys(("rmdir", "list", "find", "set_group", "set_default_acl"), "folder"),
    "readlink": "link",
}

set_hypothesis_home_dir(REPOSITORY / "target/hypothesis")


@functools.cache
def indices(count: int) -> strategies.SearchStrategy[int]:
    return strategies.sampled_from(range(count))


class Author:
    """Writes one sequence. It guesses which entries exist, so that most calls succeed."""

    def __init__(self, draw: strategies.DrawFn, names: Collection[str]) -> None:
        self.draw = draw
        self.has_odd_names, self.has_spellings, has_large, has_umasks, has_surroundings = (self.one_in(3) for _ in range(5))
        self.callers = self.pick(((0,), (0, 1)))
        self.sizes = SIZES + LARGE_SIZES * has_large
        left_out = {"append", *(() if has_umasks else ("umask",)), *(() if has_surroundings else SURROUNDINGS)}
        weights = {**WEIGHTS, **dict.fromkeys((*SURROUNDINGS, "umask"), 3)}
        self.names = [name for name in ARGUMENTS if name in names and name not in left_out for _ in range(weights.get(name, 1))]
        self.entries: dict[str, list[str]] = {"file": [], "folder": [], "link": []}
        self.open_files: dict[int, Call] = {}

    def pick(self, choices: Sequence[T]) -> T:
        return choices[self.draw(indices(len(choices)))]

    def one_in(self, count: int) -> bool:
        return self.draw(indices(count)) == count - 1

    def call(self, number: int) -> Call:
        name = self.pick(("mkdir", "write_file")) if number < 2 else self.pick(self.names)
        if name in ON_OPEN_FILES and not self.slots(name):
            name = "open"
        elif name == "readlink" and not self.entries["link"]:
            name = "symlink"
        call = Call(name, self.pick(self.callers), mode=self.pick(OPEN_MODES) if name == "open" else "")
        call = replace(call, **{argument: self.argument(call, argument, number) for argument in ARGUMENTS[name]})
        if name in ON_OPEN_FILES:
            opening = self.open_files[call.slot]
            call = replace(call, caller=opening.caller)
            if name == "write" and "a" in opening.mode:
                call = replace(call, name="append", offset=0)
        self.note(call)
        return replace(call, path=self.spelled(call.path), to=self.spelled(call.to))

    def slots(self, name: str) -> list[int]:
        """The open files whose mode permits a call."""
        refusing = {"read": ("w", "a", "x"), "write": ("r",), "resize": ("r",)}.get(name, ())
        return [slot for slot, opening in sorted(self.open_files.items()) if opening.mode not in refusing]

    def argument(self, call: Call, argument: str, number: int) -> Any:
        match argument:
            case "slot" if call.name == "open":
                return self.pick(range(SLOTS))
            case "slot":
                return self.pick(sorted(self.open_files) if self.one_in(12) else self.slots(call.name))
            case "path" if call.name == "open":
                return self.path({"r": "file", "x": "new"}.get(call.mode[0], "file or new"))
            case "path" if call.name == "makedirs":
                return "/".join([self.path("new"), *self.pick(((), ("a",), ("a", "b")))])
            case "path":
                return self.path(WANTED.get(call.name, "any"))
            case "to":
                return self.path("new" if call.name == "link" else self.pick(("new", "new", "file", "any")))
            case "target":
                return self.pick(("{0}", "{1}", "../{1}", "{0}/", ".")).format(path := self.path("any"), path.split("/")[-1])
            case "mode":
                return call.mode or self.pick(("i", "a", ""))
            case "permissions" if call.name == "umask":
                return self.pick(UMASKS)
            case "permissions" if call.name == "set_default_acl":
                return self.pick((0o770, 0o750, 0o700, 0o777))
            case "permissions":
                return self.pick(PERMISSIONS[2:] if call.name == "chmod" else PERMISSIONS)
            case "offset":
                return self.pick((0, 0, *self.sizes))
            case "length":
                return self.pick(self.sizes)
            case "start":
                # No two writes have the same bytes.
                return number * 101
            case _:
                return 4000 + number

    def path(self, wanted: str) -> str:
        if self.one_in(10):
            wanted = self.pick(("any", "new", "below any"))
        elif wanted == "file or new":
            wanted = self.pick(("file", "file", "new"))
        every = [path for paths in self.entries.values() for path in paths]
        if known := every if wanted == "any" else self.entries.get(wanted):
            return self.pick(known)
        names = ODD_NAMES if self.has_odd_names and self.one_in(2) else NAMES
        folder = self.pick(["", *(every + ["d", "d/d"] if wanted == "below any" else self.entries["folder"])])
        paths = [f"{folder}/{name}" if folder else name for name in names]
        return self.pick([path for path in paths if path not in every] or paths)

    def spelled(self, path: str) -> str:
        if not path or not self.has_spellings or not self.one_in(3):
            return path
        folder, _, name = path.rpartition("/")
        return self.pick(SPELLINGS).format(path, name, folder or ".")

    def note(self, call: Call) -> None:
        if call.name == "open":
            self.open_files[call.slot] = call
        elif call.name == "close":
            del self.open_files[call.slot]
        kind = next((kind for kind, paths in self.entries.items() if call.path in paths), None)
        if kind and call.to:
            self.entries[kind].append(call.to)
        if kind and call.name in ("unlink", "remove", "remove_tree", "rename", "move"):
            self.entries[kind].remove(call.path)
        elif not kind and "new" in WANTED.get(call.name, ""):
            self.entries[{"mkdir": "folder", "makedirs": "folder", "symlink": "link"}.get(call.name, "file")].append(call.path)

    def fault(self) -> Call:
        kind = self.pick(("stop", "kill", "evict"))
        return Call("fault", mode=kind, value=self.pick((0, 0, 100, 300, 1000, 3000)), length=self.pick((1300, 1300, 20)))


@strategies.composite
def _sequence(draw: strategies.DrawFn, names: Collection[str], has_faults: bool) -> list[Call]:
    author = Author(draw, names)
    calls = [author.call(number) for number in range(author.pick((8, 16, 24)))]
    for _ in range(author.pick((1, 2)) if has_faults else 0):
        calls.insert(author.pick(range(2, len(calls))), author.fault())
    return calls


def sequences(count: int, seed: int, names: Collection[str], has_faults: bool = False) -> Iterator[list[Call]]:
    """`count` sequences of the calls with these names. A larger `count` begins with the same ones."""
    batches = (_batch(seed << 32 | number, names, has_faults) for number in itertools.count())
    return itertools.islice(itertools.chain.from_iterable(batches), count)


def _batch(seed: int, names: Collection[str], has_faults: bool) -> list[list[Call]]:
    made: list[list[Call]] = []

    @hypothesis.seed(seed)
    @hypothesis.settings(
        max_examples=BATCH + 1,
        database=None,
        deadline=None,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(_sequence(names, has_faults))
    def keep(calls: list[Call]) -> None:
        made.append(calls)

    keep()
    # Hypothesis begins with the simplest example, which repeats one call.
    return made[1:]
