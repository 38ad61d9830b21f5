"""The adapters of fsspec: for its local file system, which is the reference, and for ours."""

import os
import shutil
from pathlib import Path
from typing import Any

from fsspec.implementations.local import LocalFileSystem  # type: ignore[import-untyped, unused-ignore]

from comparing.worker import Calls, Names, Stat


class Local(Calls):
    def __init__(self, source: Path, place: str) -> None:
        super().__init__(source, place)
        self.fs = self.file_system()
        self.upload = source.with_name(f"upload-{os.getpid()}")
        self.uploaded: tuple[int, int] | None = None

    def file_system(self) -> Any:
        return LocalFileSystem(auto_mkdir=True)

    def open(self, slot: int, path: str, mode: str, _permissions: int) -> None:
        self.files[slot] = self.fs.open(path, f"{mode}b")

    def write(self, slot: int, offset: int, start: int, length: int) -> None:
        if self.files[slot].tell() != offset:
            self.files[slot].seek(offset)
        self.append(slot, start, length)

    def append(self, slot: int, start: int, length: int) -> None:
        self.files[slot].write(self.data(start, length))
        self.files[slot].flush()

    def read(self, slot: int, offset: int, length: int) -> Any:
        # A seek to the end drops the buffer of Python's files, which does not show the changes of others.
        self.size(slot)
        self.files[slot].seek(offset)
        return self.files[slot].read(length)

    def resize(self, slot: int, length: int) -> None:
        self.files[slot].truncate(length)

    def size(self, slot: int) -> Any:
        return self.files[slot].seek(0, os.SEEK_END)

    def write_file(self, path: str, start: int, length: int) -> None:
        self.fs.pipe_file(path, self.data(start, length))

    def create_file(self, path: str, start: int, length: int) -> None:
        self.fs.pipe_file(path, self.data(start, length), mode="create")

    def append_file(self, path: str, start: int, length: int) -> None:
        with self.fs.open(path, "ab") as file:
            file.write(self.data(start, length))

    def put_file(self, path: str, start: int, length: int) -> None:
        if self.uploaded != (start, length):
            self.upload.write_bytes(self.data(start, length))
            self.uploaded = start, length
        self.fs.put_file(str(self.upload), path)

    def read_file(self, path: str) -> Any:
        return self.fs.cat_file(path)

    def read_range(self, path: str, offset: int, length: int) -> Any:
        return self.fs.cat_file(path, offset, offset + length)

    def read_many(self, path: str, length: int) -> None:
        self.fs.cat([f"{path}/{number}" for number in range(length)])

    def touch(self, path: str) -> None:
        self.fs.touch(path, truncate=False)

    def copy(self, path: str, to: str) -> None:
        self.fs.cp_file(path, to)

    def mkdir(self, path: str, _permissions: int) -> None:
        self.fs.mkdir(path, create_parents=False)

    def makedirs(self, path: str, _permissions: int) -> None:
        self.fs.makedirs(path, exist_ok=True)

    def rmdir(self, path: str) -> None:
        self.fs.rmdir(path)

    def unlink(self, path: str) -> None:
        self.fs.rm_file(path)

    def remove(self, path: str) -> None:
        self.fs.rm(path)

    def remove_tree(self, path: str) -> None:
        self.fs.rm(path, recursive=True)

    def move(self, path: str, to: str) -> None:
        self.fs.mv(path, to, recursive=True)

    def move_without_copying(self, path: str, to: str) -> None:
        """The local `mv`, but `shutil.move` would copy after any error of `rename`."""
        path, to = path.rstrip("/"), to.rstrip("/")
        os.makedirs(os.path.dirname(to), exist_ok=True)
        is_same = os.path.exists(path) and os.path.exists(to) and os.path.samefile(path, to) and not os.path.islink(path)
        is_same |= os.path.lexists(path) and os.path.lexists(to) and os.path.samestat(os.lstat(path), os.lstat(to))
        if os.path.isdir(to) and not is_same:
            to = f"{to}/{os.path.basename(path)}"
        if (
            os.path.islink(path)
            and os.path.isfile(path)
            and os.path.lexists(to)
            and os.path.samestat(os.stat(path), os.lstat(to))
        ):
            raise shutil.SameFileError(to)
        os.rename(path, to)

    def symlink(self, target: str, path: str) -> None:
        self.fs.symlink(target, path)

    def chmod(self, path: str, permissions: int) -> None:
        self.fs.chmod(path, permissions)

    def stat(self, path: str) -> Stat:
        info = self.fs.info(path)
        return info["mode"], info["uid"], info["gid"], info["size"], info["mtime"]

    def exists(self, path: str) -> Any:
        return self.fs.exists(path)

    def isdir(self, path: str) -> Any:
        return self.fs.isdir(path)

    def isfile(self, path: str) -> Any:
        return self.fs.isfile(path)

    def list(self, path: str) -> Names:
        return [name.rpartition("/")[2] for name in self.fs.ls(path, detail=False)]

    def find(self, path: str) -> Names:
        return [os.path.relpath(name, self.fs._strip_protocol(path)) for name in self.fs.find(path, withdirs=True)]


class Daos(Local):
    def file_system(self) -> Any:
        from daos.filesystem import DaosFileSystem

        kind: Any = DaosFileSystem
        return kind()

    def open(self, slot: int, path: str, mode: str, _permissions: int) -> None:
        # What is read ahead does not show the changes of others.
        self.files[slot] = self.fs.open(path, f"{mode}b", cache_type="none")
