"""Removing and moving trees without following symbolic links."""

import errno
from typing import Any

from daos._walks import GuardedWalks


class LinksAsFiles(GuardedWalks):
    """A view of a `DaosFileSystem`, for one call, in which a link at the end of a path is a file.

    The generic `rm` and `copy` of fsspec were written for stores without links, and walk into whatever `info` calls a folder.
    On this view they keep their rules for patterns, lists and depths, and stop at links.
    """

    protocol = "daos"
    cachable = False

    def __init__(self, fs: Any) -> None:
        super().__init__()
        self._fs = fs
        # The target of each source that was copied.
        self._copied: dict[str, str] = {}

    def info(self, path: str, **options: Any) -> dict[str, Any]:
        info: dict[str, Any] = self._fs._own_info(path)
        return {**info, "type": "file"} if info["type"] == "link" else info

    def lexists(self, path: str, **options: Any) -> bool:
        return bool(self._fs.lexists(path))

    def _is_pattern(self, path: str) -> bool:
        return bool(self._fs._removes_by_pattern(path))

    def ls(self, path: str, detail: bool = True, **options: Any) -> Any:
        if not self._fs.islink(path):
            return self._fs.ls(path, detail=detail)
        return [self.info(path) if detail else self._strip_protocol(path)]

    def glob(self, path: str, maxdepth: int | None = None, **options: Any) -> Any:
        # As in a shell, `link/*` names the entries of the link's target.
        return self._fs.glob(path, maxdepth=maxdepth, **options)

    def rm_file(self, path: str) -> None:
        self._fs.rm_file(path)

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        self.refuse_dots(path)
        super().rm(path, recursive=recursive, maxdepth=maxdepth)

    def cp_file(self, path1: str, path2: str, **options: Any) -> None:
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if source == target:
            return
        self._fs._copy_to_move(source, target)
        self._copied[source] = target

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> None:
        """Copies, then removes exactly what was copied. The generic `mv` expands `path1` again, and may find more."""
        self.refuse_dots(path1)
        if path1 == path2:
            return
        if isinstance(path2, str) and self._fs.islink(path2) and self._fs.isdir(path2):
            path2 += "/"
        self.copy(path1, path2, recursive=recursive, maxdepth=maxdepth, on_error="raise")
        if not self._copied and isinstance(path1, str) and not recursive and self.isdir(path1):
            raise IsADirectoryError(errno.EISDIR, "a folder moves to another container only with recursive=True", path1)
        for source in sorted(self._copied.keys() - self._copied.values(), reverse=True):
            try:
                self.rm_file(source)
            except OSError as error:
                # The folder holds a target of the move, or a file that has arrived meanwhile.
                if error.errno != errno.ENOTEMPTY:
                    raise

    def refuse_dots(self, paths: Any) -> None:
        """`link/.` is the link's target, and would be emptied before its own removal fails."""
        for path in paths if isinstance(paths, (list, tuple, set)) else [paths]:
            if self._strip_protocol(path).rpartition("/")[2] in (".", ".."):
                raise OSError(errno.EINVAL, "'.' and '..' cannot be removed or moved; name the folder itself", path)
