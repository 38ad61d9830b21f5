"""The table of intended differences from a local folder, with the sentences of the manual.

It has at most 15 rows. None may lose data, widen a mode or hide an error.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import PurePath

from comparing.calls import RECENT, Call
from comparing.posix import has_flag


@dataclass(frozen=True)
class Case:
    """A call that the reference has not made yet."""

    call: Call
    # The reference's folder.
    folder: str
    # The inode numbers of the reference's open files.
    open_files: frozenset[int]
    # The mode in which the call's slot was opened.
    open_mode: str = ""

    @property
    def path(self) -> str:
        return f"{self.folder}/{self.call.path}"

    @property
    def new_path(self) -> str:
        return f"{self.folder}/{self.call.to or self.call.path}".rstrip("/")

    @property
    def breaks_open_mode(self) -> bool:
        return "+" not in self.open_mode and (self.call.name == "read") != (self.open_mode == "r")

    @property
    def moves_link_onto_target(self) -> bool:
        is_link = self.call.name == "move" and os.path.islink(self.path) and os.path.isfile(self.path)
        return is_link and self._is_same(self.new_path)

    def _is_same(self, other: str) -> bool:
        return os.path.exists(other) and os.path.samefile(self.path, other)

    @property
    def is_protected(self) -> bool:
        paths = (self.path.rstrip("/"), self.new_path)
        return any(map(has_flag, (*paths, *map(os.path.dirname, paths))))

    @property
    def is_roundabout(self) -> bool:
        texts = list(self.call.paths)
        ways = [way for place in (self.path, self.new_path) for way in PurePath(place).parents]
        if any(os.path.islink(way) and not os.path.exists(way) for way in ways):
            return True
        for place in self.path, self.new_path:
            for _ in range(8):
                if os.path.islink(place):
                    texts.append(os.readlink(place))
                    place = os.path.join(os.path.dirname(place), texts[-1]).rstrip("/")
        return any(text.endswith(("/", ".")) or ".." in text.split("/") or len(text) > 255 for text in texts)

    @property
    def is_open(self) -> bool:
        # fsspec makes the folder before a `..`.
        place = os.path.realpath(self.new_path)
        return os.path.isfile(place) and os.stat(place).st_ino in self.open_files

    @property
    def is_in_old_folder(self) -> bool:
        place = os.path.realpath(self.new_path)
        return os.path.isfile(place) and os.stat(os.path.dirname(place)).st_mtime < RECENT


@dataclass(frozen=True)
class Intended:
    """A row applies to the `calls` of `interfaces` for which `when` holds. If it has no other field, they are left out."""

    sentence: str
    interfaces: str
    calls: str
    when: Callable[[Case], object] = lambda _: True
    # The interface may fail with one of these errors, and must then change nothing.
    errors: str = ""
    # The reference makes this call instead.
    instead: str = ""
    # If both sides fail alike, the interface may have done less than the reference.
    may_do_less: bool = False
    # If both sides fail, their errors may differ. But a path that exists is not reported as absent.
    may_fail_otherwise: bool = False

    @property
    def is_compared(self) -> bool:
        return bool(self.errors or self.instead or self.may_do_less or self.may_fail_otherwise)


LIBRARIES = "rust dfs dfs_sys python"
OPENING_IN_C = "open write_file read_file"
MAKING_IN_FSSPEC = "open write_file append_file create_file put_file touch copy move"

TABLE = (
    Intended(
        "C has no appends: `O_APPEND` fails with `ENOTSUP`.",
        "dfs dfs_sys",
        "open append",
        lambda case: "a" in case.call.mode or case.call.name == "append",
        errors="ENOTSUP",
    ),
    Intended(
        "In Rust and C, making a folder with its parents gives the requested mode to the parents too.",
        "rust dfs_sys daos",
        "makedirs",
        instead="makedirs_with_one_mode",
    ),
    Intended(
        "A call that fails may leave fewer new parent folders behind.",
        f"{LIBRARIES} daos fsspec",
        f"makedirs {MAKING_IN_FSSPEC}",
        may_do_less=True,
    ),
    Intended(
        "A recursive removal may end at the first entry that `chattr` protects.",
        f"{LIBRARIES} daos fsspec mount",
        "remove_tree",
        may_do_less=True,
    ),
    Intended(
        "A call that fails for two reasons may report the other one than Linux does."
        " That needs `chattr`, a long name, a broken link, `..` or a final slash.",
        f"{LIBRARIES} daos fsspec mount",
        f"rename rmdir unlink remove remove_tree link mkdir makedirs symlink truncate {MAKING_IN_FSSPEC}",
        lambda case: case.is_protected or case.is_roundabout,
        may_fail_otherwise=True,
    ),
    Intended(
        "As in the original DAOS, C fails with `EINVAL` if it opens a folder as a file, or moves a file onto a folder."
        " So does `dfs_open` of a link.",
        "dfs dfs_sys",
        f"{OPENING_IN_C} rename",
        lambda case: os.path.isdir(case.new_path) or os.path.islink(case.path),
        errors="EINVAL",
    ),
    Intended(
        "In Rust, C and `daos.Mount`, every open file can be read. In Rust it can be written too; C refuses that with `EPERM`.",
        LIBRARIES,
        "read write append resize",
        lambda case: case.breaks_open_mode,
    ),
    Intended(
        "`daos filesystem` refuses to replace a file by a link to it. It takes only UTF-8 in arguments, but any name in a tree.",
        "daos",
        "write_file append_file read_file mkdir makedirs list remove remove_tree move lstat",
        lambda case: case.moves_link_onto_target or any("\udc80" <= letter <= "\udcff" for letter in "".join(case.call.paths)),
    ),
    Intended(
        "fsspec's `rm` and `rm_file` remove an empty folder, also without `recursive`.",
        "fsspec",
        "unlink remove",
        lambda case: os.path.isdir(case.path) and not os.path.islink(case.path.rstrip("/")),
        instead="rmdir",
    ),
    Intended(
        "fsspec's `mv` within a container is one rename. If that fails, it does not copy and remove instead."
        " It replaces a file in a target folder, but never by a link to that file.",
        "fsspec",
        "move",
        instead="move_without_copying",
    ),
    Intended(
        'fsspec\'s `mode="create"` refuses a broken link, as `open` with `x` does.',
        "fsspec",
        "create_file",
        lambda case: os.path.islink(case.new_path) and not os.path.exists(case.new_path),
        errors="EEXIST",
    ),
    Intended(
        "If the parent of a new file is a file, fsspec raises `NotADirectoryError` instead of `FileExistsError`.",
        "fsspec",
        MAKING_IN_FSSPEC,
        lambda case: os.path.isfile(os.path.dirname(case.new_path)),
        errors="ENOTDIR",
    ),
    Intended(
        "fsspec's `rm` and `mv` refuse a path that ends with `.` or `..`.",
        "fsspec",
        "remove remove_tree move",
        lambda case: any(os.path.basename(path.rstrip("/")) in (".", "..") for path in case.call.paths),
        errors="EINVAL EBUSY",
    ),
    Intended(
        "fsspec's `rm` and `mv` take a path with `*` or `?` for a pattern, unless it exists.",
        "fsspec",
        "remove remove_tree move",
        lambda case: {"*", "?"} & set(case.call.path) and not os.path.lexists(case.path.rstrip("/")),
    ),
    Intended(
        "fsspec's `pipe_file`, `put_file` and `cp_file` replace a file whole."
        " Its open files keep the old bytes, and its folder gets a new time.",
        "fsspec",
        "write_file put_file copy",
        lambda case: case.is_open or case.is_in_old_folder,
    ),
)


def rows_for(interface: str, case: Case) -> list[Intended]:
    return [
        row for row in TABLE if interface in row.interfaces.split() and case.call.name in row.calls.split() and row.when(case)
    ]
