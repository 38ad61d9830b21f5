"""Folders of engines are put back from a backup."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import wait_until
from test_redundancy import page_of
from trees import contents, make_tree


def store(cluster, folder, name):
    make_tree(folder / "tree" / name, folders=4)
    cluster.run("daos", "filesystem", "copy", folder / "tree" / name, f"daos://tank/home/{name}")


def compare(cluster, folder):
    shutil.rmtree(folder / "back", ignore_errors=True)
    cluster.run("daos", "filesystem", "copy", "daos://tank/home/", folder / "back")
    assert contents(folder / "back") == contents(folder / "tree")


def heal(cluster):
    cluster.wait_for_vpools("tank", "the pool is healthy", lambda vpool: vpool["state"] == "healthy")


def go_back(cluster, folder, rank, end, meanwhile=lambda: None, pause=None):
    """The engine loses the folder "new". `pause` has the commands before and after its backup."""
    halt, resume = pause or (end, "start")
    (folder / "tree").mkdir()
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    store(cluster, folder, "old")
    cluster.control(halt, rank)
    cluster.run("cp", "-a", "--sparse=always", cluster.folder / str(rank), folder / "backup")
    cluster.control(resume, rank)
    heal(cluster)
    store(cluster, folder, "new")
    meanwhile()
    cluster.control(end, rank)
    shutil.rmtree(cluster.folder / str(rank))
    (folder / "backup").rename(cluster.folder / str(rank))
    cluster.control("start", rank)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["kill", "stop"])
def test_an_old_folder_is_resynced_from_the_copies(cluster, folder, end):
    """Its old state won over the good copies, and its replica of the metadata made it panic."""
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "384MiB", "tank")
    go_back(cluster, folder, 2, end)
    wait_until("an event names it", lambda: "engine 2 lacks writes to pool tank" in cluster.run("dmg", "system", "events").stdout)
    heal(cluster)
    cluster.wait_for_copies("tank")
    cluster.control("kill", 0)
    compare(cluster, folder)


@pytest.mark.slow
def test_a_machine_that_is_reverted_and_back_at_once_loses_no_file(cluster, folder):
    """The image is of a running engine without metadata. Its old state won over the good copies."""
    cluster.start(4, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "384MiB", "tank")
    go_back(cluster, folder, 3, "kill", pause=("freeze", "thaw"))
    wait_until("an event names it", lambda: "engine 3 lacks writes to pool tank" in cluster.run("dmg", "system", "events").stdout)
    heal(cluster)
    compare(cluster, folder)


@pytest.mark.slow
def test_files_that_the_metadata_has_forgotten_stay_until_they_are_destroyed(cluster, folder):
    cluster.start(2, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "128MiB", "--ranks", 0, "--properties", "rd_fac:0", "tank")
    metadata, vpools = cluster.folder / "0/system", cluster.folder / "1/vpools"
    cluster.control("down")
    cluster.run("cp", "-a", "--sparse=always", metadata, folder / "backup")
    cluster.control("up")
    later = cluster.json("dmg", "pool", "create", "--size", "128MiB", "later")["uuid"]
    cluster.run("dmg", "pool", "extend", "--ranks", 1, "tank")
    cluster.control("down")
    shutil.rmtree(metadata)
    (folder / "backup").rename(metadata)
    cluster.control("up")
    check = cluster.run("dmg", "system", "check", check=False)
    unknown = re.findall(r"UNKNOWN POOL.*dmg pool destroy --force (\S+)", check.stdout)
    assert check.returncode == 1 and later in unknown and len(unknown) > 1
    for pool in unknown:
        cluster.run("dmg", "pool", "destroy", "--force", pool)
    wait_until("the files are gone", lambda: not any((vpools / pool).exists() for pool in unknown))
    assert "UNKNOWN POOL" not in cluster.run("dmg", "system", "check", check=False).stdout


@pytest.mark.slow
def test_the_only_replica_is_not_served_until_its_loss_is_accepted(cluster, folder):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "384MiB", "--ranks", 2, "--properties", "rd_fac:0", "tank")
    assert "no vpool that has gone back" in cluster.run("dmg", "pool", "accept-loss", "tank", check=False).stderr
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "--ranks", 0, "vault")
    mirror = ("daos", "container", "mirror", "tank", "home", "--to", f"{cluster.folder}:vault/home")
    go_back(cluster, folder, 2, "stop", lambda: cluster.run(*mirror))
    wait_until("the check tells", lambda: "wrong   DATA WENT BACK" in cluster.run("dmg", "system", "check", check=False).stdout)
    assert cluster.run("dmg", "pool", "query", "tank").stdout.startswith("DATA WENT BACK")
    page = wait_until("the page tells", lambda: page if "DATA WENT BACK" in str(page := page_of(cluster, 0)) else None)
    assert {pool["name"]: pool["has_fault"] for pool in page["pools"]} == {"tank": True, "vault": False}
    assert any("engine 2 lacks writes" in event["text"] for event in page["events"])
    assert cluster.json("dmg", "pool", "accept-loss", "tank")["vpools"] == len(cluster.vpools("tank"))
    heal(cluster)
    shutil.rmtree(folder / "tree/new")
    store(cluster, folder, "later")
    compare(cluster, folder)
    assert "promote" in cluster.run(*mirror, check=False).stderr, "the copy has the lost files, and must keep them"
    assert "has lost writes" in cluster.run("dmg", "system", "check").stdout


@pytest.mark.slow
def test_the_older_state_of_a_copy_comes_back_when_its_primary_is_lost_in_a_resync(cluster, folder):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "768MiB", "--ranks", 2, "--properties", "rd_fac:1,vpools_per_target:1", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    (folder / "tree").mkdir()
    store(cluster, folder, "old")
    (copy,) = set(cluster.vpools("tank")[0]["replicas"]) - {2}
    cluster.control("kill", copy)
    (folder / "large").write_bytes(b"new bytes" * (24 << 20))
    cluster.run("daos", "filesystem", "copy", folder / "large", "daos://tank/home/large")
    assert "no lost vpool" in cluster.run("dmg", "pool", "revert", "tank", check=False).stderr

    def undo_files():
        return list(cluster.folder.glob(f"{copy}/vpools/*/0/aside.0"))

    with ThreadPoolExecutor() as threads:
        started = threads.submit(cluster.control, "start", copy)
        wait_until("the resync overwrites the copy", undo_files)
        cluster.control("wipe", 2)
        started.result()
    wait_until("engine 2 is given up", lambda: cluster.run("dmg", "system", "replace", "--force", 2, check=False).returncode == 0)
    assert undo_files()
    assert "dmg pool revert tank" in cluster.run("dmg", "pool", "query", "tank").stdout
    assert cluster.json("dmg", "pool", "revert", "tank")["vpools"] == 1
    assert "reverted already" in cluster.run("dmg", "pool", "revert", "tank", check=False).stderr
    compare(cluster, folder)
    cluster.run("daos", "filesystem", "verify", "tank/home")
    assert "read-only" in cluster.run("daos", "filesystem", "copy", folder / "large", "daos://tank/home/x", check=False).stderr
    assert "wrong   DATA REVERTED" in cluster.run("dmg", "system", "check", check=False).stdout
    cluster.run("dmg", "pool", "destroy", "--force", "tank")


@pytest.mark.slow
def test_a_writing_mount_still_reads_after_a_revert(cluster):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "--ranks", 2, "--properties", "rd_fac:1,vpools_per_target:1", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    (copy,) = set(cluster.vpools("tank")[0]["replicas"]) - {2}
    with cluster.mounted("tank/home", "--write-back") as root:

        def shell(script):
            return cluster.run("sh", "-ec", f"export LC_ALL=C; cd {root}; {script}", check=False)

        assert shell("echo text >old; sync old .").returncode == 0
        cluster.control("kill", copy)
        assert shell("echo text >new; sync new .").returncode == 0
        cluster.control("wipe", 2)
        cluster.control("start", copy)
        wait_until(
            "engine 2 is given up", lambda: cluster.run("dmg", "system", "replace", "--force", 2, check=False).returncode == 0
        )
        assert "1 of 1 vpool of pool tank has no replica" in cluster.run("dmg", "pool", "query", "tank").stdout
        assert "an older state of 1 vpool, " in cluster.run("dmg", "pool", "revert", "tank").stdout
        assert "reverted 1 vpool of" in cluster.run("dmg", "system", "events").stdout
        wait_until("the mount shows the older state", lambda: shell("ls; cat old").stdout == "old\ntext\n")
        for change in ("echo more >>old", "touch new", "mkdir new", "rm old", "mv old new", "chmod 600 old"):
            assert "Read-only file system" in shell(change).stderr, change
        assert shell("sync old; cat old").stdout == "text\n"
