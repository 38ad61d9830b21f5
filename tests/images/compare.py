"""Compares a running system with a manifest."""

import json
import os
import stat
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import daos

from images import buckets, quotas
from images.engines import Engines
from images.manifest import POOL, PRESENT, S3, Container, Entry, Extent, Manifest, State, Value, content, joined, windows

TYPES = {stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}


def assert_holds(engines: Engines, manifest: Manifest) -> None:
    found = list(differences(engines, manifest))
    assert not found, f"{len(found)} differences from the manifest:\n" + "\n".join(found[:50])


def differences(engines: Engines, manifest: Manifest) -> Iterator[str]:
    """Reads everything, and yields a line for each difference. A read that fails raises its error."""
    for answer in manifest["answers"]:
        yield from _response(" ".join(answer["command"]), engines.json(*answer["command"]), answer["response"])
    with daos.connect(engines.client_folder).pool(POOL) as pool:
        yield from _names("containers", set(pool.containers()), set(manifest["containers"]))
        for label, recorded in manifest["containers"].items():
            with pool.open(label, read_only=True) as container:
                yield from _container(engines, label, container, recorded)
    if "drive_bytes" in manifest:
        yield from _response("drives", engines.drive_bytes(), manifest["drive_bytes"])
    if "metadata_replicas" in manifest:
        yield from _response("metadata replicas", engines.metadata_replicas(), manifest["metadata_replicas"])
    if "hard_quotas" in manifest:
        yield from _response("hard quotas", _hard_quotas(engines), manifest["hard_quotas"])
    if "metadata_budgets" in manifest:
        yield from _response("budgets of metadata", metadata_budgets(engines), manifest["metadata_budgets"])
    if "soft_quotas" in manifest:
        yield from _accounting(engines, manifest)
    if "s3" in manifest:
        yield from _buckets(engines, manifest["s3"])
    if "audit_logs" in manifest:
        yield from _audit_logs(engines.audit_logs(), manifest["audit_logs"])


def metadata_budgets(engines: Engines) -> dict[str, int]:
    """The budget of the user who has one of its own."""
    quotas = engines.json("dmg", "pool", "list-quotas", POOL)["quotas"]
    return {quota["name"]: quota["metadata"]["limit"] for quota in quotas if quota["name"] == "games"}


def _hard_quotas(engines: Engines) -> dict[str, dict[str, int | None]]:
    return {
        f"{row['kind']} {row['name'] or row['id']}": {name: row[name]["limit"] for name in ("bytes", "containers", "handles")}
        for row in engines.json("dmg", "pool", "list-quotas", POOL)["quotas"]
    }


def _accounting(engines: Engines, manifest: Manifest) -> Iterator[str]:
    """Compares the limits, and the stored sums of each folder and user with those of the manifest's tree."""
    root, tree = f"daos://{POOL}/{quotas.COUNTED}/", manifest["containers"][quotas.COUNTED]["states"][PRESENT]["tree"]

    def sums(entries: list[Entry]) -> dict[str, int]:
        sizes = [entry["size"] for entry in entries if entry["type"] == "file"]
        return {"bytes": sum(sizes), "files": len(sizes)}

    for folder in ["", *(f"{path}/" for path, entry in tree.items() if entry["type"] == "folder")]:
        [found] = engines.json("daos", "filesystem", "size", root + folder)["sizes"]
        yield from _response(f"size of /{folder}", found, sums([tree[path] for path in tree if path.startswith(folder)]))
    [report] = engines.json("daos", "filesystem", "quota", root, "--all")["containers"]
    rows = {f"{row['kind']} {row['path'] or row['id']}": row for row in report["quotas"]}
    yield from _response("soft quotas", rows, manifest["soft_quotas"])
    for uid in {entry.get("uid", 0) for entry in tree.values()}:
        owned = [entry for entry in tree.values() if entry.get("uid", 0) == uid]
        yield from _response(f"use of user {uid}", rows.get(f"user {uid}"), sums(owned))


def _buckets(engines: Engines, stored: S3) -> Iterator[str]:
    with buckets.serving(engines, stored) as gateway:
        for answer in stored["answers"]:
            place = f"S3 {answer['operation']} {answer['arguments']}"
            response, body = buckets.ask(gateway.s3, answer["operation"], answer["arguments"])
            yield from _response(place, response, answer["response"])
            if body != joined(answer["body"]):
                yield f"{place}: wrong bytes"
        for key, edited in stored["edited"].items():
            response, body = buckets.ask(
                gateway.s3, "get_object", {"Bucket": buckets.PLAIN, "Key": key, "ChecksumMode": "ENABLED"}
            )
            if body != joined(edited["body"]) or response["ETag"] == edited["former_etag"]:
                yield f"S3 {key}: it has the bytes or the ETag from before its edit"
        listed = gateway.s3.list_multipart_uploads(Bucket=buckets.VERSIONED).get("Uploads", [])
        wanted = {f"{key} {upload['id']}" for key, upload in stored["uploads"].items()}
        yield from _names("S3 uploads", {f"{upload['Key']} {upload['UploadId']}" for upload in listed}, wanted)


def _audit_logs(found: dict[str, list[str]], wanted: dict[str, list[str]]) -> Iterator[str]:
    """Each log begins as it did, and its numbers go on without a gap."""
    for engine, lines in wanted.items():
        yield from _response(f"audit log {engine}", found.get(engine, [])[: len(lines)], lines)
        numbers = [json.loads(line)["number"] for line in found.get(engine, [])]
        yield from (f"audit log {engine}: line {after} follows {one}" for one, after in pairwise(numbers) if after != one + 1)


def _container(engines: Engines, label: str, container: daos.Container, recorded: Container) -> Iterator[str]:
    snapshots = {f"{name} at {epoch}" for epoch, name in container.snapshots().items()}
    wanted = {f"{name} at {epoch}" for name, epoch in recorded["snapshots"].items()}
    # The container with a schedule has no recorded content: it gains snapshots as time passes, and takes writes during crashes.
    if any(recorded["states"][PRESENT].values()):
        yield from _names(f"{label}: snapshots", snapshots, wanted)
    for name, state in recorded["states"].items():
        place, epoch = f"{label}@{name}", recorded["snapshots"].get(name)
        # Without an epoch, a listing of a transactional container would include what is not committed.
        committed = epoch or (container.committed() if container.is_transactional() else None)
        if state["tree"] and container.is_transactional():
            yield from _flat_files(place, container.mount(committed), state["tree"])
        elif state["tree"]:
            with engines.mounted(f"{POOL}/{label}", "--read-only", *(["--snapshot", name] if epoch else [])) as root:
                yield from _tree(place, root, state["tree"])
        elif any(state.values()):
            listed = engines.json("daos", "object", "list", POOL, label, *(["--epoch", str(committed)] if committed else []))[
                "objects"
            ]
            ids = {*state["kvs"], *state["documents"], *state["arrays"]}
            yield from _names(f"{place}: objects", {found["oid"] for found in listed}, ids)
            yield from _objects(place, container, state, epoch)


def _objects(place: str, container: daos.Container, state: State, epoch: int | None) -> Iterator[str]:
    for oid, values in state["kvs"].items():
        kv = container.kv(oid)
        yield from _values(f"{place}: KV {oid}", {key.decode(): kv.get(key, epoch=epoch) for key in kv.keys(epoch=epoch)}, values)
    for oid, dkeys in state["documents"].items():
        document = container.document(oid)
        yield from _names(f"{place}: document {oid}", {dkey.decode() for dkey in document.keys(epoch=epoch)}, set(dkeys))
        for dkey, values in dkeys.items():
            found = {akey.decode(): value for akey, value in document.get(dkey, epoch=epoch).items()}
            yield from _values(f"{place}: document {oid} {dkey}", found, values)
    for oid, extents in state["arrays"].items():
        array, size = container.array(oid), max(offset + length for offset, _, length in extents)
        yield from _response(f"{place}: array {oid} size", array.size(epoch=epoch), size)
        yield from _bytes(f"{place}: array {oid}", partial(array.read, epoch=epoch), extents, size)


def _flat_files(place: str, mount: daos.Mount, tree: dict[str, Entry]) -> Iterator[str]:
    """Compares files of the root folder that have only a size and content."""
    sizes = {entry.name: entry.size for entry in mount.list()}
    yield from _names(f"{place}: files", set(sizes), set(tree))
    for path in sizes.keys() & tree.keys():
        yield from _response(f"{place}: {path} size", sizes[path], tree[path]["size"])
        with mount.open(path) as file:
            yield from _bytes(f"{place}: {path}", file.read, tree[path]["extents"], tree[path]["size"])


def _tree(place: str, root: Path, tree: dict[str, Entry]) -> Iterator[str]:
    walk = os.walk(root, onerror=_raise)
    paths = {os.path.relpath(f"{parent}/{name}", root) for parent, folders, files in walk for name in folders + files}
    yield from _names(f"{place}: files", paths, set(tree))
    for path in sorted(paths & set(tree)):
        yield from _entry(f"{place}: {path}", root / path, tree[path])
        if group := tree[path].get("link_group"):
            names = {name for name, entry in tree.items() if entry.get("link_group") == group}
            yield from _response(f"{place}: {path} link count", (root / path).stat().st_nlink, len(names))
            yield from _names(
                f"{place}: {path} links", {name for name in names & paths if (root / name).samefile(root / path)}, names
            )


def _entry(place: str, path: Path, entry: Entry) -> Iterator[str]:
    status = path.lstat()
    found = {name: getattr(status, f"st_{name}") for name in ("size", "uid", "gid", "atime_ns", "mtime_ns")}
    found |= {"type": TYPES[stat.S_IFMT(status.st_mode)], "mode": stat.S_IMODE(status.st_mode)}
    if found["type"] == "link":
        found["target"] = os.readlink(path)
    else:
        yield from _values(
            f"{place} xattrs", {name: os.getxattr(path, name) for name in os.listxattr(path)}, entry.get("xattrs", {})
        )
    yield from _response(
        place, found, {name: value for name, value in entry.items() if name not in ("extents", "xattrs", "link_group")}
    )
    if found["type"] == entry["type"] == "file" and entry["size"] > 0:
        with open(path, "rb") as file:

            def read(offset: int, length: int) -> bytes:
                file.seek(offset)
                return file.read(length)

            yield from _bytes(place, read, entry["extents"], entry["size"])


def _bytes(place: str, read: Callable[[int, int], Any], extents: list[Extent], size: int) -> Iterator[str]:
    for offset, wanted in windows(extents, size):
        if bytes(read(offset, len(wanted))) != wanted:
            yield f"{place}: wrong bytes between {offset} and {offset + len(wanted)}"


def _values(place: str, found: dict[str, bytes], wanted: dict[str, Value]) -> Iterator[str]:
    yield from _names(place, set(found), set(wanted))
    yield from (f"{place}: wrong value of {key}" for key in found if key in wanted and found[key] != content(*wanted[key]))


def _names(place: str, found: set[str], wanted: set[str]) -> Iterator[str]:
    yield from (f"{place}: missing {name}" for name in sorted(wanted - found))
    yield from (f"{place}: unexpected {name}" for name in sorted(found - wanted))


def _response(place: str, found: Any, wanted: Any) -> Iterator[str]:
    """Compares JSON values. An object may have more keys than it had."""
    if isinstance(found, dict) and isinstance(wanted, dict):
        for key, value in wanted.items():
            yield from _response(f"{place} {key}", found.get(key, "missing"), value)
    elif isinstance(found, list) and isinstance(wanted, list) and len(found) == len(wanted):
        for index, value in enumerate(wanted):
            yield from _response(f"{place} {index}", found[index], value)
    elif found != wanted:
        yield f"{place}: {found!r} instead of {wanted!r}"


def _raise(error: OSError) -> None:
    raise error
