"""Stores something of everything in a new system, and kills it within a transaction. `run.py make` starts this."""

import json
import os
import sys

import daos
from cluster import Cluster, wait_until

from images.compare import assert_holds
from images.engines import ABSENT_RANK, DRAINED_RANK, MANIFEST, ROOT, Engines
from images.manifest import POOL, Manifest
from images.writer import Writer, create_container, writing, writing_files

KIB, MIB = 1 << 10, 1 << 20


def store_objects(writer: Writer) -> None:
    """Objects of each type, with values on both tiers."""
    container = writer.container
    writer.put(container.kv(1), {f"key {number}": number * 37 % 900 for number in range(60)} | {"large": 70 * KIB, "größe": 9})
    writer.put(container.kv(2, oclass="S1"), {"k" * 1000: 1})
    for number in range(12):
        writer.update(container.document(3), f"row {number}", {"name": 10 + number, "picture": 1000 * number})
    for offset, length in [(0, 1200 * KIB), (5000, 300), (3 * MIB + 17, 40 * KIB), (1 << 40, 100)]:
        writer.write(container.array(4), offset, length)


def change_objects(writer: Writer) -> None:
    container = writer.container
    writer.put(container.kv(1), {"key 1": 2000, "later": 5})
    writer.remove_keys(container.kv(1), ["key 2", "key 3"])
    writer.update(container.document(3), "row 1", {"name": 3, "later": 4})
    writer.remove_dkey(container.document(3), "row 2")
    writer.write(container.array(4), 100 * KIB + 1, 200 * KIB)
    writer.punch(container.array(4), 250 * KIB, 100 * KIB + 3)


def store_timed(engines: Engines, manifest: Manifest) -> None:
    create_container(engines, manifest, "timed", "--properties", "history:all")
    with writing(engines, manifest, "timed") as writer:
        store_objects(writer)
        writer.snapshot("first")
        writer.container.destroy_snapshot(writer.container.create_snapshot("destroyed", epoch=writer.container.sync() - 1))
        change_objects(writer)


def store_transactional(engines: Engines, manifest: Manifest) -> None:
    create_container(engines, manifest, "transactional", "--transactional")
    with writing(engines, manifest, "transactional") as writer:
        with writer.container.transaction():
            store_objects(writer)
        writer.snapshot("first")
        with writer.container.transaction():
            change_objects(writer)
    create_container(engines, manifest, "checkpoints", "--transactional", "--type", "POSIX")
    with writing(engines, manifest, "checkpoints") as writer, writer.container.transaction():
        writer.create_file("step", 20)
        writer.create_file("weights", 1100 * KIB)


def store_tree(engines: Engines, manifest: Manifest) -> None:
    # The history is short, so that the first start of an image aggregates around the snapshot.
    create_container(engines, manifest, "home", "--type", "POSIX", "--properties", "history:1m")
    with writing_files(engines, manifest, "home") as files:
        for folder in ("docs", "docs/deep", "docs/deep/er", "empty folder", "many", "wide"):
            files.mkdir(folder)
        engines.run("daos", "filesystem", "set-attr", files.root / "wide", "--oclass", "S2", "--chunk-size", "64KiB")
        for number in range(20):
            files.write(f"many/{number}", 0, number * number * 23)
        for path, length in {"docs/notes": 700, "docs/deep/er/naïve 名前": 5, "n" * 255: 1, "wide/file": 200 * KIB}.items():
            files.write(path, 0, length)
        files.write("large", 0, 3 * MIB + 123)
        files.write("sparse", 10 * KIB, 5000)
        files.write("sparse", 5 << 30, 9 * KIB)
        files.extend("sparse", 6 << 30)
        files.symlink("latest", "docs/deep")
        files.symlink("docs/dangling", "/no/such/file")
        files.set_attributes("docs/notes", 0o4750, {"user.empty": 0, "user.small": 12, "user.large": 9000})
        files.set_attributes("large", 0o600, {})
        files.set_attributes("docs", 0o3775, {"user.folder": 30})
        files.writer.snapshot("first")
        files.write("large", MIB - 100, 300 * KIB)
        files.rename("many/5", "docs/deep/moved")
        files.unlink("many/19")
        files.set_attributes("docs/notes", 0o444, {"user.small": 13})
    for path in ("wide", "wide/file", "large"):
        record(engines, manifest, "daos", "filesystem", "get-attr", f"daos://{POOL}/home/{path}")


def store_dynamic(engines: Engines, manifest: Manifest) -> None:
    create_container(engines, manifest, "dynamic")
    with writing(engines, manifest, "dynamic") as writer:
        kv, array = writer.container.kv(1, oclass="DYN_SX"), writer.container.array(2, oclass="DYN_SX")
        for first in range(0, 5500, 100):
            writer.put(kv, {str(number): 4 for number in range(first, first + 100)})
        for offset in (0, 16 * MIB - 5000, 17 * MIB, 18 * MIB, 70 * MIB):
            writer.write(array, offset, 10_000)
        for oid in (kv.id, array.id):
            assert len(engines.json("daos", "object", "query", POOL, "dynamic", oid)["parts"]) > 1, f"{oid} has not split"


def store_settings(engines: Engines, manifest: Manifest) -> None:
    """A quota, a schedule, attributes and access lists. Records what the programs say of all containers."""
    create_container(engines, manifest, "limited", "--properties", "quota:2MiB")
    with writing(engines, manifest, "limited") as writer:
        writer.write(writer.container.array(1), 0, MIB)
    create_container(engines, manifest, "scheduled", "--oclass", "S1")
    engines.run("daos", "container", "create", POOL, "destroyed")
    for command in (
        f"daos container destroy {POOL} destroyed",
        f"daos container snapshots {POOL} scheduled --every 7d --keep 3",
        f"daos pool set-attr {POOL} site basement",
        f"daos container set-attr {POOL} home purpose files",
        f"daos container set-attr {POOL} timed größe 7",
        f"dmg pool update-acl {POOL} --entry A::nobody@:r --entry A::daemon@:r --entry A:G:4242@:rw",
        f"daos container update-acl {POOL} timed --entry A::nobody@:r --entry A::daemon@:r --entry A:G:4242@:rwt",
    ):
        engines.run(*command.split())
    record(engines, manifest, "daos", "container", "snapshots", POOL, "scheduled")
    record(engines, manifest, "daos", "pool", "list-attr", POOL)
    record(engines, manifest, "dmg", "pool", "get-acl", POOL)
    for label in ("home", "timed"):
        record(engines, manifest, "daos", "container", "list-attr", POOL, label)
        record(engines, manifest, "daos", "container", "get-acl", POOL, label)
    for label in manifest["containers"]:
        record(engines, manifest, "daos", "container", "get-prop", POOL, label)


def store_keys(engines: Engines, manifest: Manifest) -> None:
    for user, name in (("nobody", "valid.key"), ("daemon", "revoked.key")):
        (ROOT / name).touch(0o600)
        (ROOT / name).write_text(engines.run("dmg", "user", "add", user).stdout)
    engines.run("dmg", "user", "revoke", "daemon")
    record(engines, manifest, "dmg", "user", "list")


def record(engines: Engines, manifest: Manifest, *command: str) -> None:
    manifest["answers"].append({"command": list(command), "response": engines.json(*command)})


def make_one_engine(engines: Engines, manifest: Manifest) -> None:
    engines.start(0)
    wait_until("the engine serves", lambda: engines.run("dmg", "pool", "list", check=False).returncode == 0)
    engines.run("dmg", "pool", "create", "--size", "256MiB", POOL)
    store_timed(engines, manifest)
    store_tree(engines, manifest)
    # A clean stop moves the data so far from the log to the checkpoint.
    engines.run("dmg", "system", "stop")
    os.waitpid(engines.pids()[0], 0)
    engines.start(0)
    engines.wait_for_pool()
    for store in (store_transactional, store_dynamic, store_settings):
        store(engines, manifest)


def make_five_engines(engines: Engines, manifest: Manifest) -> None:
    Cluster(engines.folder).start(5, copies=1, size_gib=3)
    engines.run("dmg", "pool", "create", "--size", "512MiB", "--ranks", "0,1,2,3", POOL)
    engines.wait_for_redundancy()
    for store in (store_timed, store_tree, store_transactional):
        store(engines, manifest)
    engines.run("dmg", "pool", "extend", POOL)
    create_container(engines, manifest, "grown", "--type", "POSIX", "--file-oclass", "EC_2P1GX")
    with writing_files(engines, manifest, "grown") as files:
        files.write("after growth", 0, 6 * MIB)
    for store in (store_settings, store_keys):
        store(engines, manifest)
    engines.run("dmg", "system", "drain", DRAINED_RANK)
    engines.wait_for_redundancy()
    engines.kill(ABSENT_RANK)
    engines.wait_for_failover(ABSENT_RANK)
    # The absent engine's own storage lacks these changes.
    with writing_files(engines, manifest, "grown") as files:
        files.write("after a failover", 0, 6 * MIB)
        files.write("after growth", 512 * KIB, 2 * MIB)
    with writing(engines, manifest, "timed") as writer:
        writer.put(writer.container.kv(1), {f"after a failover {number}": 50 for number in range(30)})


def kill_within_transaction(engines: Engines, manifest: Manifest) -> None:
    """The changes are flushed, so they are on media, but never committed. The manifest does not get them."""
    container = daos.connect(engines.client_folder).pool(POOL).open("transactional")
    epoch = container.hold()
    container.kv(1).update({"key 4": b"never committed", "uncommitted": b"never committed"}, epoch=epoch)
    container.kv(1).remove("key 5", epoch=epoch)
    container.kv(99).put("uncommitted", b"never committed", epoch=epoch)
    container.document(3).remove("row 3", epoch=epoch)
    container.array(4).write(0, b"never committed" * 10_000, epoch=epoch)
    container.flush(epoch)
    engines.kill()
    manifest["store_format"] = max(engines.store_formats())
    MANIFEST.write_text(json.dumps(manifest))
    # The open container must not try to reach the dead engines.
    os._exit(0)


def main(count: int) -> None:
    engines = Engines(count)
    manifest: Manifest = {"engines": count, "store_format": 0, "seeds_used": 0, "containers": {}, "answers": []}
    {1: make_one_engine, 5: make_five_engines}[count](engines, manifest)
    assert_holds(engines, manifest)
    kill_within_transaction(engines, manifest)


if __name__ == "__main__":
    main(int(sys.argv[1]))
