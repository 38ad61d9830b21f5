"""Hard quotas with real users. Mallory tries each way to store more than her quota."""

import errno
import itertools
import json
import os
import shutil
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from cluster import Engine, wait_until

ALICE, MALLORY, PHYSICS = 61001, 61002, 62000
MIB = 1 << 20
QUOTA = 4 * MIB
# What tidying and removals may add to a small quota.
OVERDRAFT = 640 << 10


class Site:
    """A pool `tank` in which everybody may make containers, and a default quota."""

    def __init__(self, system, folder):
        self.system, self.folder = system, folder
        # The build folder may be closed to other users.
        for program in ("daos", "dmg"):
            try:
                os.link(system.programs / program, folder / program)
            except OSError:
                shutil.copy(system.programs / program, folder / program)
        system.run("dmg", "pool", "create", "--size", "256MiB", "tank")
        system.run("dmg", "pool", "update-acl", "-e", "A::EVERYONE@:rc", "-e", "A:G:GROUP@:rc", "tank")
        self.set_quota("--default-user", QUOTA)
        for mebibytes in (1, 3):
            (folder / f"{mebibytes}M").write_bytes(os.urandom(mebibytes * MIB))

    def set_quota(self, *arguments):
        return self.system.json("dmg", "pool", "set-quota", "tank", *arguments)["quotas"][0]

    def run(self, uid, *arguments, program="daos", check=True, group=None, **options):
        options |= {"user": uid, "group": group or uid, "extra_groups": [], "cwd": self.folder}
        return self.system.run(self.folder / program, *arguments, check=check, **options)

    def refused(self, uid, *arguments, **options):
        done = self.run(uid, *arguments, check=False, **options)
        assert done.returncode == 1, done
        return done.stderr

    def create(self, uid, container, **options):
        self.run(uid, "container", "create", "--type", "POSIX", "tank", container, **options)

    def store(self, uid, file, place):
        """Whether a quota has let a file pass."""
        done = self.run(uid, "filesystem", "copy", file, f"daos://tank/{place}", check=False)
        assert done.returncode == 0 or "has reached its quota" in done.stderr, done
        return done.returncode == 0

    def quotas(self, uid, **options):
        return json.loads(self.run(uid, "-j", "pool", "quota", "tank", **options).stdout)["response"]["quotas"]


@pytest.fixture(scope="module")
def site():
    with tempfile.TemporaryDirectory(prefix="daos-") as path:
        Path(path).chmod(0o755)
        engine = Engine(Path(path) / "engine")
        try:
            engine.start()
            yield Site(engine, Path(path))
        finally:
            engine.stop()
            print(engine.logs())


def test_no_way_leads_round_a_quota(site):
    site.create(MALLORY, "first")
    site.create(MALLORY, "second", group=PHYSICS)
    assert site.store(MALLORY, "3M", "first/big")
    assert not site.store(MALLORY, "3M", "second/big"), "another container, of another group"
    for command in (["set-quota", "tank", "--user", MALLORY, "none"], ["list-quotas", "tank"]):
        assert "not permitted" in site.refused(MALLORY, "pool", *command, program="dmg")
    site.run(MALLORY, "container", "set-prop", "tank", "first", "--properties", "quota:1TiB")
    assert not site.store(MALLORY, "3M", "first/more"), "the container's own quota"
    assert "only an administrator" in site.refused(MALLORY, "container", "set-owner", "--user", ALICE, "tank", "first")

    site.run(MALLORY, "container", "create-snap", "--snap", "kept", "tank", "first")
    stream = site.folder / "stream"
    site.system.run(
        "sh",
        "-c",
        f"setpriv --reuid {MALLORY} --regid {MALLORY} --clear-groups ./daos container send tank first --snap kept | cat >stream",
        cwd=site.folder,
    )
    with stream.open("rb") as source:
        assert "has reached its quota" in site.refused(MALLORY, "container", "receive", "tank", "copy", stdin=source)
    site.run(MALLORY, "filesystem", "rm", "daos://tank/first/big")
    assert not site.store(MALLORY, "3M", "first/big"), "a snapshot"

    site.system.stop(signal.SIGKILL)
    site.system.start()
    assert not site.store(MALLORY, "3M", "first/big"), "a restart"
    (own,) = site.quotas(MALLORY)
    assert (own["kind"], own["id"], own["bytes"]["limit"], own["bytes"]["is_inherited"]) == ("user", MALLORY, QUOTA, True)
    assert 3 * MIB < own["bytes"]["used"] <= QUOTA + OVERDRAFT

    site.create(ALICE, "home")
    assert site.store(ALICE, "3M", "home/big"), "others have their own"
    site.run(MALLORY, "container", "destroy-snap", "--snap", "kept", "tank", "first")
    assert site.store(MALLORY, "3M", "first/big")


@pytest.mark.parametrize("options", [[], pytest.param(["--write-back"], marks=pytest.mark.slow)])
def test_tiny_files_fill_a_quota_and_can_be_removed(site, options):
    uid, name = 61010 + len(options), f"tiny{len(options)}"
    site.create(uid, name)
    site.run(uid, "container", "update-acl", "-e", "A::0@:rwt", "tank", name)
    with site.system.mounted(f"tank/{name}", *options) as root:
        (root / "log").write_bytes(b"x" * 20_000)
        # The mount was there before.
        site.set_quota("--user", uid, "64KiB")
        space = os.statvfs(root)
        assert space.f_blocks * space.f_frsize == 64 << 10
        made = next(number for number in range(400) if refusal_of((root / f"empty{number}").touch))
        assert made > 30
        (root / "empty0").rename(root / "renamed")
        (root / "renamed").chmod(0o600)
        os.truncate(root / "log", 3000)
        assert (root / "log").read_bytes() == b"x" * 3000
        for file in root.iterdir():
            file.unlink()
        (root / "again").write_bytes(b"x" * 50_000)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["hard", "own"])
def test_write_back_keeps_to_a_new_quota_at_once(site, kind):
    name, data = f"late-{kind}", b"x" * (3 * MIB)
    site.system.run("daos", "container", "create", "--type", "POSIX", "tank", name)
    with (
        site.system.mounted(f"tank/{name}", "--write-back") as root,
        (root / "early").open("wb", buffering=0) as early,
        (root / "late").open("wb", buffering=0) as late,
    ):
        if kind == "hard":
            site.set_quota("--container", name, "1MiB")
        else:
            site.system.run("daos", "container", "set-prop", "tank", name, "--properties", "quota:1MiB")

        def write(file):
            for _ in range(3):
                file.write(data)

        assert refusal_of(lambda: write(early))
        assert refusal_of(lambda: write(late))


@pytest.mark.slow
@pytest.mark.parametrize("containers", [["a", "b", "c"], ["one"] * 3], ids=["three containers", "one container"])
def test_write_back_mounts_under_one_quota_lose_no_closed_file(site, containers):
    """Each counted on the same free space."""
    group, data = PHYSICS + len(set(containers)), os.urandom(500_000)
    site.set_quota("--group", group, "30MiB")
    for name in set(containers):
        site.system.run("daos", "container", "create", "--type", "POSIX", "tank", name)
        site.system.run("daos", "container", "set-owner", "tank", name, "--group", group)

    def fill(root, writer):
        for number in itertools.count():
            if refusal_of(partial((root / f"{writer}-{number}").write_bytes, data)):
                return [f"{writer}-{closed}" for closed in range(number)]

    with ExitStack() as stack:
        roots = [stack.enter_context(site.system.mounted(f"tank/{name}", "--write-back")) for name in containers]
        written = list(stack.enter_context(ThreadPoolExecutor(3)).map(fill, roots, range(3)))
    assert sum(map(len, written)) > 40
    for name, files in zip(containers, written, strict=True):
        with site.system.mounted(f"tank/{name}", "--read-only") as root:
            assert [file for file in files if not (root / file).exists() or (root / file).read_bytes() != data] == []
    for name in set(containers):
        site.system.run("daos", "container", "destroy", "--force", "tank", name)


def refusal_of(change):
    try:
        change()
    except OSError as error:
        assert error.errno == errno.ENOSPC
        return True
    return False


def test_groups_containers_and_counts(site):
    bob, carol, group = 61020, 61021, 62020
    site.set_quota("--group", group, "3.5MiB")
    site.create(bob, "bobs", group=group)
    site.create(carol, "carols", group=group)
    assert site.store(bob, "3M", "bobs/big") and not site.store(carol, "1M", "carols/small")
    assert "only an administrator" in site.refused(carol, "container", "set-owner", "--group", carol, "tank", "carols")
    site.system.run("dmg", "container", "set-owner", "--group", carol, "tank", "carols")
    assert site.store(carol, "1M", "carols/small")

    assert "--force" in site.system.run("dmg", "pool", "set-quota", "tank", "--container", "carols", "1KiB", check=False).stderr
    assert site.set_quota("--container", "carols", "1.5MiB")["name"] == "carols"
    site.run(carol, "container", "set-prop", "tank", "carols", "--properties", "quota:none")
    assert not site.store(carol, "1M", "carols/more")
    assert [quota["kind"] for quota in site.quotas(carol, group=group)] == ["user", "group", "container"]

    changed = site.set_quota("--user", carol, "--containers", 1)
    assert changed["containers"] == {"used": 1, "limit": 1, "is_inherited": False} and changed["bytes"]["limit"] == QUOTA
    assert "--containers COUNT" in site.refused(carol, "container", "create", "tank", "further")
    listed = site.system.run("dmg", "pool", "list-quotas", "tank").stdout
    assert "default-user" in listed and "1 of 1" in listed and "4.00 MiB (default)" in listed
    site.set_quota("--user", carol, "--handles", 0)
    assert "--handles COUNT" in site.refused(carol, "container", "list", "tank")
    for wrong in (["--group", group, "--handles", 1], ["--user", bob], ["1GiB"], ["--user", bob, "lots"]):
        assert site.system.run("dmg", "pool", "set-quota", "tank", *wrong, check=False).returncode == 2


def test_metadata_has_a_budget(site):
    dave = 61009
    # A quarter of the 120 MiB that the first target has beside its log.
    assert site.quotas(dave)[0]["metadata"] == {"used": 0, "limit": 30 * MIB, "is_inherited": True}
    site.create(dave, "daves")
    assert site.set_quota("--user", dave, "--metadata", "6KiB")["metadata"] == {
        "used": 1024,
        "limit": 6144,
        "is_inherited": False,
    }
    site.run(dave, "container", "set-attr", "tank", "daves", "first", "x" * 3000)
    second = ["container", "set-attr", "tank", "daves", "second", "x" * 3000]
    assert f"dmg pool set-quota POOL --user {dave} --metadata SIZE" in site.refused(dave, *second)
    assert "4.13 KiB of 6.00 KiB" in site.system.run("dmg", "pool", "list-quotas", "tank").stdout
    assert site.set_quota("--user", dave, "--metadata", "none")["metadata"]["limit"] is None
    site.run(dave, *second)
    assert (
        site.system.run("dmg", "pool", "set-quota", "tank", "--group", PHYSICS, "--metadata", "1MiB", check=False).returncode == 2
    )


def test_the_check_names_groups_that_may_destroy_containers(site):
    def warnings():
        findings = site.system.json("dmg", "system", "check")["findings"]
        return [(finding["level"], finding["text"]) for finding in findings if "may destroy" in finding["text"]]

    site.system.run("dmg", "pool", "create", "--size", "64MiB", "shared")
    site.system.run("daos", "container", "create", "shared", "roots")
    site.run(ALICE, "container", "create", "shared", "alices", group="root")
    assert warnings() == []
    site.system.run("dmg", "pool", "update-acl", "--entry", "A:G:GROUP@:rw", "shared")
    ((level, text),) = warnings()
    assert level == "careful" and "pool shared: group 0 " in text
    site.system.run(*text[text.index("dmg pool") :].split())
    assert warnings() == []
    site.run(ALICE, "container", "create", "shared", "second", group="root")
    assert "lacks permission d" in site.refused(ALICE, "container", "destroy", "shared", "roots", group="root")


@pytest.mark.slow
def test_a_quota_outlives_its_leader(cluster, folder):
    cluster.start(3, copies=1)
    site = Site(cluster, folder)
    cluster.wait_for_copies("tank")
    site.create(MALLORY, "first")
    assert site.store(MALLORY, "3M", "first/big")
    cluster.control("kill", cluster.json("dmg", "system", "leader-query")["leader"])
    assert not site.store(MALLORY, "3M", "first/more")
    site.run(MALLORY, "filesystem", "rm", "daos://tank/first/big")
    # The engines free the data in the background, and its vpool may still be failing over.
    wait_until("the quota has room", lambda: site.store(MALLORY, "3M", "first/more"), 30)
