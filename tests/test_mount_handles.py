"""File handles, by which NFS names files. They went stale whenever the kernel had forgotten a file."""

import ctypes
import errno
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import frozen, wait_until
from mounts import Home

libc = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100
PR_SET_NAME = 15


def handle_of(path):
    handle = ctypes.create_string_buffer((64).to_bytes(4, "little"), 72)
    assert libc.name_to_handle_at(AT_FDCWD, bytes(path), handle, ctypes.byref(ctypes.c_int()), 0) == 0
    return handle.raw


def opened(root, handle):
    """A descriptor, as the NFS server would get it."""
    mount = os.open(root, os.O_RDONLY)
    descriptor = libc.open_by_handle_at(mount, handle, os.O_RDONLY)
    os.close(mount)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def content(root, handle):
    with open(opened(root, handle)) as file:
        return file.read()


def forget(home, root):
    """A remount makes the kernel drop the inodes of this mount alone that nobody uses."""
    home.engine.run("mount", "--internal-only", "-o", "remount", root)
    wait_until("the mount hears of that", lambda: home.engine.json("daos", "filesystem", "query", root)["known_entries"] == 1)


def test_a_handle_outlasts_the_cache_a_move_and_the_mount(home):
    root = home.mount()
    home.output(root, "mkdir -p a/b/c d; echo one >a/b/c/file; echo two >linked; ln linked d/second; echo three >removed")
    file, linked, removed, folder = (handle_of(root / name) for name in ["a/b/c/file", "linked", "removed", "a/b/c"])
    for change in ["true", "mv a/b d/moved", "rm linked"]:
        home.output(root, change)
        forget(home, root)
        assert [content(root, handle) for handle in (file, linked, removed)] == ["one\n", "two\n", "three\n"]
    assert home.unmount(root) == 0

    root, other = home.mount(), home.mount()
    assert content(root, file) == "one\n"
    home.output(other, "mv d/moved/c/file renamed; rm removed; echo four >removed")
    forget(home, root)
    assert content(root, file) == "one\n" and handle_of(root / "renamed") == file
    with pytest.raises(OSError) as refused:
        content(root, removed)
    assert refused.value.errno == errno.ESTALE
    # The kernel asks for the folders above it.
    descriptor = opened(root, folder)
    assert Path(f"/proc/self/fd/{descriptor}").resolve() == root / "d/moved/c"
    os.close(descriptor)


def test_a_handle_of_a_snapshot_never_leads_to_the_present(home):
    root = home.mount()
    home.output(root, f"echo old >file; sync .; daos container create-snap tank {home.label} --snap past; echo new >file")
    handle = handle_of(root / ".snapshots/past/file")
    assert content(root, handle) == "old\n" and handle != handle_of(root / "file")
    with pytest.raises(OSError, match="Stale"):
        content(home.mount(), handle)


def test_the_nfs_server_follows_a_cached_file_that_another_mount_has_moved(home):
    def as_nfs_server():
        libc.prctl(PR_SET_NAME, b"nfsd")
        return content(root, handle)

    root, other = home.mount(), home.mount()
    home.output(root, "mkdir old; echo first >log")
    handle = handle_of(root / "log")
    home.output(other, "mv log old/log; echo second >log")
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(as_nfs_server).result() == "first\n"


def test_a_handle_never_opens_the_file_that_has_taken_its_name(home):
    root, other = home.mount(), home.mount()
    home.output(root, "echo first >moved; echo first >replaced")
    moved, replaced = handle_of(root / "moved"), handle_of(root / "replaced")
    home.output(other, "mv moved away; echo second >moved; echo second >new; mv new replaced")
    assert content(root, moved) == "first\n"
    with pytest.raises(OSError) as refused:
        content(root, replaced)
    assert refused.value.errno == errno.ESTALE
    assert (root / "replaced").read_text() == "second\n"


@pytest.mark.parametrize("history", ["1h", "none"])
def test_one_scan_serves_all_handles_of_removed_files(home, history):
    """Each of them cost a scan of the whole container, in a thread of the NFS server."""
    home.engine.run("daos", "container", "set-prop", "tank", home.label, "--properties", f"history:{history}")
    root, other = home.mount(), home.mount()
    home.output(other, "touch $(seq 20); echo kept >kept; ln kept second")
    removed, kept = [handle_of(other / str(number)) for number in range(1, 21)], handle_of(other / "kept")
    home.output(other, "rm $(seq 20)")
    for handle in removed * 2:
        with pytest.raises(OSError, match="Stale"):
            content(root, handle)
    # The scan has not met this one, and it is not gone.
    home.output(other, "mkdir later; echo new >later/file")
    assert content(root, handle_of(other / "later/file")) == "new\n"
    if history != "none":
        assert home.engine.json("daos", "filesystem", "query", root)["scans_for_handles"] == 1
    # Whichever name the scan has noted, the file is found by the other one.
    for change in ["rm kept", "ln second kept; rm second"]:
        home.output(other, change)
        forget(home, root)
        assert content(root, kept) == "kept\n"


@pytest.mark.parametrize(
    "change",
    [
        lambda root: (root / "new").mkdir(),
        pytest.param(lambda root: os.close(os.open(root / "new", os.O_CREAT)), marks=pytest.mark.slow),
        pytest.param(lambda root: (root / "old").unlink(), marks=pytest.mark.slow),
        pytest.param(lambda root: (root / "old").chmod(0o600), marks=pytest.mark.slow),
        lambda root: os.truncate(root / "old", 1),
    ],
    ids=["mkdir", "create", "unlink", "chmod", "truncate"],
)
def test_a_change_of_the_nfs_server_outlasts_a_crash_of_the_mount(shared_engine, change):
    """NFS clients never repeat such a change, and write-back had not stored it."""

    def state(root):
        return {path.name: (path.stat().st_mode, path.stat().st_size) for path in root.iterdir()}

    def as_nfs_server():
        libc.prctl(PR_SET_NAME, b"nfsd")
        change(root)

    with ExitStack() as mounts:
        home = Home(shared_engine, mounts, writes_back=True)
        root = home.mount()
        home.output(root, "echo text >old; sync .")
        with ThreadPoolExecutor(1) as thread:
            thread.submit(as_nfs_server).result()
        acknowledged = state(root)
        home.processes[root].kill()
        assert state(home.mount()) == acknowledged


def test_a_handle_outlasts_the_newer_of_two_names(home):
    root = home.mount()
    home.output(root, "touch begins")
    begins = handle_of(root / "begins")
    forget(home, root)
    content(root, begins)
    home.output(root, "echo text >a; ln a b; rm b")
    descriptor = os.open(root / "a", os.O_PATH)
    handle = handle_of(root / "a")
    home.output(root, "ln a b; rm b")
    assert os.fstat(descriptor).st_nlink == 1
    os.close(descriptor)
    forget(home, root)
    assert content(root, handle) == "text\n"


def test_the_handle_of_a_file_that_the_mount_has_removed_costs_no_scan(home):
    root = home.mount()
    home.output(root, "touch file")
    handle = handle_of(root / "file")
    home.output(root, "rm file; sync .")
    forget(home, root)
    mount = os.open(root, os.O_RDONLY)
    with frozen(home.engine.process):
        assert libc.open_by_handle_at(mount, handle, os.O_RDONLY) < 0 and ctypes.get_errno() == errno.ESTALE
    os.close(mount)
