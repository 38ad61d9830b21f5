"""Replays the log of the kernel's `dm-log-writes`.

It holds a write back until a flush has covered it, unless the write has FUA. So each prefix of the log is a disk that a power loss
can leave. A mark is entered at once.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import BinaryIO

MAGIC = 0x6A736677736872
FLUSH, FUA, DISCARD, MARK = 1, 2, 4, 8
HEADER = struct.Struct("<QQQI")
ENTRY = struct.Struct("<QQQQ")


@dataclass(frozen=True)
class Step:
    """An entry that was just replayed."""

    is_durable: bool
    """It is a flush, or a write with FUA."""
    is_flush: bool
    mark: str | None


def replay(log: BinaryIO, disk: BinaryIO) -> Iterator[Step]:
    """Writes the entries to `disk`, one for each step."""
    magic, _version, entries, sector_bytes = HEADER.unpack(log.read(HEADER.size))
    if magic != MAGIC:
        raise ValueError("this is no log of dm-log-writes")
    log.seek(sector_bytes)
    for _ in range(entries):
        head = log.read(sector_bytes)
        sector, sectors, flags, text_bytes = ENTRY.unpack_from(head)
        disk.seek(sector * sector_bytes)
        disk.write(bytes(sectors * sector_bytes) if flags & DISCARD else log.read(sectors * sector_bytes))
        disk.flush()
        text = head[ENTRY.size : ENTRY.size + text_bytes].rstrip(b"\0").decode() if flags & MARK else None
        yield Step(bool(flags & (FLUSH | FUA)), bool(flags & FLUSH), text)
