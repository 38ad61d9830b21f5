"""The generic walks and patterns of fsspec, for a file system that can fail, and whose names may look like patterns."""

import errno
import os
from collections.abc import Callable, Iterator
from glob import has_magic
from typing import Any

from fsspec.implementations.local import make_path_posix  # type: ignore[import-untyped, unused-ignore]
from fsspec.spec import AbstractFileSystem  # type: ignore[import-untyped, unused-ignore]
from fsspec.utils import other_paths, stringify_path  # type: ignore[import-untyped, unused-ignore]

Info = dict[str, Any]

# The errors that say that a path leads nowhere. fsspec itself takes every error for that.
ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)


def found(look: Callable[[str], Info], path: str) -> Info | None:
    """What `look` says of a path, or None if the path leads nowhere."""
    try:
        return look(path)
    except OSError as error:
        _unless_absent(error)
        return None


def _unless_absent(error: OSError) -> None:
    if error.errno not in ABSENT:
        raise error


class GuardedWalks(AbstractFileSystem):  # type: ignore[misc]
    """`find`, `glob`, `du`, `copy` and `rm` of fsspec rest on `walk`, `isdir`, `isfile` and `expand_path`."""

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if type(path) is not str:
            if isinstance(path, list):
                return [cls._strip_protocol(one) for one in path]
            path = stringify_path(path)
        path = path.removeprefix("daos://").removeprefix("daos::").strip("/")
        if "//" in path or "./" in path:
            *folders, last = path.split("/")
            path = "/".join([*(name for name in folders if name not in ("", ".")), last])
        return path

    def exists(self, path: str, **options: Any) -> bool:
        return found(self.info, path) is not None

    def isdir(self, path: str) -> bool:
        return (found(self.info, path) or {}).get("type") == "directory"

    def isfile(self, path: str) -> bool:
        return (found(self.info, path) or {}).get("type") == "file"

    def walk(
        self,
        path: str,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: Any = "omit",
        _entered: dict[tuple[str, ...], str] | None = None,
        **options: Any,
    ) -> Iterator[Any]:
        """Omits only folders that are not there. The generic one would also follow a forged second entry of a folder without end."""
        # The generic walk hands its options on to the walks of subfolders.
        entered = {} if _entered is None else _entered
        path, on_error = self._strip_protocol(path), _unless_absent if on_error == "omit" else on_error
        try:
            folder = self._folder_at(path)
        except OSError as error:
            if not callable(on_error):
                raise
            on_error(error)
            return
        if folder:
            first = entered.get(folder, path)
            # Otherwise it has moved during the walk.
            if first != path and self._folder_at(first) == folder == self._folder_at(path):
                raise OSError(errno.EUCLEAN, f"a second entry of the folder {first}, so the folders are no tree", path)
            entered[folder] = path
        yield from super().walk(path, maxdepth, topdown, on_error, _entered=entered, **options)

    def _folder_at(self, path: str) -> tuple[str, ...] | None:
        """The pool, container and inode number of a folder."""
        info = found(self.info, path) or {}
        return (*path.split("/")[:2], str(info["ino"])) if info.get("type") == "directory" and "ino" in info else None

    def _is_pattern(self, path: str) -> bool:
        """A name that is there means itself."""
        return has_magic(path) and not self.lexists(path)

    def expand_path(self, path: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> list[str]:
        paths = self._strip_protocol([path] if isinstance(path, (str, os.PathLike)) else list(path))
        are_literal = options.pop("assume_literal", False)
        patterns = set() if are_literal else set(filter(self._is_pattern, paths))
        expanded: set[str] = set()
        for some, literal in (patterns, False), (set(paths) - patterns, True):
            try:
                expanded.update(super().expand_path(list(some), recursive, maxdepth, assume_literal=literal, **options))
            except FileNotFoundError:
                continue
        if not expanded:
            raise FileNotFoundError(errno.ENOENT, "no such file or directory", ", ".join(paths))
        return sorted(expanded)

    def _pairs(self, source: Any, target: Any, recursive: bool, maxdepth: int | None, is_folder: Callable[[str], bool]) -> Any:
        """The sources and targets of a copy, as lists if the generic one would take the name of its source for a pattern."""
        source, target = stringify_path(source), stringify_path(target)
        if not (isinstance(source, str) and isinstance(target, str) and has_magic(source)) or self._is_pattern(source):
            return source, target
        sources = self.expand_path(source, recursive, maxdepth)
        if not recursive or maxdepth is not None:
            sources = [one for one in sources if not self.isdir(one)]
        comes_into = (target.endswith("/") or is_folder(target)) and not source.endswith("/")
        return sources, other_paths(sources, target, exists=comes_into) if sources else []

    def copy(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> None:
        super().copy(*self._pairs(path1, path2, recursive, maxdepth, self.isdir), recursive, maxdepth, **options)

    def get(self, rpath: Any, lpath: Any, recursive: bool = False, *arguments: Any, **options: Any) -> None:
        local = make_path_posix(lpath) if isinstance(lpath, (str, os.PathLike)) else lpath
        super().get(
            *self._pairs(rpath, local, recursive, options.get("maxdepth"), os.path.isdir), recursive, *arguments, **options
        )
