"""A copy made one user's program set-user-ID to the user who copied it, and root's copy believed forged owners."""

import os
import shutil
import stat
from contextlib import ExitStack

import pytest
from mounts import Home

ALICE, BOB = 61001, 61002
NET_RAW = bytes.fromhex("0100000200200000000000000000000000000000")


@pytest.fixture
def homes(shared_engine):
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=False), Home(shared_engine, mounts, writes_back=False)


def make_tree(root):
    """A program of Alice with all privileges, in a folder that hands on its group."""
    (root / "tree").mkdir()
    (root / "tree").chmod(0o2755)
    tool = root / "tree/tool"
    tool.write_text("#!/bin/sh\n")
    os.chown(tool, ALICE, ALICE)
    tool.chmod(0o6755)
    os.setxattr(tool, "security.capability", NET_RAW)
    os.setxattr(tool, "user.colour", b"green")


def admit(home, entry):
    home.engine.run("dmg", "pool", "update-acl", "--entry", "A::EVERYONE@:r", "tank")
    home.engine.run("daos", "container", "update-acl", "--entry", entry, "tank", home.label)


def privileges(tree):
    assert tree.stat().st_mode & stat.S_ISGID and os.getxattr(tree / "tool", "user.colour") == b"green"
    found = (tree / "tool").stat()
    return found.st_uid, stat.S_IMODE(found.st_mode), "security.capability" in os.listxattr(tree / "tool")


def test_a_copy_with_another_owner_has_no_set_id_bits(homes, folder):
    source, target = homes
    make_tree(source.mount())
    make_tree(folder)
    admit(source, f"A::{BOB}@:ra")
    admit(target, f"A::{BOB}@:rw")
    program, root, own = shutil.copy(source.engine.programs / "daos", folder), target.mount(), folder / "bob"
    own.mkdir()
    os.chown(own, BOB, BOB)
    for original, place, copy in [
        (f"daos://tank/{source.label}/tree", own / "out", own / "out"),
        (folder / "tree", f"daos://tank/{target.label}/in", root / "in"),
        (f"daos://tank/{source.label}/tree", f"daos://tank/{target.label}/between", root / "between"),
    ]:
        done = source.shell(folder, f"{program} filesystem copy --trust-source {original} {place}", BOB)
        assert done.returncode == 0, done.stderr
        assert privileges(copy)[:2] == (BOB, 0o755)
        assert [line.split("/tool: ")[1] for line in done.stderr.splitlines()] == [
            "dropped the set-user-ID bit: the copy has another owner",
            "dropped the set-group-ID bit: the copy has another group",
        ]


@pytest.mark.parametrize("is_local", [True, False])
def test_root_keeps_privileges_only_if_nobody_can_have_forged_them(homes, folder, is_local):
    source, target = homes
    make_tree(source.mount())
    root = folder if is_local else target.mount()

    def copy(name, *flags):
        place = folder / name if is_local else f"daos://tank/{target.label}/{name}"
        done = source.engine.run("daos", "filesystem", "copy", *flags, f"daos://tank/{source.label}/tree", place)
        return privileges(root / name), done.stderr

    assert copy("private") == ((ALICE, 0o6755, True), "")
    admit(source, f"A::{BOB}@:rw")
    kept, said = copy("shared")
    assert kept == (ALICE, 0o755, False)
    assert all(word in said for word in ["set-user-ID", "set-group-ID", "security.capability", "--trust-source"])
    assert copy("trusted", "--trust-source") == ((ALICE, 0o6755, True), "")


def test_a_copy_through_a_link_does_not_make_roots_file_set_user_id(homes, folder):
    source, _ = homes
    make_tree(source.mount())
    (folder / "file").touch()
    (folder / "link").symlink_to("file")
    source.engine.run("daos", "filesystem", "copy", f"daos://tank/{source.label}/tree/tool", folder / "link")
    found = (folder / "file").stat()
    assert (found.st_uid, stat.S_IMODE(found.st_mode)) == (0, 0o755)


def test_a_restore_keeps_privileges_together_with_the_owner(homes):
    home, _ = homes
    root = home.mount()
    make_tree(root)
    admit(home, f"A::{BOB}@:rw")
    home.output(root, f"daos container create-snap tank {home.label} --snap before; rm -r tree")
    home.engine.run("daos", "filesystem", "restore", f"daos://tank/{home.label}/tree", "--snap", "before")
    assert privileges(root / "tree") == (ALICE, 0o6755, True)
