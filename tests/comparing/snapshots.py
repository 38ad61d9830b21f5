"""The state of a tree, and the first thing in which two states differ."""

import errno
import os
import stat
from collections.abc import Iterator
from typing import NamedTuple

from comparing.calls import shown_bytes, shown_time


class Entry(NamedTuple):
    kind: str
    mode: str
    owner: str
    # The bytes of a file, or the target of a link.
    contents: bytes
    links: int
    acls: str
    time: str


Snapshot = dict[str, Entry]


def snapshot(root: str, with_acls: bool) -> Snapshot:
    return dict(_entries(root, ".", with_acls))


def _entries(path: str, name: str, with_acls: bool) -> Iterator[tuple[str, Entry]]:
    found = os.lstat(path)
    kind, contents, links = "folder", b"", found.st_nlink
    if stat.S_ISLNK(found.st_mode):
        kind, contents = "link", os.fsencode(os.readlink(path))
    elif stat.S_ISDIR(found.st_mode):
        links = 1
        for child in os.listdir(path):
            yield from _entries(f"{path}/{child}", f"{name}/{child}", with_acls)
    else:
        with open(path, "rb", buffering=0) as file:
            kind, contents = "file", file.readall()
    acls = f"{_acl(path, 'access')}/{_acl(path, 'default')}" if with_acls and kind != "link" else ""
    mode, owner = f"{stat.S_IMODE(found.st_mode):04o}", f"{found.st_uid}:{found.st_gid}"
    yield name, Entry(kind, mode, owner, contents, links, acls, shown_time(found.st_mtime))


def _acl(path: str, kind: str) -> str:
    """The permissions of each entry, one digit each."""
    try:
        return "".join(map(str, os.getxattr(path, f"system.posix_acl_{kind}")[6::8]))
    except OSError as error:
        if error.errno != errno.ENODATA:
            raise
        return "none"


def mismatch(expected: Snapshot, found: Snapshot) -> tuple[str, str] | None:
    """The kind of the first difference, and its description."""
    for name in sorted(expected.keys() ^ found.keys()):
        kind = f"a {expected[name].kind} is missing" if name in expected else f"a {found[name].kind} too many"
        return kind, f"{name!a}: {kind}"
    for field in Entry._fields:
        for name in sorted(expected):
            values = getattr(expected[name], field), getattr(found[name], field)
            if values[0] != values[1]:
                wanted, got = map(shown_bytes, values) if field == "contents" else values
                return f"{field} of a {expected[name].kind}", f"{name!a} has {field} {got} instead of {wanted}"
    return None


def is_between(before: Snapshot, after: Snapshot, found: Snapshot, tears_files: bool) -> bool:
    """Whether a part of a call explains `found`. With `tears_files`, a file that the call writes may have a part of its new bytes."""

    def settled(entry: Entry | None) -> Entry | None:
        return entry and entry._replace(links=0, time="")

    for name in before.keys() | after.keys() | found.keys():
        old, new, now = (settled(tree.get(name)) for tree in (before, after, found))
        if now in (old, new):
            continue
        if not (tears_files and now and new and old != new and now._replace(contents=new.contents) == new):
            return False
        earlier = old.contents if old else b""
        is_emptied = new.contents.startswith(now.contents)
        if not is_emptied and not len(earlier) <= len(now.contents) <= len(new.contents):
            return False
        padded = earlier.ljust(len(now.contents), b"\0")
        if not is_emptied and any(byte not in pair for byte, *pair in zip(now.contents, padded, new.contents, strict=False)):
            return False
    return True
