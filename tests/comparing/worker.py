"""The process of an adapter in Python: python -m comparing.worker MODULE:CLASS SOURCE PLACE

Each method of the class is a call. `SOURCE` is the file of random bytes, and `PLACE` is `POOL/CONTAINER`.
"""

import errno
import functools
import importlib
import os
import shutil
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

# fsspec raises some of these without a number.
ERRNOS: dict[type[Exception], int] = {
    FileNotFoundError: errno.ENOENT,
    FileExistsError: errno.EEXIST,
    IsADirectoryError: errno.EISDIR,
    NotADirectoryError: errno.ENOTDIR,
    PermissionError: errno.EPERM,
    shutil.Error: errno.EEXIST,
}
# Mode, owner, group, size, and the time of the last change.
Stat = tuple[int, int, int, int, float]
Names = Iterable[str]


class Calls:
    """What all adapters in Python share."""

    def __init__(self, source: Path, place: str) -> None:
        self.source, self.place = memoryview(source.read_bytes()), place
        self.files: dict[int, Any] = {}

    def data(self, start: int, length: int) -> memoryview:
        return self.source[start : start + length]

    def umask(self, permissions: int) -> None:
        os.umask(permissions)

    def close(self, slot: int) -> None:
        self.files.pop(slot).close()


def encoded(result: Any) -> bytes:
    match result:
        case None:
            return b""
        case str() | int():
            return os.fsencode(str(result))
        case tuple():
            return " ".join(str(int(number)) for number in result).encode()
        case list():
            return b"".join(os.fsencode(name) + b"\0" for name in result)
        case _:
            return bytes(result)


def status_of(error: Exception) -> int | str:
    return getattr(error, "errno", None) or ERRNOS.get(type(error)) or type(error).__name__


def serve(calls: Calls) -> None:
    queue: list[Callable[[], Any]] = []

    def run() -> None:
        try:
            for call in queue:
                call()
        finally:
            queue.clear()

    for line in sys.stdin:
        name, *words = line.split()
        arguments = [os.fsdecode(bytes.fromhex(word[1:])) if word[0] == "x" else int(word) for word in words]
        if name[0] == "+":
            queue.append(functools.partial(getattr(calls, name[1:]), *arguments))
            continue
        method = run if name == "run" else getattr(calls, name)
        status: int | str
        try:
            status, payload = 0, encoded(method(*arguments))
        except Exception as error:  # noqa: BLE001
            status, payload = status_of(error), ascii(error).encode()
        sys.stdout.buffer.write(f"{status} {len(payload)}\n".encode() + payload)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    module, kind = sys.argv[1].split(":")
    serve(getattr(importlib.import_module(f"comparing.{module}"), kind)(Path(sys.argv[2]), sys.argv[3]))
