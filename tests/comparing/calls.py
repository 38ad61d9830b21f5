"""File calls, their answers, and the protocol in which adapters get and give them.

A request is one line: the call's name, then its `ARGUMENTS`. Numbers are decimal, and strings are `x` and their bytes in hexadecimal.
An answer is the line `STATUS LENGTH`, then so many bytes: the result, or an error's message. `STATUS` is 0, an errno, or the name of an
exception without one. Names in a result end with a zero byte each. The result of `stat` is `MODE UID GID SIZE MTIME_SECONDS`.

The data of a write is `length` bytes from `start` on of a file of random bytes, which each adapter reads when it starts.

For benchmarks, a request that begins with `+` is parsed and queued without an answer. `run` makes the queued calls, and answers with
the first error.
"""

import errno
import os
import stat
import zlib
from dataclasses import dataclass, fields

# The caller that works through a mount of its own, for calls that the interface under test lacks.
OUTSIDER = 2
# As `permissions`: the interface's default.
DEFAULT = -1
SLOTS = 4
SOURCE_BYTES = 17 << 20
# `utime` sets only times before this one. Later ones come from a clock, and are all alike.
RECENT = 1_500_000_000

ARGUMENTS = {
    # `mode` is that of Python's `open`, without `b`.
    "open": ("slot", "path", "mode", "permissions"),
    "write": ("slot", "offset", "start", "length"),
    "append": ("slot", "start", "length"),
    "read": ("slot", "offset", "length"),
    "resize": ("slot", "length"),
    "size": ("slot",),
    "close": ("slot",),
    "write_file": ("path", "start", "length"),
    "append_file": ("path", "start", "length"),
    "create_file": ("path", "start", "length"),
    "put_file": ("path", "start", "length"),
    "read_file": ("path",),
    "read_range": ("path", "offset", "length"),
    # The files `0`, `1`, … of a folder, `length` of them.
    "read_many": ("path", "length"),
    "truncate": ("path", "length"),
    "touch": ("path",),
    "copy": ("path", "to"),
    "mkdir": ("path", "permissions"),
    "makedirs": ("path", "permissions"),
    "makedirs_with_one_mode": ("path", "permissions"),
    "rmdir": ("path",),
    "unlink": ("path",),
    # As remove(3), `rm -r` and `mv`.
    "remove": ("path",),
    "remove_tree": ("path",),
    "move": ("path", "to"),
    "move_without_copying": ("path", "to"),
    "rename": ("path", "to"),
    "symlink": ("target", "path"),
    "readlink": ("path",),
    "link": ("path", "to"),
    "chmod": ("path", "permissions"),
    "utime": ("path", "value"),
    "stat": ("path",),
    "lstat": ("path",),
    "exists": ("path",),
    "isdir": ("path",),
    "isfile": ("path",),
    "list": ("path",),
    "find": ("path",),
    "umask": ("permissions",),
    # Gives a folder the group `value` and the set-group-ID bit.
    "set_group": ("path", "value"),
    "set_default_acl": ("path", "permissions"),
    # `mode` is `i`, `a` or empty.
    "chattr": ("path", "mode"),
    # Opens pool and container again, and forgets all open files.
    "connect": (),
    "run": (),
    # No adapter gets this one. It hits the next call: see `faults`.
    "fault": ("mode", "value", "length"),
}
ON_OPEN_FILES = frozenset({"write", "append", "read", "resize", "size", "close"})
READING = frozenset(
    [
        "read",
        "size",
        "read_file",
        "read_range",
        "read_many",
        "readlink",
        "stat",
        "lstat",
        "exists",
        "isdir",
        "isfile",
        "list",
        "find",
    ]
)


@dataclass(frozen=True, repr=False)
class Call:
    """`path` and `to` start at the folder of the sequence. Its `repr` can be pasted into a test."""

    name: str
    caller: int = 0
    slot: int = 0
    target: str = ""
    path: str = ""
    to: str = ""
    mode: str = ""
    permissions: int = DEFAULT
    offset: int = 0
    start: int = 0
    length: int = 0
    value: int = 0

    @property
    def paths(self) -> list[str]:
        return [getattr(self, name) for name in ("path", "to") if name in ARGUMENTS[self.name]]

    def request(self, folder: str) -> bytes:
        words = [self.name]
        for name in ARGUMENTS[self.name]:
            value = f"{folder}/{getattr(self, name)}" if name in ("path", "to") else getattr(self, name)
            words.append(f"x{os.fsencode(value).hex()}" if isinstance(value, str) else str(value))
        return f"{' '.join(words)}\n".encode()

    def __repr__(self) -> str:
        words = [repr(self.name)]
        for field in fields(self)[1:]:
            if (value := getattr(self, field.name)) != field.default:
                words.append(f"{field.name}={oct(value) if field.name == 'permissions' else ascii(value)}")
        return f"Call({', '.join(words)})".replace("n" * 256, "' + 'n' * 256 + '").replace("n" * 255, "' + 'n' * 255 + '")


@dataclass(frozen=True)
class Answer:
    """`error` is empty, or a name such as `ENOENT` or `ValueError`. With an error `payload` is its message."""

    error: str
    payload: bytes

    @classmethod
    def parse(cls, status: str, payload: bytes) -> "Answer":
        return cls("" if status == "0" else errno.errorcode.get(int(status), status) if status.isdigit() else status, payload)

    @property
    def means_absent(self) -> bool:
        return self.error in ("ENOENT", "ENOTDIR")

    def meaning(self, call: Call) -> str:
        """The part of the answer on which all interfaces must agree."""
        if self.error:
            return self.error
        if call.name in ("stat", "lstat"):
            mode, uid, gid, size, mtime = map(int, self.payload.split())
            return f"{stat.filemode(mode)} {uid}:{gid} size {0 if stat.S_ISDIR(mode) else size} time {shown_time(mtime)}"
        if call.name in ("list", "find"):
            return str(sorted(self.payload.split(b"\0")[:-1]))
        return shown_bytes(self.payload) if call.name in READING else "success"


def shown_time(seconds: float) -> str:
    return "recent" if seconds >= RECENT else str(int(seconds))


def shown_bytes(data: bytes) -> str:
    return repr(data) if len(data) <= 24 else f"{len(data)} bytes with CRC {zlib.crc32(data):08x}"
