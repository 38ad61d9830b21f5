"""Stores something of everything in a new system, and kills it within a transaction. `run.py make` starts this."""

import json
import os
import signal
import subprocess
import sys
import time

import daos
from cluster import Cluster, wait_until

from images import backups, buckets, quotas, undo
from images.compare import assert_holds, metadata_budgets
from images.engines import ABSENT_RANK, DRAINED_RANK, MANIFEST, ROOT, Engines
from images.manifest import POOL, Manifest
from images.writer import TreeWriter, Writer, create_container, writing, writing_files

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
        files.write("linked", 0, 20 * KIB)
        files.link("linked", "docs/second name")
        files.link("linked", "docs/removed name")
        files.writer.snapshot("first")
        files.unlink("docs/removed name")
        files.link("many/2", "docs/deep/linked later")
        files.write("docs/second name", 100, 50)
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


def store_spread_folder(engines: Engines, manifest: Manifest) -> None:
    """A folder with names in its own document and in its parts."""

    def documents() -> int:
        return sum(
            found["type"].lower() == "document" for found in engines.json("daos", "object", "list", POOL, "spread")["objects"]
        )

    create_container(engines, manifest, "spread", "--type", "POSIX")
    with writing_files(engines, manifest, "spread") as files:
        files.mkdir("crowd")
        files.write("crowd/early", 0, 100)
        # An empty file is no object, so each further document is a part of the folder.
        before, count = documents(), 0
        while count % 64 or documents() == before:
            assert count < 10_000, "the folder does not spread"
            files.touch(f"crowd/{count}")
            count += 1
        assert count >= 4096 and documents() > before + 1
        # The parts stay, and comparisons get quick.
        for number in range(100, count):
            files.unlink(f"crowd/{number}")
        for number in range(40):
            files.write(f"crowd/late {number}", 0, 10 * number)
        files.link("crowd/early", "crowd/late name")
        assert documents() > before + 1


def store_beyond_memory(engines: Engines, manifest: Manifest) -> None:
    """More small values on one target than its memory and the first file of its heap hold."""
    create_container(engines, manifest, "paged")
    with writing(engines, manifest, "paged") as writer:
        # Few different values keep the image small.
        kv, values = writer.container.kv(1, oclass="S1"), [writer.new_value(3900) for _ in range(7)]
        for first in range(0, 4000, 50):
            writer.put_values(kv, {str(number): values[number % len(values)] for number in range(first, first + 50)})


def store_level(engines: Engines, manifest: Manifest) -> None:
    create_container(engines, manifest, "level", "--properties", "rd_fac:2")
    with writing(engines, manifest, "level") as writer:
        store_objects(writer)
    assert {vpool["rd_fac"] for vpool in engines.vpools()} == {1, 2}


def begin_drain(engines: Engines) -> None:
    """Starts a drain, kills an engine while a replica is on its way there, and pauses all moves."""
    # Zeros take time to move, and no room in the image.
    oid = engines.json("daos", "object", "new", POOL, "scheduled", "--type", "array", "--oclass", "SX")["oid"]
    engines.run("sh", "-c", f"head -c 160M /dev/zero | daos array write {POOL} scheduled {oid}")
    engines.wait_for_vpools("no vpool moves", lambda vpool: vpool["state"] == "healthy")
    replicas = f"{ABSENT_RANK}/vpools/*/*/"
    before, pid = set(engines.folder.glob(replicas)), engines.pids()[ABSENT_RANK]
    # A replica can move before a command returns, so the folder is watched.
    with subprocess.Popen(["dmg", "system", "drain", "--no-wait", str(DRAINED_RANK)], env=engines.environment):
        deadline = time.monotonic() + 30
        while set(engines.folder.glob(replicas)) <= before:
            assert time.monotonic() < deadline, "no replica is on its way"
            time.sleep(0.002)
        os.kill(pid, signal.SIGSTOP)
        engines.kill(ABSENT_RANK)
    wait_until("moves are paused", lambda: engines.run("dmg", "pool", "rebuild", "stop", POOL, check=False).returncode == 0)


def store_tenants(engines: Engines, manifest: Manifest) -> None:
    """Budgets, quotas of both kinds, sizes, and buckets."""
    for store in (store_budgets_and_nodes, quotas.store_hard_quotas, quotas.store_sizes, buckets.store_buckets):
        store(engines, manifest)


def move_metadata(engines: Engines, manifest: Manifest) -> None:
    """All replicas but the first are removed. Then three others are made, and the first one goes."""
    for ranks in ([0], [2, 3, 4]):
        engines.retry("dmg", "system", "set-replicas", ",".join(map(str, ranks)))
    manifest["metadata_replicas"] = ranks
    wait_until("the first engines have dropped their replicas", lambda: not any(engines.folder.glob("[01]/system")))


def grow_drive(engines: Engines, manifest: Manifest) -> None:
    file, before = engines.folder / "0.yml", engines.drive_bytes()
    file.write_text(file.read_text().replace("bdev_size: 1", "bdev_size: 2", 1))
    [grown] = engines.json("dmg", "storage", "grow")["grown"]
    manifest["drive_bytes"] = engines.drive_bytes()
    assert manifest["drive_bytes"][grown] > before[grown] + 1000 * MIB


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


def store_budgets_and_nodes(engines: Engines, manifest: Manifest) -> None:
    """A budget of metadata. In a system also a valid and a revoked key of a node."""
    engines.run("dmg", "pool", "set-quota", POOL, "--user", "games", "--metadata", "3MiB")
    manifest["metadata_budgets"] = metadata_budgets(engines)
    assert manifest["metadata_budgets"]["games"] == 3 * MIB
    if len(engines.ranks) > 1:
        for command in (("add", "valid-node"), ("add", "revoked-node"), ("revoke", "revoked-node")):
            engines.run("dmg", "node", *command)
        record(engines, manifest, "dmg", "node", "list")


def record(engines: Engines, manifest: Manifest, *command: str) -> None:
    manifest["answers"].append({"command": list(command), "response": engines.json(*command)})


def stop_cleanly(engines: Engines) -> None:
    """Moves the data so far from the logs of a single engine to their checkpoints."""
    engines.run("dmg", "system", "stop")
    os.waitpid(engines.pids()[0], 0)


def make_one_engine(engines: Engines, manifest: Manifest) -> None:
    engines.give_least_memory()
    engines.start(0)
    wait_until("the engine serves", lambda: engines.run("dmg", "pool", "list", check=False).returncode == 0)
    engines.run("dmg", "pool", "create", "--size", "256MiB", POOL)
    store_timed(engines, manifest)
    store_tree(engines, manifest)
    store_beyond_memory(engines, manifest)
    store_spread_folder(engines, manifest)
    stop_cleanly(engines)
    [grown] = (heap.parent for heap in engines.folder.glob("0/pools/*/*/heap.1"))
    assert engines.ddb(grown, "superblock")["format_version"] >= 2
    engines.start(0)
    engines.wait_for_pool()
    for store in (store_transactional, store_dynamic, store_tenants, store_settings, backups.store_streams, backups.store_mirror):
        store(engines, manifest)
    assert_holds(engines, manifest)
    caches = engines.json("dmg", "storage", "query", "usage")["caches"]
    assert 0 < sum(cache["resident_bytes"] for cache in caches) < 12 * MIB, f"the heaps are not paged: {caches}"


def make_drives(engines: Engines, manifest: Manifest) -> None:
    roles = [["data"], ["data"], ["meta"], ["wal"]]
    tiers = "".join(
        f"  - {{class: file, bdev_list: [{engines.folder}/drive-{number}], bdev_size: 1, bdev_roles: [{role}]}}\n"
        for number, [role] in enumerate(roles)
    )
    ram = f"  - {{class: ram, scm_mount: {engines.client_folder}, scm_size: 1}}\n"
    (engines.folder / "0.yml").write_text(f"engines:\n- targets: 2\n  storage:\n{ram}{tiers}")
    engines.start(0)
    wait_until("the engine answers", lambda: engines.run("dmg", "system", "query", check=False).returncode == 0)
    engines.run("dmg", "storage", "format")
    engines.run("dmg", "pool", "create", "--size", "256MiB", POOL)
    store_timed(engines, manifest)
    store_tree(engines, manifest)
    stop_cleanly(engines)
    engines.start(0)
    engines.wait_for_pool()
    for store in (grow_drive, store_transactional, store_tenants, store_settings):
        store(engines, manifest)
    manifest["drives"] = engines.drives_in_use()
    assert sorted(manifest["drives"].values()) == roles and not engines.stores(), manifest["drives"]
    assert_holds(engines, manifest)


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
    for store in (store_level, store_tenants, move_metadata, store_settings, store_keys):
        store(engines, manifest)
    engines.wait_for_redundancy()
    begin_drain(engines)
    engines.wait_for_failover(ABSENT_RANK)
    # The absent engine's own storage lacks these changes.
    with writing_files(engines, manifest, "grown") as files:
        files.write("after a failover", 0, 6 * MIB)
        files.write("after growth", 512 * KIB, 2 * MIB)
    with writing(engines, manifest, "timed") as writer:
        writer.put(writer.container.kv(1), {f"after a failover {number}": 50 for number in range(30)})
    assert_holds(engines, manifest)
    manifest["moving_vpools"] = engines.moving_vpools()
    assert manifest["moving_vpools"], "the moves have ended too soon; make the image again"


def note_formats(engines: Engines, manifest: Manifest) -> None:
    manifest["store_format"] = max(engines.store_formats(manifest.get("moving_vpools", [])), default=0)
    manifest["heap_format"] = max(engines.heap_formats(manifest.get("moving_vpools", [])), default=0)


def carry_on() -> None:
    """Writes on in an earlier image of five engines. The absent one stays away, and so the feature level stays low."""
    manifest: Manifest = json.loads(MANIFEST.read_text())
    engines = Engines(manifest["engines"])
    engines.start(*(rank for rank in engines.ranks if rank != ABSENT_RANK))
    engines.wait_for_failover(ABSENT_RANK)
    with writing_files(engines, manifest, "grown") as files:
        files.write("beside an old engine", 0, 2 * MIB)
        files.write("after growth", 100, 5000)
    with writing(engines, manifest, "timed") as writer:
        writer.put(writer.container.kv(1), {f"beside an old engine {number}": 50 for number in range(30)})
    assert_holds(engines, manifest)
    assert engines.json("dmg", "system", "get-prop")["engines_upgraded"], "the feature level has risen"
    engines.kill()
    note_formats(engines, manifest)
    MANIFEST.write_text(json.dumps(manifest))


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
    # A mount that has just gathered changes holds a credit, which is stored.
    (ROOT / "mount-gathering").mkdir()
    engines.run("dfuse", "--write-back", f"{POOL}/home", ROOT / "mount-gathering")
    TreeWriter(Writer(manifest, "home", container), ROOT / "mount-gathering").write("gathered", 0, 6000)
    engines.run("sync", ROOT / "mount-gathering/gathered", ROOT / "mount-gathering")
    engines.kill()
    note_formats(engines, manifest)
    assert manifest["heap_format"] >= 3 or "drives" in manifest, "no heap has had a claim"
    manifest["audit_logs"] = engines.audit_logs()
    assert "s3_key_add" in str(manifest["audit_logs"]), "the audit log lacks changes"
    MANIFEST.write_text(json.dumps(manifest))
    # The open container must not try to reach the dead engines.
    os._exit(0)


def main(kind: str) -> None:
    count, make = {
        "one-engine": (1, make_one_engine),
        "drives": (1, make_drives),
        "five-engines": (5, make_five_engines),
        "undo-log": (3, undo.make_undo_log),
    }[kind]
    engines = Engines(count)
    manifest: Manifest = {"engines": count, "store_format": 0, "seeds_used": 0, "containers": {}, "answers": []}
    make(engines, manifest)
    if kind == "undo-log":
        MANIFEST.write_text(json.dumps(manifest))
    else:
        assert engines.pool()["is_one_space"]
        kill_within_transaction(engines, manifest)


if __name__ == "__main__":
    if sys.argv[1] == "carry-on":
        carry_on()
    else:
        main(sys.argv[1])
