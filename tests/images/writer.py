"""Changes to containers. Each one is made twice: in the system, and in the manifest."""

import copy
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import daos

from images.engines import Engines
from images.manifest import POOL, PRESENT, Entry, Manifest, Value, content

MIB = 1 << 20


def new_value(manifest: Manifest, length: int) -> Value:
    manifest["seeds_used"] += 1
    return (manifest["seeds_used"], length)


class Writer:
    """Changes the objects of one open container."""

    def __init__(self, manifest: Manifest, label: str, container: daos.Container) -> None:
        self.manifest = manifest
        self.container = container
        self.recorded = manifest["containers"][label]
        self.state = self.recorded["states"][PRESENT]

    def new_value(self, length: int) -> Value:
        return new_value(self.manifest, length)

    def put(self, kv: daos.Kv, lengths: dict[str, int]) -> None:
        self.put_values(kv, {key: self.new_value(length) for key, length in lengths.items()})

    def put_values(self, kv: daos.Kv, values: dict[str, Value]) -> None:
        kv.update({key: content(*value) for key, value in values.items()})
        self.state["kvs"].setdefault(kv.id, {}).update(values)

    def remove_keys(self, kv: daos.Kv, keys: Iterable[str]) -> None:
        for key in keys:
            kv.remove(key)
            del self.state["kvs"][kv.id][key]

    def update(self, document: daos.Document, dkey: str, lengths: dict[str, int]) -> None:
        values = {akey: self.new_value(length) for akey, length in lengths.items()}
        document.update(dkey, {akey: content(*value) for akey, value in values.items()})
        self.state["documents"].setdefault(document.id, {}).setdefault(dkey, {}).update(values)

    def remove_dkey(self, document: daos.Document, dkey: str) -> None:
        document.remove(dkey)
        del self.state["documents"][document.id][dkey]

    def write(self, array: daos.Array, offset: int, length: int) -> None:
        value = self.new_value(length)
        array.write(offset, content(*value))
        self.state["arrays"].setdefault(array.id, []).append((offset, *value))

    def punch(self, array: daos.Array, offset: int, length: int) -> None:
        """Makes a hole, which must end before the array does."""
        array.remove(offset, offset + length)
        self.state["arrays"][array.id].append((offset, 0, length))

    def create_file(self, path: str, length: int) -> None:
        """Makes a file without a mount, as a transactional container requires."""
        value = self.new_value(length)
        with self.container.mount().open(path, "w") as file:
            file.write(0, content(*value))
        self.state["tree"][path] = {"type": "file", "size": length, "extents": [(0, *value)]}

    def snapshot(self, name: str) -> None:
        self.recorded["snapshots"][name] = self.container.create_snapshot(name)
        self.recorded["states"][name] = copy.deepcopy(self.state)


class TreeWriter:
    """Changes the files of a mounted container."""

    def __init__(self, writer: Writer, root: Path) -> None:
        self.writer = writer
        self.root = root
        self.tree = writer.state["tree"]
        # The names of one file share one entry, which JSON has made several.
        shared: dict[int, Entry] = {}
        for path, entry in self.tree.items():
            if "link_group" in entry:
                self.tree[path] = shared.setdefault(entry["link_group"], entry)

    def mkdir(self, path: str) -> None:
        (self.root / path).mkdir()
        self._add(path, {"type": "folder"})

    def symlink(self, path: str, target: str) -> None:
        (self.root / path).symlink_to(target)
        self._add(path, {"type": "link", "target": target})

    def touch(self, path: str) -> None:
        (self.root / path).touch(exist_ok=False)
        self._add(path, {"type": "file", "size": 0, "extents": []})

    def link(self, path: str, new_path: str) -> None:
        (self.root / new_path).hardlink_to(self.root / path)
        self.tree[path].setdefault("link_group", self.writer.new_value(0)[0])
        self._add(new_path, self.tree[path])

    def write(self, path: str, offset: int, length: int) -> None:
        """Writes into a file, and makes it first if it is missing."""
        if path not in self.tree:
            self.touch(path)
        entry, value = self.tree[path], self.writer.new_value(length)
        with open(self.root / path, "r+b") as file:
            file.seek(offset)
            file.write(content(*value))
        entry["extents"].append((offset, *value))
        entry["size"] = max(entry["size"], offset + length)
        entry.pop("mtime_ns", None)

    def fill(self, path: str, size: int) -> None:
        """Replaces the bytes of a file by one MiB that repeats, and so takes little room in an image."""
        value = self.writer.new_value(MIB)
        (self.root / path).write_bytes(content(*value) * (size // MIB))
        self._add(path, {"type": "file", "size": size, "extents": [(offset, *value) for offset in range(0, size, MIB)]})

    def extend(self, path: str, size: int) -> None:
        """Adds a hole to the end of a file."""
        assert size >= self.tree[path]["size"]
        os.truncate(self.root / path, size)
        self.tree[path]["size"] = size
        self.tree[path].pop("mtime_ns", None)

    def set_attributes(self, path: str, mode: int, xattrs: dict[str, int]) -> None:
        """Sets the mode and extended attributes, and gives the entry owners and times of its own."""
        entry, place, (number, _) = self.tree[path], self.root / path, self.writer.new_value(0)
        for name, length in xattrs.items():
            value = entry.setdefault("xattrs", {})[name] = self.writer.new_value(length)
            os.setxattr(place, name, content(*value))
        entry["mode"], entry["uid"], entry["gid"] = mode, 1000 + number, 2000 + number
        entry["atime_ns"], entry["mtime_ns"] = 10**18 + number, 15 * 10**17 + number * 1_000_000_007
        os.chown(place, entry["uid"], entry["gid"])
        os.chmod(place, mode)
        os.utime(place, ns=(entry["atime_ns"], entry["mtime_ns"]))

    def rename(self, path: str, new_path: str) -> None:
        """Renames a file or link."""
        (self.root / path).rename(self.root / new_path)
        self._add(new_path, self._take(path))

    def unlink(self, path: str) -> None:
        (self.root / path).unlink()
        self._take(path)

    def _add(self, path: str, entry: Entry) -> None:
        self.tree[path] = entry
        self._forget_parent_time(path)

    def _take(self, path: str) -> Entry:
        self._forget_parent_time(path)
        return self.tree.pop(path)

    def _forget_parent_time(self, path: str) -> None:
        if parent := self.tree.get(os.path.dirname(path)):
            parent.pop("mtime_ns", None)


def create_container(engines: Engines, manifest: Manifest, label: str, *options: str) -> None:
    engines.run("daos", "container", "create", POOL, label, *options)
    enter_container(manifest, label)


def enter_container(manifest: Manifest, label: str) -> None:
    manifest["containers"][label] = {"states": {PRESENT: {"kvs": {}, "documents": {}, "arrays": {}, "tree": {}}}, "snapshots": {}}


@contextmanager
def writing(engines: Engines, manifest: Manifest, label: str) -> Iterator[Writer]:
    with daos.connect(engines.client_folder).pool(POOL) as pool, pool.open(label) as container:
        yield Writer(manifest, label, container)


@contextmanager
def writing_files(engines: Engines, manifest: Manifest, label: str) -> Iterator[TreeWriter]:
    with writing(engines, manifest, label) as writer, engines.mounted(f"{POOL}/{label}") as root:
        yield TreeWriter(writer, root)
