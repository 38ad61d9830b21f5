"""Hard quotas, sizes and soft quotas: how an image gets them, and how they are tried afterwards."""

import errno
import os

from cluster import wait_until

from images.engines import Engines
from images.manifest import POOL, Manifest
from images.writer import create_container, writing, writing_files

KIB, MIB = 1 << 10, 1 << 20
# The container with sizes and soft quotas.
COUNTED = "counted"
# Containers that a quota of their owner, or of an administrator, keeps to 2 MiB.
BOUNDED = ("owned", "capped")


def store_hard_quotas(engines: Engines, manifest: Manifest) -> None:
    for label in BOUNDED:
        create_container(engines, manifest, label)
        # Root goes on writing for the new owner.
        engines.run("daos", "container", "update-acl", POOL, label, "--entry", "A::root@:rwtTaAo")
        with writing(engines, manifest, label) as writer:
            writer.write(writer.container.array(1), 0, 100 * KIB)
    engines.run("dmg", "container", "set-owner", POOL, "owned", "--user", "bin")
    for limit in (
        "--default-user 100MiB --containers 20",
        "--user bin 2MiB --handles 50",
        "--group 4242 16MiB",
        "--container capped 2MiB",
    ):
        engines.run("dmg", "pool", "set-quota", POOL, *limit.split())
    manifest["hard_quotas"] = {
        "default-user None": {"bytes": 100 * MIB, "containers": 20},
        "user bin": {"bytes": 2 * MIB, "containers": 20, "handles": 50},
        "group 4242": {"bytes": 16 * MIB},
        "container capped": {"bytes": 2 * MIB},
    }


def store_sizes(engines: Engines, manifest: Manifest) -> None:
    """A counted tree, of which one folder is above its limit."""
    create_container(engines, manifest, COUNTED, "--type", "POSIX")
    with writing_files(engines, manifest, COUNTED) as files:
        for folder in ("full", "full/deep", "free"):
            files.mkdir(folder)
        for path, length in {"full/deep/file": 9000, "full/file": 3000, "free/file": 500, "free/removed": 70, "top": 1}.items():
            files.write(path, 0, length)
        files.set_attributes("free/file", 0o644, {})
    for path, limit in [("", "--default-user --size 1MiB --files 100"), ("", "--group 4242 --files 7"), ("full", "--size 10KiB")]:
        engines.run("daos", "filesystem", "set-quota", f"daos://{POOL}/{COUNTED}/{path}", *limit.split())
    manifest["soft_quotas"] = {
        "default-user None": {"bytes_limit": MIB, "files_limit": 100},
        "group 4242": {"bytes_limit": None, "files_limit": 7},
        "folder /full": {"bytes_limit": 10 * KIB, "files_limit": None, "exceeded": True},
    }
    _count(engines, manifest)


def use_sizes(engines: Engines, manifest: Manifest) -> None:
    """The limit holds by the stored sums. The next round counts further changes."""
    with writing_files(engines, manifest, COUNTED) as files:

        def is_refused() -> bool:
            size = files.tree["full/file"]["size"] + 1
            try:
                os.truncate(files.root / "full/file", size)
            except OSError as error:
                assert error.errno == errno.EDQUOT, error
                return True
            files.tree["full/file"]["size"] = size
            return False

        wait_until("the limit of the folder holds", is_refused)
        files.write("free/upgraded", 0, 20_000)
        files.unlink("free/removed")
        files.rename("full/deep/file", "free/moved")
    _count(engines, manifest)
    manifest["soft_quotas"]["folder /full"]["exceeded"] = False


def _count(engines: Engines, manifest: Manifest) -> None:
    engines.run("daos", "filesystem", "account", f"{POOL}/{COUNTED}")
    with writing(engines, manifest, COUNTED) as writer:
        writer.recorded["snapshots"] = {name or "": epoch for epoch, name in writer.container.snapshots().items()}
        assert len(writer.recorded["snapshots"]) == 1, "the job keeps one snapshot"
