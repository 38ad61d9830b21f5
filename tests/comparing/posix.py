"""The adapter of system calls: for the reference, and for mounts."""

import errno
import fcntl
import io
import os
import stat
import struct
from contextlib import ExitStack, suppress

from comparing.calls import DEFAULT
from comparing.worker import Calls, Names, Stat

FS_IOC_GETFLAGS, FS_IOC_SETFLAGS = 0x80086601, 0x40086602
FLAGS = {"": 0, "i": 0x10, "a": 0x20}


def _flags(file: int) -> int:
    return int(struct.unpack_from("i", fcntl.ioctl(file, FS_IOC_GETFLAGS, bytes(8)))[0])


def has_flag(path: str) -> bool:
    """Whether `chattr` has set `i` or `a`. It is false if the path leads nowhere."""
    with suppress(OSError), ExitStack() as stack:
        stack.callback(os.close, file := os.open(path, os.O_RDONLY))
        return bool(_flags(file) & sum(FLAGS.values()))
    return False


def set_flag(path: str, flag: str) -> None:
    """As `chattr`: sets `i` or `a`, and clears the other."""
    file = os.open(path, os.O_RDONLY)
    try:
        fcntl.ioctl(file, FS_IOC_SETFLAGS, struct.pack("q", _flags(file) & ~sum(FLAGS.values()) | FLAGS[flag]))
    finally:
        os.close(file)


def set_default_acl(path: str, permissions: int) -> None:
    """Gives a folder a default ACL with these permissions, which also names a user."""
    owner, group, others = permissions >> 6, permissions >> 3 & 7, permissions & 7
    entries = ((0x01, owner, -1), (0x02, 6, 1234), (0x04, group, -1), (0x10, group, -1), (0x20, others, -1))
    os.setxattr(
        f"{path}/", "system.posix_acl_default", struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *one) for one in entries)
    )


def _stat(found: os.stat_result) -> Stat:
    return found.st_mode, found.st_uid, found.st_gid, found.st_size, found.st_mtime


def _opened(path: str, mode: str, permissions: int = DEFAULT) -> io.FileIO:
    return io.FileIO(
        path, mode, opener=lambda path, flags: os.open(path, flags, 0o666 if permissions == DEFAULT else permissions)
    )


class Posix(Calls):
    def open(self, slot: int, path: str, mode: str, permissions: int) -> None:
        self.files[slot] = _opened(path, mode, permissions)

    def write(self, slot: int, offset: int, start: int, length: int) -> None:
        done = os.pwrite(self.files[slot].fileno(), self.data(start, length), offset)
        if done < length:
            self.write(slot, offset + done, start + done, length - done)

    def append(self, slot: int, start: int, length: int) -> None:
        self._write_all(self.files[slot], start, length)

    def _write_all(self, file: io.FileIO, start: int, length: int) -> None:
        while length:
            done = os.write(file.fileno(), self.data(start, length))
            start, length = start + done, length - done

    def read(self, slot: int, offset: int, length: int) -> bytes:
        return os.pread(self.files[slot].fileno(), length, offset)

    def resize(self, slot: int, length: int) -> None:
        os.ftruncate(self.files[slot].fileno(), length)

    def size(self, slot: int) -> int:
        return os.fstat(self.files[slot].fileno()).st_size

    def write_file(self, path: str, start: int, length: int, mode: str = "w") -> None:
        with _opened(path, mode) as file:
            self._write_all(file, start, length)

    def append_file(self, path: str, start: int, length: int) -> None:
        self.write_file(path, start, length, "a")

    def read_file(self, path: str) -> bytes:
        with io.FileIO(path) as file:
            return file.readall()

    def read_many(self, path: str, length: int) -> None:
        for number in range(length):
            self.read_file(f"{path}/{number}")

    def mkdir(self, path: str, permissions: int) -> None:
        os.mkdir(path, 0o777 if permissions == DEFAULT else permissions)

    def makedirs(self, path: str, permissions: int) -> None:
        os.makedirs(path, 0o777 if permissions == DEFAULT else permissions, exist_ok=True)

    def makedirs_with_one_mode(self, path: str, permissions: int) -> None:
        """As Rust's `DirBuilder`."""
        try:
            self.mkdir(path, permissions)
        except FileNotFoundError:
            self.makedirs_with_one_mode(os.path.dirname(path.rstrip("/")), permissions)
            self.makedirs(path, permissions)
        except OSError:
            if not os.path.isdir(path):
                raise

    def remove(self, path: str) -> None:
        (os.rmdir if stat.S_ISDIR(os.lstat(path).st_mode) else os.unlink)(path)

    def remove_tree(self, path: str) -> None:
        """As `rm -r`, which goes on after an error. It never empties the target of a link."""
        if not stat.S_ISDIR(os.lstat(path).st_mode) or os.path.islink(path.rstrip("/")):
            return os.unlink(path)
        if os.path.basename(path.rstrip("/")) in (".", ".."):
            raise OSError(errno.EINVAL, "'.' and '..' cannot be removed")
        # The path may lead through an entry that is about to go.
        path, errors = os.path.realpath(path), []
        for name in os.listdir(path):
            try:
                self.remove_tree(f"{path}/{name}")
            except OSError as error:
                errors.append(error)
        if errors:
            raise errors[0]
        os.rmdir(path)

    def move(self, path: str, to: str) -> None:
        os.rename(path, f"{to}/{os.path.basename(path.rstrip('/'))}" if os.path.isdir(to) else to)

    def link(self, path: str, to: str) -> None:
        os.link(path, to, follow_symlinks=False)

    def utime(self, path: str, value: int) -> None:
        os.utime(path, (value, value))

    def stat(self, path: str) -> Stat:
        return _stat(os.stat(path))

    def lstat(self, path: str) -> Stat:
        return _stat(os.lstat(path))

    def list(self, path: str) -> Names:
        return os.listdir(path)

    def set_group(self, path: str, value: int) -> None:
        os.chown(f"{path}/", -1, value)
        os.chmod(path, 0o2775)

    set_default_acl = staticmethod(set_default_acl)
    chattr = staticmethod(set_flag)
    truncate = staticmethod(os.truncate)
    rmdir = staticmethod(os.rmdir)
    unlink = staticmethod(os.unlink)
    rename = staticmethod(os.rename)
    symlink = staticmethod(os.symlink)
    readlink = staticmethod(os.readlink)
    chmod = staticmethod(os.chmod)
