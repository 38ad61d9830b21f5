"""With default settings nobody reaches the data of another user, and access ends when a list takes it away."""

import os
import re
import shutil
import subprocess

import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS
from gateways import Bucket, Gateway, client, new_key, refused

ALICE, BOB = 61001, 61002
# The group of the pool's owner.
GROUP = 0


@pytest.fixture
def run_as(engine, folder):
    """Runs `daos` as a user of that group. The build folder may be closed to other users, so they get their own link."""
    try:
        os.link(engine.programs / "daos", folder / "daos")
    except OSError:
        shutil.copy(engine.programs / "daos", folder)

    def run(uid, *arguments, **options):
        return engine.run(folder / "daos", *arguments, user=uid, group=GROUP, extra_groups=[], cwd=folder, **options)

    return run


def test_a_colleague_neither_reads_nor_changes_nor_destroys(engine, run_as):
    run_as(ALICE, "container", "create", "tank", "diary", "--type", "POSIX")
    run_as(ALICE, "filesystem", "put", "daos://tank/diary/key", input="secret")
    run_as(ALICE, "container", "create-snap", "--snap", "first", "tank", "diary")
    run_as(ALICE, "container", "set-prop", "tank", "diary", "--properties", "s3:on")
    for command in (
        "filesystem cat daos://tank/diary/key",
        "filesystem put daos://tank/diary/key",
        "filesystem remove daos://tank/diary/key",
        "filesystem list daos://tank/diary",
        "filesystem restore --snap first daos://tank/diary/key",
        "object list tank diary",
        "kv put tank diary 1 key value",
        "container query tank diary",
        "container list-attr tank diary",
        "container send --snap first tank diary",
        "container rollback --snap first tank diary",
        "container destroy-snap --snap first tank diary",
        "container set-prop tank diary --properties label:mine",
        "container get-acl tank diary",
        "container update-acl --entry A::61002@:rw tank diary",
        "container set-owner --user 61002 tank diary",
        "container destroy tank diary",
        "container destroy --force tank diary",
    ):
        done = run_as(BOB, *command.split(), input="forged", check=False)
        assert done.returncode == 1 and "lacks permission" in done.stderr and "secret" not in done.stdout, (command, done)
    with Gateway(engine) as gateway:
        bucket = Bucket(client(gateway.url, new_key(engine, "daemon", "--groups", str(GROUP))), "diary")
        for call in (lambda: bucket.get("key"), lambda: bucket.put("key", b"forged"), bucket.delete_bucket):
            with refused("AccessDenied"):
                call()
    assert run_as(ALICE, "filesystem", "cat", "daos://tank/diary/key").stdout == "secret"
    run_as(BOB, "container", "create", "tank", "own")
    run_as(BOB, "container", "destroy", "tank", "own")


def test_a_received_container_is_private(run_as, folder):
    (folder / "streams").mkdir(mode=0o777)
    os.chown(folder / "streams", ALICE, GROUP)
    run_as(ALICE, "container", "create", "tank", "diary", "--type", "POSIX")
    run_as(ALICE, "container", "create-snap", "--snap", "first", "tank", "diary")
    run_as(ALICE, "container", "send", "--snap", "first", "--output", "streams/full", "tank", "diary")
    run_as(ALICE, "container", "receive", "--input", "streams/full", "tank", "copy")
    assert "lacks permission" in run_as(BOB, "filesystem", "list", "daos://tank/copy", check=False).stderr


def test_a_mount_stores_its_buffers_and_then_loses_its_access(engine, run_as):
    run_as(ALICE, "container", "create", "tank", "project", "--type", "POSIX")
    run_as(ALICE, "container", "update-acl", "--entry", "A::root@:rw", "tank", "project")
    with engine.mounted("tank/project", "--write-back") as root:
        for number in range(50):
            (root / str(number)).write_text("gathered")
        run_as(ALICE, "container", "delete-acl", "--principal", "root@", "tank", "project")
        run_as(ALICE, "filesystem", "put", "daos://tank/project/new", input="afterwards")
        with pytest.raises(OSError):
            (root / "new").read_text()
    assert len(run_as(ALICE, "filesystem", "list", "daos://tank/project").stdout.split()) == 51


def test_a_command_that_loses_its_access_is_told_so(engine, run_as):
    run_as(ALICE, "container", "create", "tank", "project", "--type", "POSIX")
    run_as(ALICE, "container", "update-acl", "--entry", "A::root@:rw", "tank", "project")
    run_as(ALICE, "filesystem", "put", "daos://tank/project/large", input="x" * (32 << 20))
    command = ["daos", "filesystem", "cat", "daos://tank/project/large"]
    with subprocess.Popen(command, env=engine.environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as reader:
        assert reader.stdout.read(1) == b"x"
        run_as(ALICE, "container", "delete-acl", "--principal", "root@", "tank", "project")
        said = reader.communicate(timeout=TIMEOUT_SECONDS)[1].decode()
    assert reader.returncode == 1 and "the handle was closed" in said and "lacks permission r" in said, said


def test_recipes_of_earlier_manuals_run_and_stored_lists_are_found(engine):
    for label in ("private", "open"):
        engine.run("daos", "container", "create", "tank", label)
        engine.run("daos", "container", "delete-acl", "--principal", "GROUP@", "tank", label)
    engine.run("daos", "container", "update-acl", "--entry", "A:G:GROUP@:rw", "tank", "open")
    [command] = re.findall(
        r"test_default_access.py does this -->\n```sh\n(.*?)```", (REPOSITORY / "docs/upgrading.md").read_text(), re.DOTALL
    )
    assert engine.run("bash", "-c", command).stdout.split() == [engine.json("daos", "container", "query", "tank", "open")["uuid"]]
    said = engine.run("daos", "container", "set-owner", "--group", "4242", "tank", "open").stdout
    assert "GROUP@ gives rw to group 4242" in said, said
