"""Files that are open for writing: Python's own buffered classes over a `daos.File`."""

import errno
import io
import os
import threading
from collections.abc import Callable
from typing import Any

from daos._places import Writing

# What a file that is also read keeps in memory. It is filled again after each jump.
_UPDATE_BUFFER_BYTES = 256 << 10
# So many bytes are worth a request of their own, and are not copied into the buffer first.
_UNBUFFERED_BYTES = 1 << 20


class RawFile(io.RawIOBase):
    """A file with a position."""

    def __init__(self, writing: Writing, name: str, mode: str) -> None:
        self._file, self.flushed, self._ended = writing
        self.name, self.mode = name, mode
        self._offset = self._file.size() if "a" in mode else 0
        self._is_in_doubt = False

    def readable(self) -> bool:
        return "+" in self.mode

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def size(self) -> int:
        return self._file.size()

    def tell(self) -> int:
        return self._offset

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if whence not in (os.SEEK_SET, os.SEEK_CUR, os.SEEK_END):
            raise OSError(errno.EINVAL, "whence is SEEK_SET, SEEK_CUR or SEEK_END")
        offset += 0 if whence == os.SEEK_SET else self._offset if whence == os.SEEK_CUR else self._file.size()
        if offset < 0:
            raise OSError(errno.EINVAL, "a position before the start of the file")
        self._offset = offset
        return offset

    def readinto(self, buffer: Any) -> int:
        room = memoryview(buffer).cast("B")
        found = memoryview(self._file.read(self._offset, len(room)))
        room[: len(found)] = found
        self._offset += len(found)
        return len(found)

    def readall(self) -> bytes:
        found = bytes(self._file.read(self._offset, max(self._file.size() - self._offset, 0)))
        self._offset += len(found)
        return found

    def write(self, data: Any) -> int:
        length = memoryview(data).nbytes
        if "a" in self.mode:
            # The buffer above offers the same bytes again, and some of them may have been appended.
            if self._is_in_doubt:
                raise OSError(errno.EIO, "an earlier append has failed, and may have stored some bytes; open the file again")
            self._is_in_doubt = True
            self._offset = self._file.append(data)
            self._is_in_doubt = False
        else:
            self._file.write(self._offset, data)
            self._offset += length
        return length

    def truncate(self, size: int | None = None) -> int:
        size = self._offset if size is None else size
        if size < 0:
            raise OSError(errno.EINVAL, "a size below 0")
        self._file.truncate(size)
        return size

    def close(self) -> None:
        if not self.closed:
            super().close()
            try:
                self._file.close()
            finally:
                self._ended()


class _OfFsspec:
    """What fsspec expects of a file beside the calls of `io`."""

    raw: Any
    fs: Any
    path: str
    blocksize: int
    # Give the file its name, or give it up, if it was opened with `autocommit=False`.
    commit: Callable[[], None]
    discard: Callable[[], None]

    @property
    def size(self) -> int:
        self.flush()
        return int(self.raw.size())

    def flush(self, force: bool = False) -> None:
        super().flush()  # type: ignore[misc]
        self.raw.flushed()


class Writer(_OfFsspec, io.BufferedWriter):
    """A file that is only written."""

    def __init__(self, raw: RawFile, buffer_size: int) -> None:
        super().__init__(raw, buffer_size)
        self._turn = threading.RLock()

    def write(self, data: Any) -> int:
        length = len(data) if type(data) is bytes else data.nbytes if type(data) is memoryview else 0
        with self._turn:
            if length < _UNBUFFERED_BYTES:
                return super().write(data)
            # Not `flush`, which would commit in a transactional container.
            io.BufferedWriter.flush(self)
            return int(self.raw.write(memoryview(data).cast("B")))


class Updater(_OfFsspec, io.BufferedRandom):
    """A file that is written and read."""


def buffered(raw: RawFile, fs: Any, block_size: int) -> Writer | Updater:
    file = Updater(raw, min(block_size, _UPDATE_BUFFER_BYTES)) if raw.readable() else Writer(raw, block_size)
    file.fs, file.path, file.blocksize = fs, raw.name, block_size
    return file
