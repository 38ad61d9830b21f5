"""The options of `mount`, and small things that other people's tests of file systems have found."""

import os
import stat

import pytest

ALICE = 4001


def test_a_remount_stores_everything_and_switches_between_reading_and_writing(home):
    root = home.mount()
    (root / "file").write_text("text")
    # `mount` calls its helper with a PATH of its own, so the test does what that would do.
    assert home.engine.run("findmnt", "-no", "FSTYPE", root).stdout == "fuse.dfuse\n"
    command = ["dfuse", f"tank/{home.label}", root, "-o"]
    home.engine.run(*command, "ro,remount,nosuid,nodev,relatime,user_id=0,group_id=0")
    assert home.engine.json("daos", "filesystem", "query", root)["gathered_bytes"] == 0
    assert "Read-only" in home.shell(root, "echo more >>file").stderr
    home.engine.run(*command, "rw,remount,noexec,dev,suid")
    home.output(root, "echo more >>file")
    assert {"rw", "noexec", "nosuid", "nodev"} <= set(home.engine.run("findmnt", "-no", "OPTIONS", root).stdout.split(","))
    command[2] = home.mount("--read-only")
    assert "mount it again" in home.engine.run(*command, "rw,remount", check=False).stderr


@pytest.mark.parametrize(("option", "changes"), [("defaults", [0, 0]), ("nodiratime", [1, 0]), ("strictatime", [1, 1])])
def test_times_of_access_are_kept_on_request(home, option, changes):
    file = home.mount("-o", option) / "file"
    file.write_text("text")
    for is_changed in changes:
        before = file.stat()
        file.read_text()
        after = file.stat()
        assert (after.st_atime_ns != before.st_atime_ns, after.st_ctime_ns) == (is_changed, before.st_ctime_ns)


def test_an_open_folder_that_was_replaced_has_no_links(home):
    root = home.mount()
    home.output(root, "mkdir old new")
    descriptor = os.open(root / "old", os.O_RDONLY)
    os.rename(root / "new", root / "old")
    assert os.fstat(descriptor).st_nlink == 0 and (root / "old").stat().st_nlink == 2
    os.close(descriptor)


def test_an_extended_attribute_may_be_as_long_as_linux_allows(home):
    root, value = home.mount(), os.urandom(64 << 10)
    home.output(root, "touch file")
    os.setxattr(root / "file", "user.large", value)
    home.output(root, "mv file moved; ln moved linked")
    assert os.getxattr(home.mount() / "linked", "user.large") == value


def test_an_extended_attribute_needs_no_namespace(home):
    """The libraries store such names. A mount listed them, and refused to read them."""
    root = home.mount()
    os.setxattr(root, "colour", b"green")
    assert os.getxattr(home.mount(), "colour") == b"green"
    with pytest.raises(OSError, match="not supported"):
        os.setxattr(root, "system.nfs4_acl", b"")


def test_only_members_of_its_group_leave_a_file_its_group_bit(home):
    root = home.mount("--multi-user")
    for change in ["fallocate --length 100 file", "echo more >>file", "truncate --size 1 file"]:
        for group, mode in [(500, 0o2666), (501, 0o666)]:
            home.output(root, "echo text >file; chgrp 500 file; chmod 6666 file")
            home.output(root, f"setpriv --reuid {ALICE} --regid {ALICE} --groups {group} sh -c '{change}'")
            assert stat.S_IMODE((root / "file").stat().st_mode) == mode, change


def test_fallocate_takes_privileges_away(home):
    root = home.mount("--multi-user")
    home.output(root, "echo program >file; chmod 4777 file")
    home.output(root, "fallocate --punch-hole --length 2 file", user=ALICE)
    assert stat.S_IMODE((root / "file").stat().st_mode) == 0o777


def test_overlayfs_has_its_upper_layer_here(home, folder):
    """On Linux 6.1 a file that was copied up gave ESTALE."""
    root = home.mount()
    script = f"""mkdir -p lower/d merged {root}/upper {root}/work; echo old | tee lower/d/a >lower/d/b
        mount -t overlay overlay -o lowerdir=lower,upperdir={root}/upper,workdir={root}/work merged
        trap 'umount merged' EXIT
        (cd merged/d; echo new >>a; rm b; touch c; echo $(ls) $(cat a))"""
    assert home.output(folder, script) == "a c old new"
