"""The table of intended differences from a local folder, with the sentences of the manual.

It has at most 15 rows. None may lose data, widen a mode or hide an error.
"""

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass

from comparing.calls import Call
from comparing.posix import has_flag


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
    def new_path(self) -> str:
        return f"{self.folder}/{self.call.to or self.call.path}".rstrip("/")

    @property
    def lookup_error(self) -> int | None:
        try:
            os.stat(self.path.rstrip("/"))
        except OSError as error:
            return error.errno
        return None

    @property
    def is_protected(self) -> bool:
        paths = (self.path.rstrip("/"), self.new_path)
        return any(map(has_flag, (*paths, *map(os.path.dirname, paths))))

    @property
    def is_open(self) -> bool:
        return os.path.isfile(self.new_path) and os.stat(self.new_path).st_ino in self.open_files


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

    @property
    def is_compared(self) -> bool:
        return bool(self.errors or self.instead or self.may_do_less)


LIBRARIES = "rust dfs dfs_sys python"
OPENING_IN_C = "open write_file read_file"
MAKING_IN_FSSPEC = "open write_file append_file create_file put_file touch copy move"

TABLE = (
    Intended(
        "C has no appends: `O_APPEND` fails with `ENOTSUP`.",
        "dfs dfs_sys",
        "open",
        lambda case: "a" in case.call.mode,
        errors="ENOTSUP",
    ),
    Intended(
        "Making a folder with its parents gives the requested mode to the parents too.",
        f"{LIBRARIES} daos",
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
        "If `chattr` forbids a removal or rename that would fail anyway, the call may report that other error instead of `EPERM`.",
        f"{LIBRARIES} daos fsspec mount",
        "rename move rmdir unlink remove",
        lambda case: case.is_protected,
        errors="ENOTDIR EISDIR ENOTEMPTY",
    ),
    Intended(
        "Rust's `remove_tree` takes only folders, as `shutil.rmtree` does. For a file or link it fails with `ENOTDIR`.",
        "rust",
        "remove_tree",
        lambda case: os.path.isfile(case.path) or os.path.islink(case.path.rstrip("/")),
        errors="ENOTDIR",
    ),
    Intended(
        "Opening a folder as a file in C fails with `EINVAL`, instead of `EISDIR`.",
        "dfs dfs_sys",
        OPENING_IN_C,
        lambda case: os.path.isdir(case.path),
        errors="EINVAL",
    ),
    Intended(
        "`dfs_open` of a file fails with `EINVAL` if the name is a link. `dfs_lookup` and `dfs_sys_open` follow links.",
        "dfs",
        OPENING_IN_C,
        lambda case: os.path.islink(case.path),
        errors="EINVAL",
    ),
    Intended(
        "fsspec's `mv` within a container is one rename. If that fails, it does not copy and remove instead.",
        "fsspec",
        "move",
        instead="move_without_copying",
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
        "fsspec raises an error for a name that is too long, or a loop of links, where its local file system reports no file.",
        "fsspec",
        "exists isdir isfile find copy",
        lambda case: case.lookup_error in (errno.ENAMETOOLONG, errno.ELOOP),
        errors="ENAMETOOLONG ELOOP",
    ),
    Intended(
        "fsspec's `pipe_file` and `put_file` replace a file whole. Its open files and other hard links may keep the old bytes.",
        "fsspec",
        "write_file put_file",
        lambda case: case.is_open or os.path.isfile(case.new_path) and os.stat(case.new_path).st_nlink > 1,
    ),
)


def rows_for(interface: str, case: Case) -> list[Intended]:
    return [
        row for row in TABLE if interface in row.interfaces.split() and case.call.name in row.calls.split() and row.when(case)
    ]
