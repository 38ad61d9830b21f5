"""Three engines that were killed during a resync. The older state of the copy is partly in its undo log."""

import copy
import shutil
from pathlib import Path

from cluster import Cluster, wait_until

from images.compare import assert_holds
from images.engines import Engines
from images.manifest import POOL, SECTOR_BYTES, Manifest, content
from images.writer import create_container, writing_files

MIB = 1 << 20
PRIMARY_RANK = 2


def make_undo_log(engines: Engines, manifest: Manifest) -> None:
    Cluster(engines.folder).start(3, copies=1)
    properties = "rd_fac:1,vpools_per_target:1"
    engines.run("dmg", "pool", "create", "--size", "128MiB", "--ranks", PRIMARY_RANK, "--properties", properties, POOL)
    create_container(engines, manifest, "home", "--type", "POSIX", "--properties", "history:none")
    with writing_files(engines, manifest, "home") as files:
        files.fill("removed", 4 * MIB)
        files.write("changed", 0, 300_000)
        files.write("small", 0, 100)
        _, seed, _ = files.tree["removed"]["extents"][0]
    engines.wait_for_redundancy()
    [secondary] = set(engines.vpools()[0]["replicas"]) - {PRIMARY_RANK}
    engines.kill(secondary)
    manifest["reverted"] = copy.deepcopy(manifest["containers"])

    def occurrences(pattern: str) -> int:
        """Of the first sector of the removed file."""
        return sum(file.read_bytes().count(content(seed, SECTOR_BYTES)) for file in engines.folder.glob(pattern))

    with writing_files(engines, manifest, "home") as files:
        files.unlink("removed")
        files.write("changed", 1000, 100_000)

        def is_overwritten() -> bool:
            files.fill("new", 16 * MIB)
            return occurrences(f"{PRIMARY_RANK}/vpools/*/0/blocks*") == 0

        wait_until("new data has taken the blocks of the removed file", is_overwritten)
    assert_holds(engines, manifest)
    engines.run("dmg", "system", "set-prop", "resync_rate:1MiB")
    blocks = f"{secondary}/vpools/*/0/blocks*"
    before = occurrences(blocks)
    engines.start(secondary)
    wait_until("the resync overwrites the removed file", lambda: occurrences(blocks) < before)
    engines.kill()
    assert occurrences(f"{secondary}/vpools/*/0/aside.*") > 0, "the resync has ended too soon; make the image again"
    assert not any(engines.folder.glob(f"{secondary}/vpools/*/0.stamp")), "a stamp makes the undo log void"


def undo_logs(engines: Engines) -> list[Path]:
    return list(engines.folder.glob("*/vpools/*/0/aside.0"))


def revert(engines: Engines, manifest: Manifest) -> None:
    """The primary's disk is lost. The undo log brings back all that the copy had when it fell behind."""
    assert undo_logs(engines)
    shutil.rmtree(engines.folder / str(PRIMARY_RANK))
    engines.start(0, 1)
    for command in (("system", "replace", "--force", PRIMARY_RANK), ("pool", "revert", POOL)):
        engines.retry("dmg", *command)
    engines.wait_for_pool()
    manifest["containers"] = manifest["reverted"]
    assert_holds(engines, manifest)


def resync(engines: Engines, manifest: Manifest) -> None:
    """The resync goes on and drops its undo log. The copy then has the newest state."""
    assert undo_logs(engines)
    engines.start(*engines.ranks)
    engines.retry("dmg", "system", "set-prop", "resync_rate:default")
    engines.wait_for_pool()
    engines.wait_for_redundancy()
    wait_until("the undo log is gone", lambda: not undo_logs(engines))
    engines.kill(PRIMARY_RANK)
    engines.wait_for_failover(PRIMARY_RANK)
    assert_holds(engines, manifest)
