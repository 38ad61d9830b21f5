"""A mount behaves as ext4 does. What must last is checked through a second mount, which has nothing cached."""

import ctypes
import errno
import os
import socket
import stat
import struct
from datetime import UTC, datetime

import pytest
from cluster import wait_until

AT_FDCWD = -100
NOREPLACE, EXCHANGE, WHITEOUT = 1, 2, 4
MIB = 1 << 20
ALICE, BOB = 4001, 4002


def renameat2(old, new, flags):
    """Returns the number of the error, or 0."""
    libc = ctypes.CDLL(None, use_errno=True)
    return ctypes.get_errno() if libc.renameat2(AT_FDCWD, bytes(old), AT_FDCWD, bytes(new), flags) else 0


def mode(path):
    return stat.S_IMODE(path.lstat().st_mode)


def test_hard_links(home):
    """`ln` and `cp -al` failed, and `tar -x` left files out."""
    root = home.mount()
    home.output(root, "mkdir tree out; echo text >tree/one; ln tree/one tree/two; cp -al tree copy; tar -c tree | tar -xC out")
    home.output(root, "echo more >>copy/two; rm tree/one")
    for seen in root, home.mount():
        assert (seen / "tree/two").read_text() == "text\nmore\n"
        assert (seen / "tree/two").samefile(seen / "copy/one") and (seen / "copy/one").stat().st_nlink == 3
        assert (seen / "out/tree/one").samefile(seen / "out/tree/two")
        assert [(seen / name).stat().st_nlink for name in (".", "out", "tree")] == [5, 3, 2]


def test_special_files(home):
    """`gpg` found no place for its socket."""
    root = home.mount()
    os.mkfifo(root / "pipe")
    with open(root / "pipe", "r+b", buffering=0) as pipe:
        assert pipe.write(b"x") == 1 and pipe.read(1) == b"x"
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind(str(root / "socket"))
        server.listen()
        client.connect(str(root / "socket"))
    os.mknod(root / "block", stat.S_IFBLK | 0o600, os.makedev(4000, 70000))
    os.mknod(root / "char", stat.S_IFCHR | 0o600, os.makedev(240, 3))
    other = home.mount()
    assert home.output(other, "find * -printf '%p:%y '") == "block:b char:c pipe:p socket:s"
    assert (other / "block").stat().st_rdev == os.makedev(4000, 70000)


def test_a_file_without_a_name_gets_one(home):
    root = home.mount()
    with open(os.open(root, os.O_TMPFILE | os.O_RDWR, 0o600), "r+b", buffering=0) as file:
        file.write(b"text")
        assert os.pread(file.fileno(), 9, 0) == b"text" and os.fstat(file.fileno()).st_nlink == 0 and not os.listdir(root)
        # With a folder's descriptor Python calls `linkat`, which can follow the link in /proc.
        folder = os.open(root, os.O_RDONLY)
        os.link(f"/proc/self/fd/{file.fileno()}", "named", dst_dir_fd=folder)
        os.close(folder)
    assert (home.mount() / "named").read_text() == "text"


def test_flags_of_rename(home):
    root = home.mount()
    home.output(root, "echo A >a; echo B >b; mkdir folder")
    assert renameat2(root / "a", root / "b", NOREPLACE) == errno.EEXIST
    assert renameat2(root / "a", root / "c", NOREPLACE) == 0
    assert renameat2(root / "b", root / "c", EXCHANGE) == 0
    assert renameat2(root / "c", root / "folder", EXCHANGE) == 0
    assert renameat2(root / "b", root / "c/d", WHITEOUT) == 0
    for seen in root, home.mount():
        assert home.output(seen, "cat c/d folder") == "A\nB"
        assert (seen / "b").is_char_device() and (seen / "b").stat().st_rdev == 0


def test_times_far_from_now(home):
    """The year 2300 became 1715."""
    root, other = home.mount(), home.mount()
    for year in 1902, 1969, 1970, 2039, 2300:
        nanoseconds = int(datetime(year, 6, 1, tzinfo=UTC).timestamp()) * 10**9 + 250_000_001
        (root / str(year)).touch()
        os.utime(root / str(year), ns=(nanoseconds - 1, nanoseconds))
        for seen in (root / str(year)).stat(), (other / str(year)).stat():
            assert (seen.st_atime_ns, seen.st_mtime_ns) == (nanoseconds - 1, nanoseconds)


def test_holes_take_no_blocks(home, folder):
    """`cp` of a sparse file wrote all its zeros."""
    root = home.mount()
    with open(root / "image", "wb") as image:
        image.write(b"head")
        image.seek(256 * MIB)
        image.write(b"tail")
    (root / "dense").write_bytes(os.urandom(3 * MIB))
    for seen in root, home.mount():
        assert 0 < (seen / "image").stat().st_blocks * 512 < 4 * MIB
        assert (seen / "dense").stat().st_blocks * 512 >= 3 * MIB
        home.output(seen, f"cp image {folder}/copy")
        copy = (folder / "copy").stat()
        assert copy.st_size == 256 * MIB + 4 and copy.st_blocks * 512 < 4 * MIB


@pytest.mark.slow
def test_df_shows_the_space_of_a_removed_file(home):
    """Its history counted as used for an hour."""
    root = home.mount()
    home.output(root, "dd if=/dev/urandom of=file bs=1M count=48 conv=fsync")

    def free():
        space = os.statvfs(root)
        return space.f_bavail * space.f_frsize

    before = free()
    (root / "file").unlink()
    wait_until("the space is free", lambda: free() > before + 40 * MIB, seconds=60)


def test_access_lists_are_enforced_and_inherited(home):
    root = home.mount("--multi-user")
    home.output(root, f"chmod 755 .; umask 077; echo text >file; setfacl -m u:{ALICE}:rw file; cp -a file copy")
    home.output(root, f"mkdir -m 755 shared; setfacl -dm u:{ALICE}:rwx,o::- shared; umask 077; mkdir shared/in; : >shared/in/new")
    other = home.mount("--multi-user")
    for seen in root, other:
        assert [mode(seen / name) for name in ("copy", "shared/in", "shared/in/new")] == [0o660, 0o770, 0o660]
        home.output(seen, "echo more >>copy; echo more >>shared/in/new", user=ALICE)
        assert "Permission denied" in home.shell(seen, "cat copy", user=BOB).stderr
    (other / "copy").chmod(0o640)
    assert "mask::r--" in home.output(root, "getfacl -n copy")
    assert "Permission denied" in home.shell(root, "echo more >>copy", user=ALICE).stderr
    home.output(root, "setfacl -b copy; setfacl -k shared; setfacl -k shared")
    assert os.listxattr(other / "copy") == os.listxattr(other / "shared") == []


def test_a_mount_for_root_keeps_access_lists(home):
    """Its kernel checks no permissions, and so knows nothing of ACLs."""
    root = home.mount()
    assert home.output(root, f"umask 027; : >file; stat -c %a file; setfacl -m u:{ALICE}:rwx file; stat -c %a file") == "640\n670"
    assert f"user:{ALICE}:rwx" in home.output(root, "getfacl -n file")


def test_a_write_takes_privileges_away(home):
    root = home.mount("--multi-user")
    home.output(root, f"chmod 755 .; mkdir -m 2777 group; chgrp {BOB} group; touch a b c; chmod 6777 a b c")
    net_raw = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
    os.setxattr(root / "a", "security.capability", net_raw)
    assert os.getxattr(root / "a", "security.capability") == net_raw
    home.output(root, "echo x >>a; truncate -s 1 b; umask 022; mkdir group/new", user=ALICE)
    os.chown(root / "c", ALICE, -1)
    assert [mode(root / name) for name in "abc"] == [0o777] * 3 and os.listxattr(root / "a") == []
    assert (mode(root / "group/new"), (root / "group/new").stat().st_gid) == (0o2755, BOB)


@pytest.mark.parametrize("flag", "ia")
def test_chattr_protects(home, flag):
    root = home.mount()
    home.output(root, f"mkdir folder; echo text | tee file other folder/old; chattr +{flag}d file folder")
    refused = ["echo >file", "rm file", "mv file moved", "mv other file", "ln file link", "chmod 600 file", "rm folder/old"]
    adding = ["echo more >>file", "touch folder/new"]
    for seen in root, home.mount():
        assert set(home.output(seen, "lsattr file").split()[0]) == {"-", flag, "d"}
        for command in refused + adding * (flag == "i"):
            assert "not permitted" in home.shell(seen, command).stderr, command
    if flag == "a":
        home.output(root, "; ".join(adding))
    home.output(root, f"chattr -{flag} file folder; rm -r file folder")


def test_a_long_listing_has_each_name_once(home):
    root = home.mount()
    names = sorted(f"{number}{'x' * (number % 200)}" for number in range(300))
    for name in names:
        os.symlink(name, root / name)
    assert sorted(os.listdir(root)) == sorted(os.listdir(home.mount())) == names


def test_snapshots_can_only_be_read(home):
    root = home.mount()
    (root / "file").write_text("old")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "before")
    (root / "file").write_text("new")
    assert os.listdir(root) == ["file"] and os.listdir(root / ".snapshots") == ["before"]
    assert (root / ".snapshots/before/file").read_text() == "old"
    for command in "echo >.snapshots/before/file", "rm .snapshots/before/file", "mkdir .snapshots/new":
        assert "Read-only" in home.shell(root, command).stderr, command
