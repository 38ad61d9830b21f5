"""The adapter of `daos.Mount`."""

from contextlib import suppress
from pathlib import Path
from typing import Any

import daos

from comparing.calls import DEFAULT
from comparing.worker import Calls, Names, Stat


def _stat(entry: daos.Entry) -> Stat:
    return entry.mode, entry.uid, entry.gid, entry.size, entry.mtime


def _given(name: str, permissions: int) -> dict[str, int]:
    return {} if permissions == DEFAULT else {name: permissions}


class Library(Calls):
    def __init__(self, source: Path, place: str) -> None:
        super().__init__(source, place)
        self.client = daos.connect()
        self.connect()

    def connect(self) -> None:
        for slot in tuple(self.files):
            with suppress(OSError):
                self.close(slot)
        pool, container = self.place.split("/")
        self.pool = self.client.pool(pool)
        self.container = self.pool.open(container)
        self.mount: Any = self.container.mount()

    def open(self, slot: int, path: str, mode: str, permissions: int) -> None:
        self.files[slot] = self.mount.open(path, mode, **_given("permissions", permissions))

    def write(self, slot: int, offset: int, start: int, length: int) -> None:
        self.files[slot].write(offset, self.data(start, length))

    def append(self, slot: int, start: int, length: int) -> None:
        self.files[slot].append(self.data(start, length))

    def read(self, slot: int, offset: int, length: int) -> Any:
        return self.files[slot].read(offset, length)

    def resize(self, slot: int, length: int) -> None:
        self.files[slot].truncate(length)

    def size(self, slot: int) -> Any:
        return self.files[slot].size()

    def write_file(self, path: str, start: int, length: int) -> None:
        with self.mount.open(path, "w") as file:
            file.write(0, self.data(start, length))

    def append_file(self, path: str, start: int, length: int) -> None:
        with self.mount.open(path, "a") as file:
            file.append(self.data(start, length))

    def read_file(self, path: str) -> Any:
        return self.mount.read(path)

    def read_many(self, path: str, length: int) -> None:
        self.mount.read_many([f"{path}/{number}" for number in range(length)])

    def mkdir(self, path: str, permissions: int) -> None:
        self.mount.mkdir(path, **_given("mode", permissions))

    def makedirs(self, path: str, permissions: int) -> None:
        self.mount.makedirs(path, **_given("mode", permissions))

    def rmdir(self, path: str) -> None:
        self.mount.rmdir(path)

    def unlink(self, path: str) -> None:
        self.mount.unlink(path)

    def rename(self, path: str, to: str) -> None:
        self.mount.rename(path, to)

    def symlink(self, target: str, path: str) -> None:
        self.mount.symlink(target, path)

    def readlink(self, path: str) -> Any:
        return self.mount.readlink(path)

    def link(self, path: str, to: str) -> None:
        self.mount.link(path, to)

    def chmod(self, path: str, permissions: int) -> None:
        self.mount.chmod(path, permissions)

    def utime(self, path: str, value: int) -> None:
        self.mount.utime(path, value, value)

    def stat(self, path: str) -> Stat:
        return _stat(self.mount.stat(path))

    def lstat(self, path: str) -> Stat:
        return _stat(self.mount.stat(path, follow=False))

    def list(self, path: str) -> Names:
        return [entry.name for entry in self.mount.list(path)]
