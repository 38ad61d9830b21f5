"""What an image must hold. Nothing here uses the programs under test.

The manifest is stored in the image as JSON. Released images never change, so fields may be added here, but not changed.
"""

import zlib
from typing import Any, Literal, NotRequired, TypedDict

POOL = "tank"
# The name of a container's newest state. All other states are named after their snapshots.
PRESENT = "present"
SECTOR_BYTES = 512

# The seed and the length of some `content`.
Value = tuple[int, int]
# The offset, seed and length of a write. A later extent covers an earlier one. Seed 0 is a hole.
Extent = tuple[int, int, int]


class Entry(TypedDict):
    """A file, folder or symbolic link. A missing attribute was never set, and is not compared."""

    type: Literal["file", "folder", "link"]
    size: NotRequired[int]
    extents: NotRequired[list[Extent]]
    target: NotRequired[str]
    mode: NotRequired[int]
    uid: NotRequired[int]
    gid: NotRequired[int]
    atime_ns: NotRequired[int]
    mtime_ns: NotRequired[int]
    xattrs: NotRequired[dict[str, Value]]
    # The entries with one number are hard links to one file.
    link_group: NotRequired[int]


class State(TypedDict):
    """A container at one epoch. Objects are keyed by ID, and entries by path."""

    kvs: dict[str, dict[str, Value]]
    documents: dict[str, dict[str, dict[str, Value]]]
    arrays: dict[str, list[Extent]]
    tree: dict[str, Entry]


class Container(TypedDict):
    states: dict[str, State]
    snapshots: dict[str, int]


class Answer(TypedDict):
    """What a command answered when the image was made. Later programs may add keys."""

    command: list[str]
    response: Any


class S3Answer(TypedDict):
    """What a request of boto3 got when the image was made. Later gateways may add keys."""

    operation: str
    arguments: dict[str, Any]
    response: Any
    body: list[Value]


class Upload(TypedDict):
    id: str
    parts: list[Value]


class EditedObject(TypedDict):
    """An object whose bytes a mount has changed."""

    body: list[Value]
    former_etag: str


class S3(TypedDict):
    # The ID and the secret of the keys `root`, `valid` and `revoked`.
    keys: dict[str, list[str]]
    answers: list[S3Answer]
    # Both are keyed by the object's key.
    uploads: dict[str, Upload]
    edited: dict[str, EditedObject]


class Manifest(TypedDict):
    engines: int
    # The highest version of the store's format among the targets. It is 0 on drives, which `ddb` cannot read.
    store_format: int
    seeds_used: int
    containers: dict[str, Container]
    answers: list[Answer]
    # The snapshots of `home` that the image has as files NAME.stream. Each stream is based on the one before.
    streams: NotRequired[list[str]]
    # The epoch of `source` that a mirror was sending when it was killed.
    mirror_round: NotRequired[int]
    # The vpools of which a replica was on its way from the drained engine to another one.
    moving_vpools: NotRequired[list[int]]
    # The roles of each drive, by its UUID.
    drives: NotRequired[dict[str, list[str]]]
    # The size of each drive, by its UUID. One of them has grown.
    drive_bytes: NotRequired[dict[str, int]]
    # The highest version of the heap's format among the targets, like `store_format`.
    heap_format: NotRequired[int]
    # The engines to which the metadata has moved.
    metadata_replicas: NotRequired[list[int]]
    # Limits by `KIND NAME`: those of the pool, and those within the container `counted`.
    hard_quotas: NotRequired[dict[str, dict[str, int]]]
    metadata_budgets: NotRequired[dict[str, int]]
    soft_quotas: NotRequired[dict[str, dict[str, int | None]]]
    s3: NotRequired[S3]
    # The lines of each engine's audit log, by the name of its folder.
    audit_logs: NotRequired[dict[str, list[str]]]
    # The containers as a copy had them when it fell behind.
    reverted: NotRequired[dict[str, Container]]


def content(seed: int, length: int) -> bytes:
    """Bytes that compress well, although each sector of each seed differs from the others."""
    if seed == 0:
        return bytes(length)
    words = (zlib.crc32(b"%d %d" % (seed, sector)).to_bytes(4, "little") for sector in range(length // SECTOR_BYTES + 1))
    return b"".join(((word + b"img") * 74)[:SECTOR_BYTES] for word in words)[:length]


def joined(values: list[Value]) -> bytes:
    return b"".join(content(*value) for value in values)


def windows(extents: list[Extent], size: int) -> list[tuple[int, bytes]]:
    """The offsets and bytes to compare: all that was written, and the nearby part of each hole."""
    margin = 64 << 10
    ranges: list[list[int]] = []
    for offset, _, length in sorted([*extents, (0, 0, 0), (size, 0, 0)], key=lambda extent: extent[0]):
        start, end = max(offset - margin, 0), min(offset + length + margin, size)
        if ranges and start <= ranges[-1][1]:
            ranges[-1][1] = max(ranges[-1][1], end)
        elif start < end:
            ranges.append([start, end])
    found = []
    for start, end in ranges:
        window = bytearray(end - start)
        for offset, seed, length in extents:
            if start <= offset < end:
                data = content(seed, length)[: end - offset]
                window[offset - start : offset - start + len(data)] = data
        found.append((start, bytes(window)))
    return found
