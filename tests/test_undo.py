"""`daos filesystem versions`, `restore`, `changes` and `diff`, and `daos container rollback`, beside mounts."""

import json
import os
import signal
import subprocess
import time

import pytest
from cluster import wait_until
from trees import contents, make_tree

MIB = 1 << 20


def url(home, path=""):
    return f"daos://tank/{home.label}{path}"


def snapshot(home, name):
    return home.engine.json("daos", "container", "create-snap", "tank", home.label, "--snap", name)["epoch"]


def test_a_removed_folder_comes_back_without_a_snapshot(home):
    engine, root = home.engine, home.mount()
    expected = make_tree(root / "results", folders=2, files=3)
    # All of the tree is older than the first version of the paper, also on a mount that gathers changes.
    engine.run("daos", "filesystem", "versions", url(home, "/results"))
    (root / "results/paper").write_text("first")
    first = engine.json("daos", "filesystem", "versions", root / "results/paper")["versions"][0]["epoch"]
    (root / "results/paper").write_text("the second")
    versions = engine.json("daos", "filesystem", "versions", url(home, "/results/paper"))["versions"]
    sizes = [version["entry"]["size"] for version in versions]
    assert sizes[0] == 10 and sizes[1:].count(5) == 1
    home.output(root, "rm -r results; mkdir results; echo new >results/paper; echo extra >results/extra")

    restore = ["daos", "filesystem", "restore", url(home, "/results"), "--epoch", str(first)]
    assert "replace /results/paper\n" in engine.run(*restore, "--dry-run").stdout
    assert sorted(os.listdir(root / "results")) == ["extra", "paper"]
    done = engine.json(*restore)
    assert done["replaced_paths"] == ["/results/paper"]
    assert contents(root / "results") == expected | {"/paper": b"first", "/extra": b"extra\n"}
    assert engine.json(*restore)["made"] == 0

    engine.run("daos", "filesystem", "restore", url(home, "/results/paper"), "--epoch", str(done["before"]), "--to", "/undone")
    assert (root / "undone").read_text() == "new\n"
    home.output(root, "rm -r results")
    restore[3] = root / "results/paper"
    engine.run(*restore)
    assert (root / "results/paper").read_text() == "first"
    assert engine.run(*restore, "--to", "/none/", check=False).returncode
    missing = engine.run("daos", "filesystem", "restore", url(home, "/never"), "--epoch", str(first), check=False)
    assert "filesystem versions" in missing.stderr


def test_a_rollback_needs_force_beside_a_mount_which_sees_it_at_once(home):
    engine, root = home.engine, home.mount()
    monday = make_tree(root / "tree", folders=2, files=3)
    snapshot(home, "monday")
    home.output(root, "mv tree old; mkdir tree; echo new >tree/new; find old -type f | head -2 | xargs rm")
    tuesday = contents(root)
    rollback = ["daos", "container", "rollback", "tank", home.label, "--snap"]
    assert "--force" in engine.run(*rollback, "monday", check=False).stderr
    done = engine.json(*rollback, "monday", "--force")
    assert os.listdir(root) == ["tree"] and contents(root / "tree") == monday
    home.output(root, "echo more >tree/more; rm -r tree")
    engine.run(*rollback, done["before_snapshot"], "--force")
    assert contents(root) == tuesday


def test_changes_have_a_cursor_and_diff_looks_into_moved_folders(home):
    engine, root = home.engine, home.mount()
    home.output(root, "mkdir -p a/b c; ln -s c link; for name in a/b/in c/changed c/gone c/same; do echo 1 >$name; done")
    snapshot(home, "monday")
    home.output(root, "mv a moved; echo 2 >>c/changed; rm c/gone; echo 1 >c/made; cat c/same")
    listed = engine.run("daos", "filesystem", "changes", url(home), "--since", "monday")
    expected = ["changed /c/changed", "made    /c/made", "moved   /a/ -> /moved/", "removed /c/gone"]
    assert sorted(listed.stdout.splitlines()) == expected
    cursor, paths = "monday", []
    one_more = ["daos", "filesystem", "changes", url(home, "/link"), "--limit", "1", "--since"]
    while (page := engine.json(*one_more, cursor))["changes"]:
        cursor = page["cursor"]
        paths += [change["path"] for change in page["changes"]]
    assert sorted(paths) == ["/c/changed", "/c/gone", "/c/made"]
    assert not page["more"]

    def diff(path):
        return engine.run("daos", "filesystem", "diff", url(home, path), "monday").stdout.splitlines()

    assert diff("/link") == ["~ /link/changed", "- /link/gone", "+ /link/made"]
    assert diff("/moved") == ["+ /moved/b", "+ /moved/b/in"]
    assert diff("/") == ["- /a", "- /a/b", "- /a/b/in", "~ /c/changed", "- /c/gone", "+ /c/made", "+ /moved", *diff("/moved")]


def test_a_follower_hears_of_new_files(home):
    engine, root = home.engine, home.mount()
    command = ["daos", "-j", "filesystem", "changes", url(home), "--since", str(snapshot(home, "begin")), "--follow"]
    with subprocess.Popen(["timeout", "60", *command], env=engine.environment, stdout=subprocess.PIPE, text=True) as follower:
        try:
            for name in ("one", "two"):
                (root / name).mkdir()
                changes = json.loads(follower.stdout.readline())["response"]["changes"]
                assert changes == [{"change": "made", "path": f"/{name}", "from": None, "type": "directory"}]
        finally:
            follower.terminate()


@pytest.mark.parametrize(
    ("command", "kind"), [("restore", []), pytest.param("restore", ["--transactional"], marks=pytest.mark.slow), ("rollback", [])]
)
def test_an_undo_that_was_killed_is_finished_by_running_it_again(engine, folder, command, kind):
    expected = make_tree(folder / "tree", folders=16, files=16)
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX", *kind)
    engine.run("daos", "filesystem", "copy", folder / "tree", "daos://tank/home/tree")
    engine.run("daos", "container", "create-snap", "tank", "home", "--snap", "whole")
    engine.run("daos", "filesystem", "remove", "-r", "daos://tank/home/tree")
    undo = {
        "restore": ["daos", "filesystem", "restore", "daos://tank/home/tree", "--snap", "whole"],
        "rollback": ["daos", "container", "rollback", "tank", "home", "--snap", "whole"],
    }[command]

    def kept() -> int:
        space = engine.json("daos", "container", "query", "tank", "home")["space"]
        return space["data_bytes"]

    before = kept()
    with subprocess.Popen(undo, env=engine.environment) as process:
        wait_until("the first bytes", lambda: kept() > before + MIB or process.poll() is not None)
        process.send_signal(signal.SIGKILL)
    if command == "restore" and not kind:
        engine.run("daos", "filesystem", "copy", "daos://tank/home/tree", folder / "part")
        assert contents(folder / "part").items() <= expected.items()
    engine.run(*undo)
    engine.run("daos", "filesystem", "copy", "daos://tank/home/tree", folder / "out")
    assert contents(folder / "out") == expected


@pytest.mark.slow
def test_a_moment_that_is_gone_is_told_with_the_oldest_one(engine):
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run("daos", "filesystem", "put", "daos://tank/home/file", input="one")
    old = str(engine.json("daos", "filesystem", "versions", "daos://tank/home/file")["versions"][0]["epoch"])
    engine.run("daos", "filesystem", "put", "daos://tank/home/file", input="second")
    engine.run("daos", "container", "set-prop", "tank", "home", "--properties", "history:none")
    commands = [
        ["filesystem", "restore", "daos://tank/home/file", "--dry-run", "--epoch", old],
        ["filesystem", "changes", "daos://tank/home", "--since", old],
        ["container", "rollback", "tank", "home", "--epoch", old],
    ]
    wait_until("aggregation", lambda: engine.run("daos", *commands[0], check=False).returncode)
    for command in commands:
        assert "history reaches back to epoch" in engine.run("daos", *command, check=False).stderr
    assert engine.run("daos", "filesystem", "cat", "daos://tank/home/file").stdout == "second"


@pytest.mark.slow
def test_a_time_means_the_same_moment_when_a_failed_restore_is_run_again(engine, folder):
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    (folder / "file").write_bytes(os.urandom(MIB) * 32)
    engine.run("daos", "filesystem", "copy", folder / "file", "daos://tank/home/")
    time.sleep(6)
    engine.run("daos", "container", "set-prop", "tank", "home", "--properties", "quota:33MiB")
    restore = ["daos", "filesystem", "restore", "daos://tank/home/file", "--to", "/back", "--at", "5s ago"]
    assert "quota" in engine.run(*restore, check=False).stderr
    [pin] = engine.json("daos", "container", "list-snaps", "tank", "home")["snapshots"]
    engine.run("daos", "container", "set-prop", "tank", "home", "--properties", "quota:none")
    assert engine.json(*restore)["epoch"] == pin["epoch"]
    assert engine.json("daos", "container", "list-snaps", "tank", "home")["snapshots"] == []
    assert engine.json("daos", "filesystem", "stat", "daos://tank/home/back")["size"] == 32 * MIB


def test_a_rollback_that_finds_no_room_says_that_it_is_not_finished(engine, folder):
    engine.run("dmg", "pool", "create", "--size", "160MiB", "small")
    engine.run("daos", "container", "create", "small", "home", "--type", "POSIX")
    for name in ("old", "new"):
        (folder / name).write_bytes(os.urandom(MIB) * 50)
        engine.run("daos", "filesystem", "copy", folder / name, "daos://small/home/file")
        engine.run("daos", "container", "create-snap", "small", "home", "--snap", name)
    rollback = ["daos", "container", "rollback", "small", "home", "--snap", "old"]
    assert "not finished" in engine.run(*rollback, check=False).stderr
    engine.run("dmg", "pool", "resize", "small", "--size", "400MiB")
    assert engine.json(*rollback)["unfinished_snapshot"]
    engine.run("daos", "filesystem", "copy", "daos://small/home/file", folder / "back")
    assert (folder / "back").read_bytes() == (folder / "old").read_bytes()


def test_a_mount_at_now_shows_each_earlier_change_and_no_later_one(engine, folder):
    """A later change in the same tick got the epoch that the mount showed. An earlier one could be ahead of the client's clock."""
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    (point := folder / "then").mkdir()
    with engine.mounted("tank/home") as root:
        for number in range(10):
            (root / "file").write_text(f"{number} before")
            engine.run("dfuse", "--at", "now", "tank/home", point)
            try:
                (root / "file").write_text(f"{number} after")
                assert (point / "file").read_text() == f"{number} before"
            finally:
                engine.run("umount", point)
