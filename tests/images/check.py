"""What is done with an unpacked image. `run.py check` starts this with the name of a scenario."""

import copy
import json
import mmap
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import daos
from cluster import TIMEOUT_SECONDS, wait_until

from images import backups, buckets, quotas, undo
from images.compare import assert_holds, differences
from images.engines import ABSENT_RANK, DRAINED_RANK, MANIFEST, ROOT, Engines
from images.manifest import POOL, PRESENT, SECTOR_BYTES, Manifest, content
from images.writer import Writer, create_container, writing, writing_files

MIB = 1 << 20
# The files that a start writes to: the system's metadata, a single engine's targets, and replicas once they have moved to their vpools.
METADATA, TARGETS, REPLICAS = "*/system/*", "*/pools/*/*/*", "*/vpools/*/*/*"
DRIVES = "drive-*/daos.drive"


def upgrade(engines: Engines, manifest: Manifest) -> None:
    """The image opens without a command by hand, holds all that it held, takes more, and keeps that over a crash."""
    assert max(engines.store_formats(manifest.get("moving_vpools", [])), default=0) == manifest["store_format"]
    if "heap_format" in manifest:
        assert max(engines.heap_formats(manifest.get("moving_vpools", [])), default=0) == manifest["heap_format"]
    start(engines)
    assert_holds(engines, manifest)
    if manifest["engines"] > 1:
        check_degraded_system(engines)
        check_keys(engines)
        if "moving_vpools" in manifest:
            finish_moves(engines, manifest)
        else:
            engines.start(ABSENT_RANK)
        engines.wait_for_redundancy()
        wait_until(
            "the system has the newest features", lambda: not engines.json("dmg", "system", "get-prop")["engines_upgraded"]
        )
    if "drives" in manifest:
        assert engines.drives_in_use() == manifest["drives"]
    if "streams" in manifest:
        backups.receive_streams(engines, manifest)
    if "mirror_round" in manifest:
        backups.finish_mirror(engines, manifest)
    write_on(engines, manifest)
    for label in ("limited", *(quotas.BOUNDED if "hard_quotas" in manifest else ())):
        check_quota(engines, label)
    if "audit_logs" in manifest:
        wait_until("the audit log names the new container", lambda: '"container_label":"new"' in str(engines.audit_logs()))
    if manifest["engines"] > 1:
        engines.wait_for_redundancy()
    engines.kill()
    # Another engine stays down now. Its data has to come from the copies and cells that the new programs have kept in sync.
    start(engines, absent=0)
    assert_holds(engines, manifest)
    engines.kill()
    if manifest["engines"] > 1:
        assert max(engines.store_formats(manifest.get("moving_vpools", []))) >= 4, "new regions raise the format"
    else:
        for target in engines.folder.glob("0/pools/*/[0-9]*"):
            assert engines.ddb(target, "verify")["sound"]


def moves(engines: Engines, manifest: Manifest) -> None:
    """The pool of five engines has a table after the upgrade. It takes its drained engine back, and another one is drained."""
    start(engines)
    properties = engines.json("dmg", "pool", "get-prop", POOL)
    assert properties["has_own_redundancy"] and properties["rd_fac"] == 1, properties
    engines.start(ABSENT_RANK)
    engines.wait_for_redundancy()
    engines.run("dmg", "system", "reintegrate", DRAINED_RANK)
    wait_until("it has replicas again", lambda: any(DRAINED_RANK in vpool["in_sync"] for vpool in engines.vpools()))
    engines.run("dmg", "system", "drain", 0)
    engines.wait_for_vpools("none is on engine 0", lambda vpool: vpool["state"] == "healthy" and 0 not in vpool["replicas"])
    write_on(engines, manifest)
    engines.wait_for_redundancy()
    engines.kill()
    assert [path for kind in ("pools/*", "copies") for path in engines.folder.glob(f"*/{kind}")] == []
    assert [store for store in engines.stores() if store.is_relative_to(engines.folder / "0")] == []
    for rank in engines.ranks:
        superblock = json.loads((engines.folder / f"{rank}/superblock.json").read_text())["superblock"]
        assert superblock["format_version"] == 2, "the engine of release 0.1.0 refuses this folder"
    for store in engines.stores():
        assert engines.ddb(store, "verify")["sound"]
    # Neither the drained engine is needed, nor one more.
    engines.start(1, DRAINED_RANK, 4)
    engines.wait_for_failover(2)
    assert_holds(engines, manifest)


def crashes(engines: Engines, manifest: Manifest) -> None:
    """The first start is killed at several seeded writes. Nothing is lost."""
    numbers = random.Random(manifest["seeds_used"])
    patterns = (
        [DRIVES if "drives" in manifest else TARGETS] * 4
        if manifest["engines"] == 1
        else [METADATA, REPLICAS, REPLICAS, REPLICAS]
    )
    seen = [kill_at_write(engines, pattern, numbers.randint(1, 1 + 2 * crash)) for crash, pattern in enumerate(patterns)]
    print("killed after so many writes:", *zip(patterns, seen, strict=True))
    assert all(seen), "a start was killed before it had written"
    start(engines)
    assert_holds(engines, manifest)
    write_transaction(engines, manifest)


def resize(engines: Engines, manifest: Manifest) -> None:
    """The pool becomes one space and grows, also on the engine that is away. It keeps its data, and takes more."""

    def served() -> Any:
        """The pool, if all its targets report their space."""
        pool = engines.pool()
        return pool if pool and all(target["scm_bytes"] for target in pool["targets"]) else None

    start(engines)
    before = wait_until("all targets are served", served)
    assert not before["is_one_space"]
    [entry] = engines.json("dmg", "pool", "list")["pools"]
    more = 32 * MIB * entry["targets"]
    engines.run("dmg", "pool", "resize", POOL, "--size", entry["bytes"] + more)

    def assert_grown() -> None:
        after = wait_until("all targets are served", served)
        gain = after["memory_bytes"] + after["block_bytes"] - before["memory_bytes"] - before["block_bytes"]
        assert after["is_one_space"] and more - entry["targets"] * MIB <= gain <= more + entry["targets"] * 8 * MIB, (
            before,
            after,
        )

    assert_grown()
    if manifest["engines"] > 1:
        engines.start(ABSENT_RANK)
        engines.wait_for_redundancy()
    write_on(engines, manifest)
    if manifest["engines"] > 1:
        engines.wait_for_redundancy()
    engines.kill()
    start(engines, absent=0)
    assert_grown()
    assert_holds(engines, manifest)


def canary(engines: Engines, manifest: Manifest) -> None:
    """The comparison notices a difference of each kind, and damage on media."""
    start(engines)
    unrecorded = copy.deepcopy(manifest)
    write_on(engines, unrecorded)
    engines.run("daos", "container", "set-attr", POOL, "home", "purpose", "another")
    engines.run("daos", "container", "delete-acl", POOL, "timed", "--principal", "nobody@")
    engines.run("daos", "container", "set-prop", POOL, "limited", "--properties", "quota:none")
    manifest["containers"]["home"]["states"]["first"]["tree"]["latest"]["target"] = "elsewhere"
    found = "\n".join(differences(engines, manifest))
    for sign in (
        *("list-attr tank home", "get-acl tank timed", "limited properties quota", "containers: unexpected new"),
        *("timed: snapshots: unexpected", "wrong value of key 0", "missing key 6", "unexpected upgraded", "missing row 4"),
        *("present: array", "large: wrong bytes", "files: missing many/3", "notes mode", "notes mtime_ns", "notes uid"),
        *("wrong value of user.large", "home@first: latest target", "checkpoints@present: files: unexpected"),
    ):
        assert sign in found, f"{sign!r} is not among the differences:\n{found}"
    engines.kill()
    _, seed, _ = manifest["containers"]["home"]["states"][PRESENT]["tree"]["large"]["extents"][0]
    sector = content(seed, MIB // 2)[-SECTOR_BYTES:]
    assert sum(flip_bits(blocks, sector) for blocks in engines.folder.glob("0/pools/*/*/blocks")) > 0
    start(engines)
    unrecorded["answers"] = []
    try:
        found = "\n".join(differences(engines, unrecorded))
    except OSError:
        return
    raise AssertionError(f"damaged data was read without an error; the differences are:\n{found}")


def tenants_canary(engines: Engines, manifest: Manifest) -> None:
    """The same for quotas, sizes, buckets, the size of a drive, and the audit log."""
    start(engines)
    unrecorded = copy.deepcopy(manifest)
    quotas.use_sizes(engines, unrecorded)
    buckets.use_buckets(engines, unrecorded)
    engines.run("dmg", "pool", "set-quota", POOL, "--user", "bin", "3MiB")
    manifest["drive_bytes"] = dict.fromkeys(manifest["drive_bytes"], 1 << 30)
    manifest["audit_logs"]["0"][1] = "{}"
    found = "\n".join(differences(engines, manifest))
    for sign in (
        *("hard quotas user bin bytes", "soft quotas folder /full exceeded", "size of /free/ bytes", "use of user 0 bytes"),
        *("'replaced'} ETag", "'replaced'} ChecksumCRC32", "'replaced'} Metadata color", "'replaced'}: wrong bytes"),
        *("S3 uploads: missing open/even", "drives ", "audit log 0 1"),
    ):
        assert sign in found, f"{sign!r} is not among the differences:\n{found}"


def start(engines: Engines, absent: int = ABSENT_RANK) -> None:
    """Starts the single engine, or four of five, and waits until all data is served."""
    if len(engines.ranks) == 1:
        engines.start(0)
        engines.wait_for_pool()
    else:
        engines.start(*(rank for rank in engines.ranks if rank != absent))
        engines.wait_for_failover(absent)


def finish_moves(engines: Engines, manifest: Manifest) -> None:
    """The paused drain is still under way. It ends once the absent engine is back, and rebuilds are resumed."""
    # After the crash, secondaries on the drained engine are out of sync. Their vpools no longer count as moving.
    wait_until("moves are still under way", lambda: set(engines.moving_vpools()) & set(manifest["moving_vpools"]))
    engines.start(ABSENT_RANK)
    wait_until("it has joined", lambda: engines.json("dmg", "system", "query")["members"][ABSENT_RANK]["state"] == "joined")
    engines.run("dmg", "pool", "rebuild", "start", POOL)
    engines.wait_for_vpools("all have moved", lambda vpool: vpool["state"] == "healthy" and DRAINED_RANK not in vpool["replicas"])
    assert {vpool["rd_fac"] for vpool in engines.vpools()} == {1, 2}


def write_on(engines: Engines, manifest: Manifest) -> None:
    """Changes old data of each kind, and adds new data."""
    with writing(engines, manifest, "timed") as writer:
        container = writer.container
        writer.snapshot("upgrade")
        writer.put(container.kv(1), {"key 0": 100, "upgraded": 5000})
        writer.remove_keys(container.kv(1), ["key 6"])
        writer.update(container.document(3), "row 0", {"name": 8})
        writer.remove_dkey(container.document(3), "row 4")
        writer.write(container.array(4), 4000, 300_000)
    with writing_files(engines, manifest, "home") as files:
        files.write("large", 2 * MIB + 7, 2 * MIB)
        files.write("docs/deep/upgraded", 0, 4 * MIB)
        files.rename("many/3", "empty folder/moved")
        files.unlink("many/4")
        files.set_attributes("docs/notes", 0o640, {"user.large": 100})
        if "linked" in files.tree:
            files.link("linked", "third name")
            files.write("docs/second name", 5000, 30_000)
            files.unlink("many/2")
    if "spread" in manifest["containers"]:
        with writing_files(engines, manifest, "spread") as files:
            files.write("crowd/upgraded", 0, 10)
            files.rename("crowd/1", "crowd/renamed")
            files.unlink("crowd/late 1")
    for label in sorted({"paged", "level"} & set(manifest["containers"])):
        with writing(engines, manifest, label) as writer:
            for oid in writer.state["kvs"]:
                writer.put(writer.container.kv(oid), {str(number): 3000 for number in range(0, 5000, 250)})
    if "dynamic" in manifest["containers"]:
        with writing(engines, manifest, "dynamic") as writer:
            kv = writer.container.kv(1, oclass="DYN_SX")
            writer.put(kv, {str(number): 6 for number in range(5400, 5600)})
            writer.remove_keys(kv, map(str, range(20)))
            writer.write(writer.container.array(2, oclass="DYN_SX"), 300 * MIB, 1000)
    if "soft_quotas" in manifest:
        quotas.use_sizes(engines, manifest)
    if "s3" in manifest:
        buckets.use_buckets(engines, manifest)
    commit(engines, manifest, "checkpoints", lambda writer: writer.create_file("upgraded", 3000))
    create_container(engines, manifest, "new")
    with writing(engines, manifest, "new") as writer:
        writer.put(writer.container.kv(1), {"first": 10})
    write_transaction(engines, manifest)


def commit(engines: Engines, manifest: Manifest, container: str, change: Callable[[Writer], object]) -> None:
    """Commits one transaction. A failover or failback interrupts it, and then it is repeated, as programs have to."""

    def committed() -> bool:
        with suppress(daos.Interrupted), writing(engines, manifest, container) as writer:
            # A restarted job does this, so that it need not wait until the dead one's handle expires.
            writer.container.close_others()
            with writer.container.transaction():
                change(writer)
            return True
        return False

    wait_until(f"a transaction in {container} is committed", committed)


def write_transaction(engines: Engines, manifest: Manifest) -> None:
    """Commits after the killed transaction, whose changes must not appear with this commit."""
    commit(engines, manifest, "transactional", lambda writer: writer.put(writer.container.kv(1), {"upgraded": 10}))
    with writing(engines, manifest, "transactional") as writer:
        kv = writer.container.kv(1)
        assert "upgraded" in kv and "uncommitted" not in kv


def check_quota(engines: Engines, label: str) -> None:
    with daos.connect(engines.client_folder).pool(POOL) as pool, pool.open(label) as container:
        array = container.array(2)

        def is_refused() -> bool:
            try:
                array.write(array.size(), bytes(256 << 10))
            except OSError as error:
                assert "quota" in str(error), error
                return True
            assert array.size() < 32 * MIB, "the quota of 2 MiB does not hold"
            return False

        wait_until("the quota refuses a write", is_refused)
        array.remove()


def check_degraded_system(engines: Engines) -> None:
    """The image is as its name promises: grown, drained, and with encoded data of which the absent engine has cells."""
    pool = engines.pool()
    assert len(pool["targets"]) == len(engines.ranks)
    assert pool["copies"]["engines"][DRAINED_RANK]["drain"]
    assert any((engines.folder / f"{ABSENT_RANK}/cells").glob("*/*/*"))

    def is_degraded() -> bool:
        encoded = engines.json("dmg", "pool", "query", POOL)["copies"]["encoded"]
        return bool(encoded["bytes"] > 8 * MIB and encoded["degraded_bytes"] > 0)

    wait_until("the engines have counted their encoded data", is_degraded)


def check_keys(engines: Engines) -> None:
    """A client on another machine has no shared memory. Its old key admits it as its user, unless the key was revoked."""
    system = json.loads((engines.folder / "daos.json").read_text())
    for target in (target for rank in system["ranks"] for target in rank["targets"]):
        target["addresses"] = [address for address in target["addresses"] if not address.startswith("local")]
    (ROOT / "remote.json").write_text(json.dumps(system))
    environment = {name: value for name, value in engines.environment.items() if name != "DAOS_DIR"}

    def list_keys(key_file: str, label: str) -> tuple[int, str]:
        remote = {**environment, "DAOS_AGENT_FILE": str(ROOT / "remote.json"), "DAOS_KEY_FILE": str(ROOT / key_file)}
        done = engines.run("daos", "kv", "list", POOL, label, 1, env=remote, check=False)
        return done.returncode, done.stdout + done.stderr

    code, said = list_keys("valid.key", "timed")
    assert code == 0 and "key 59" in said, said
    code, said = list_keys("valid.key", "transactional")
    assert code == 1 and "permi" in said, said
    code, said = list_keys("revoked.key", "timed")
    assert code == 1 and "revoked" in said, said


def kill_at_write(engines: Engines, pattern: str, count: int) -> int:
    """Starts the engines and a writing client. Kills them after `count` observed writes to the files that match.

    Writes mark the progress of a start on any machine, which delays do not. Returns how many were observed: fewer if the
    client has finished first.
    """

    def times_now() -> dict[Path, int]:
        """Files come and go while replicas move."""
        while True:
            with suppress(FileNotFoundError):
                return {file: file.stat().st_mtime_ns for file in engines.folder.glob(pattern)}

    times, seen = times_now(), 0
    engines.start(*(rank for rank in engines.ranks if rank != ABSENT_RANK))
    # The client's first write is part of the upgrade: a new region of encoded data raises the store's format.
    oclass = "SX" if len(engines.ranks) == 1 else "EC_2P1GX"
    write = f"""
        until oid=$(daos object new {POOL} scheduled --type array --oclass {oclass}); do sleep 0.1; done 2>/dev/null
        head -c 8M /dev/zero | daos array write {POOL} scheduled "$oid"
    """
    with subprocess.Popen(["bash", "-c", write], env=engines.environment, start_new_session=True) as client:
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while seen < count and client.poll() is None:
                assert time.monotonic() < deadline, "the engines neither write nor serve"
                before, times = times, times_now()
                seen += times != before
                time.sleep(0.002)
            engines.kill()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(client.pid, signal.SIGKILL)
    return seen


def flip_bits(file: Path, data: bytes) -> int:
    """Damages each occurrence of `data` in a file, and returns how many there were."""
    count = 0
    with open(file, "r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        offset = mapped.find(data)
        while offset >= 0:
            mapped[offset] ^= 1
            count, offset = count + 1, mapped.find(data, offset)
    return count


SCENARIOS: dict[str, Callable[[Engines, Manifest], None]] = {
    "upgrade": upgrade,
    "moves": moves,
    "crashes": crashes,
    "resize": resize,
    "canary": canary,
    "tenants-canary": tenants_canary,
    "revert": undo.revert,
    "resync": undo.resync,
}

if __name__ == "__main__":
    stored: Manifest = json.loads(MANIFEST.read_text())
    image = Engines(stored["engines"])
    if sys.argv[1] in ("crashes", "resize") or "paged" in stored["containers"]:
        image.give_least_memory()
    SCENARIOS[sys.argv[1]](image, stored)
