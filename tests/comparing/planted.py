"""Adapters with one bug each, which the comparing test must find."""

import errno
import fcntl
import os
from collections.abc import Callable
from typing import Any

from comparing.posix import Posix


class IgnoredUmask(Posix):
    def umask(self, permissions: int) -> None:
        os.umask(0o022)


class StaleAppend(Posix):
    """Appends where the file ended when it was opened, or at this caller's last append."""

    def open(self, slot: int, path: str, mode: str, permissions: int) -> None:
        super().open(slot, path, mode, permissions)
        if "a" in mode:
            fcntl.fcntl(self.files[slot], fcntl.F_SETFL, 0)


class OutageAsAbsent(Posix):
    """Reports an engine that does not answer as a missing file."""

    def __getattribute__(self, name: str) -> Any:
        found = super().__getattribute__(name)
        return _hiding_outages(found) if callable(found) else found


def _hiding_outages(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any) -> Any:
        try:
            return method(*arguments)
        except OSError as error:
            raise OSError(errno.ENOENT, "planted") if error.errno in (errno.EIO, errno.ETIMEDOUT) else error from None

    return call
