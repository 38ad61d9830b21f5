"""The table of intended differences from a local folder, with the sentences of the manual.

It has at most 15 rows. None may lose data, widen a mode or hide an error.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass

from comparing.calls import Call


@dataclass(frozen=True)
class Case:
    """A call that the reference has not made yet."""

    call: Call
    # The reference's folder.
    folder: str
    # The inode numbers of the reference's open files.
    open_files: frozenset[int]

    @property
    def path(self) -> str:
        return f"{self.folder}/{self.call.path}"

    @property
    def to(self) -> str:
        return f"{self.folder}/{self.call.to}"

    @property
    def is_open(self) -> bool:
        return os.path.isfile(self.path) and os.stat(self.path).st_ino in self.open_files


@dataclass(frozen=True)
class Intended:
    """A row applies to the `calls` of `interfaces` for which `when` holds. With neither `error` nor `instead`, they are not compared."""

    sentence: str
    interfaces: str
    calls: str
    when: Callable[[Case], object] = lambda _: True
    # The interface may fail with this error, and must then change nothing.
    error: str = ""
    # The reference makes this call instead.
    instead: str = ""


LIBRARIES = "rust dfs dfs_sys python"

TABLE = (
    Intended(
        "C has no appends: `O_APPEND` fails with `ENOTSUP`.",
        "dfs dfs_sys",
        "open",
        lambda case: "a" in case.call.mode,
        error="ENOTSUP",
    ),
    Intended(
        "Making a folder with its parents gives the requested mode to the parents too.",
        f"{LIBRARIES} daos",
        "makedirs",
        instead="makedirs_with_one_mode",
    ),
)


def rows_for(interface: str, case: Case) -> list[Intended]:
    return [row for row in TABLE if interface in row.interfaces.split() and case.call.name in row.calls.split() and row.when(case)]
