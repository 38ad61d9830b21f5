"""Walks that end, whatever the entries of folders say."""

import errno
from collections.abc import Iterator
from typing import Any

from fsspec.spec import AbstractFileSystem  # type: ignore[import-untyped, unused-ignore]


class GuardedWalks(AbstractFileSystem):  # type: ignore[misc]
    """`find`, `glob`, `du`, `copy` and `rm` of fsspec rest on `walk`, which follows a forged second entry of a folder without end."""

    def walk(
        self, path: str, *arguments: Any, _entered: dict[tuple[str, ...], str] | None = None, **options: Any
    ) -> Iterator[Any]:
        # The generic walk hands its options on to the walks of subfolders.
        entered = {} if _entered is None else _entered
        path = self._strip_protocol(path)
        if folder := self._folder_at(path):
            first = entered.get(folder, path)
            # Otherwise it has moved during the walk.
            if first != path and self._folder_at(first) == folder == self._folder_at(path):
                raise OSError(errno.EUCLEAN, f"a second entry of the folder {first}, so the folders are no tree", path)
            entered[folder] = path
        yield from super().walk(path, *arguments, _entered=entered, **options)

    def _folder_at(self, path: str) -> tuple[str, ...] | None:
        """The pool, container and inode number of a folder."""
        try:
            info = self.info(path)
        except OSError:
            return None
        return (*path.split("/")[:2], str(info["ino"])) if info["type"] == "directory" and "ino" in info else None
