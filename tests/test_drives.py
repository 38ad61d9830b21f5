"""Engines on block devices, folders and emulated persistent memory."""

import hashlib
import os
import shutil
import signal
import subprocess
import time

import pytest
from cluster import TIMEOUT_SECONDS, wait_until
from drives import MIB, Rack, kdev
from trees import contents, make_tree


@pytest.fixture
def rack(folder):
    with Rack(folder) as rack:
        yield rack
        print(*(node.logs() for node in rack.nodes))


def formatted(node):
    node.start()
    node.run("dmg", "storage", "format")
    return node


def store_tree(node, size="512MiB"):
    make_tree(node.folder.parent / "tree")
    node.run("dmg", "pool", "create", "--size", size, "tank")
    node.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    node.run("daos", "filesystem", "copy", node.folder.parent / "tree", "daos://tank/home/tree")


def assert_tree(node):
    back = node.folder.parent / "back"
    node.run("daos", "filesystem", "copy", "daos://tank/home/tree", back)
    assert contents(back) == contents(node.folder.parent / "tree")
    shutil.rmtree(back)


def await_health(node):
    wait_until(
        "all vpools are healthy",
        lambda: {v["state"] for v in node.json("dmg", "pool", "query", "--vpools", "tank")["vpools"]} == {"healthy"},
    )


def test_a_tree_survives_a_kill_and_another_order_of_the_devices(rack):
    loops = [rack.loop(), rack.loop(sector=512), rack.loop()]
    node = formatted(rack.node(rack.pmem(), kdev(loops), targets=3))
    store_tree(node)
    before = {drive["uuid"]: drive["path"] for drive in node.drives()}
    assert len(before) == 4 and all(drive["free_bytes"] < drive["total_bytes"] for drive in node.drives())
    assert not list((node.folder / "pools").iterdir())
    node.stop()
    for loop in loops:
        loop.detach()
    # A stranger takes the first name, so one drive is in no list.
    rack.loop()
    for loop in loops:
        loop.attach()
    node.start()
    assert_tree(node)
    after = {drive["uuid"]: drive["path"] for drive in node.drives()}
    assert after.keys() == before.keys() and after != before
    assert "correct `bdev_list`" in node.refused("dmg", "storage", "add", "--force")
    assert "emulated" in node.logs() and "emulated" in node.run("dmg", "system", "check", check=False).stdout


@pytest.mark.slow
def test_a_wiped_drive_and_a_lost_folder_cost_nothing_with_copies(rack):
    loops = [[rack.loop(), rack.loop()] for _ in range(3)]
    nodes = rack.system([[rack.pmem(), kdev(loops[0])], [kdev(loops[1])], [kdev(loops[2])]])
    store_tree(nodes[0])
    loops[1][0].wipe()
    assert_tree(nodes[0])
    [faulty] = wait_until("the drive is out", lambda: nodes[0].drives("faulty"))
    assert (faulty["rank"], faulty["path"]) == (1, loops[1][0].path)
    wait_until("the engine has said so", lambda: "has lost a drive" in (rack.folder / "engine1.log").read_text())
    await_health(nodes[0])
    # The engine may have written to it before it missed the label.
    loops[1][0].wipe()
    nodes[0].await_answer("storage", "replace", "--old-uuid", faulty["uuid"])
    assert len(nodes[0].drives()) == 7 and not nodes[0].drives("faulty")
    await_health(nodes[0])

    nodes[2].stop()
    assert_tree(nodes[0])
    shutil.rmtree(nodes[2].folder)
    nodes[2].run("daos_engine", "--config", nodes[2].file, "--restore-folder")
    nodes[2].start()
    await_health(nodes[0])
    nodes[1].await_answer("system", "stop", "--ranks", "0")
    nodes[0].process.wait(60)
    assert_tree(nodes[2])

    # Without any metadata they must not begin an empty system, which would remove what it finds.
    for node in nodes:
        node.stop()
        shutil.rmtree(node.folder / "system")
    for node in nodes:
        node.launch()
    wait_until("an engine refuses", lambda: any("no engine has the system's metadata" in node.logs() for node in nodes))


@pytest.mark.slow
def test_the_engine_with_the_only_metadata_loses_its_only_drive(rack):
    loops = [rack.loop() for _ in range(3)]
    first, second, third = rack.system([[kdev([loop])] for loop in loops], replicas=1)
    engine = ("daos_engine", "--config", first.file)
    wait_until("all have joined", lambda: len(first.drives()) == 3)
    first.await_answer("system", "set-replicas", "0")
    store_tree(first)
    await_health(first)
    first.stop()
    assert "still a drive" in first.refused(*engine, "--replace-drives")
    loops[0].wipe()
    assert "keep the engine's folder" in first.refused(*engine)

    # The wrong way founds a new system. It takes in neither an engine that has run on, nor one that starts.
    third.stop()
    first.folder.rename(rack.folder / "kept")
    formatted(first)
    third.launch()
    for node in (second, third):
        wait_until("it stays out", lambda node=node: "another system has answered" in node.file.with_suffix(".log").read_text())
    first.stop()
    shutil.rmtree(first.folder)
    (rack.folder / "kept").rename(first.folder)
    assert "blank drives only" in first.refused(*engine, "--replace-drives")
    loops[0].wipe()

    first.run(*engine, "--replace-drives")
    first.launch()
    first.await_answer("system", "replace", "0")
    wait_until("all have joined", lambda: len(first.drives()) == 3)
    await_health(first)
    second.stop()
    assert_tree(first)


def test_a_replaced_drive_is_not_taken_for_a_new_one(rack):
    old, other, new = (rack.loop(256 * MIB) for _ in range(3))
    link = rack.folder / "by-id"
    link.symlink_to(old.path)
    listed = {"class": "kdev", "bdev_list": [link, other.path]}
    node = formatted(rack.node(listed))
    store_tree(node, "400MiB")
    node.stop()
    old.detach()
    link.unlink()
    node.start()
    replace = ("dmg", "storage", "replace", "--old-uuid", node.drives("missing")[0]["uuid"])
    node.configure(listed, kdev([new]))
    assert "still lists" in node.refused(*replace)
    node.configure(kdev([other, new]))
    node.run(*replace)
    old.attach()
    node.configure(kdev([old, other, new]))
    assert "a restart of the engine takes it back" in node.refused("dmg", "storage", "add")
    node.stop()
    node.start()
    assert_tree(node)


def test_a_command_waits_for_an_engine_that_has_answered_and_is_still_starting(rack):
    node = formatted(rack.node(kdev([rack.loop(256 * MIB)])))
    node.run("dmg", "pool", "create", "--size", "128MiB", "tank")
    # What a command has read just before the next engine removes the file of the killed one.
    stale = rack.folder / "stale"
    stale.mkdir()
    shutil.copy(node.folder / "daos.json", stale)
    for _ in range(3):
        node.stop()
        node.launch()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        # Without a pause, which could miss the start.
        while node.run("dmg", "--dir", stale, "system", "query", check=False).returncode:
            assert node.process.poll() is None and time.monotonic() < deadline
        assert "tank" in node.run("daos", "pool", "list").stdout


def test_a_device_with_a_file_system_is_refused_and_unchanged(rack):
    loops = [rack.loop(128 * MIB), rack.loop(128 * MIB)]
    subprocess.check_call(["mkfs.ext4", "-q", loops[1].path])
    digests = [hashlib.sha1(loop.image.read_bytes()).digest() for loop in loops]
    node = rack.node(kdev(loops))
    node.start()
    assert loops[1].path in node.refused("dmg", "storage", "format")
    assert "--force" in node.run("daos_engine", "--config", node.file, "--check").stdout
    holder = os.open(loops[1].path, os.O_EXCL)
    refusal = node.refused("dmg", "storage", "format", "--force")
    os.close(holder)
    assert "end that use" in refusal
    assert digests == [hashlib.sha1(loop.image.read_bytes()).digest() for loop in loops]
    node.run("dmg", "storage", "format", "--force")
    assert len(node.drives()) == 2

    other = rack.node(kdev(loops))
    other.start()
    assert "another program uses it" in other.refused("dmg", "storage", "format", "--force")
    node.stop()
    assert "the data of engine" in other.refused("dmg", "storage", "format")
    node.run("daos_engine", "--config", node.file, "--clear")
    assert len(formatted(node).drives()) == 2


def test_unfit_drives_are_refused_with_the_reason(rack):
    for tier, reason in [
        ({"class": "dcpm", "scm_mount": rack.folder / "plain", "scm_size": 1}, "no DAX"),
        ({**rack.pmem(), "scm_size": 1}, "are free"),
        (kdev([rack.loop(8 * MIB)]), "a drive needs 64"),
        ({"class": "kdev", "bdev_list": [rack.folder]}, "no block device"),
        ({"class": "kdev", "bdev_list": [rack.folder / "none"]}, "does not exist"),
    ]:
        node = rack.node(tier, targets=1)
        node.start()
        assert reason in node.refused("dmg", "storage", "format")
        node.stop()
    assert not list(rack.folder.rglob("daos.drive"))


def test_what_a_reboot_would_lose_is_said_before_a_format(rack):
    node = rack.node({"class": "dcpm", "scm_mount": rack.folder / "plain", "scm_size": 1}, targets=1)
    assert "no DAX" in node.run("daos_engine", "--config", node.file, "--check").stdout
    node = rack.node(kdev([rack.loop()]), targets=1)
    node.folder.mkdir(exist_ok=True)
    subprocess.check_call(["mount", "-t", "tmpfs", "-o", "mode=755", "none", node.folder])
    rack.devices.callback(subprocess.check_call, ["umount", "--lazy", node.folder])
    assert "would lose the metadata" in node.run("daos_engine", "--config", node.file, "--check").stdout
    node.start()
    assert "would lose the metadata" in node.refused("dmg", "storage", "format", "--force")
    node.stop()
    assert "would lose the metadata" in node.refused("daos_engine", "--config", node.file, "--restore-folder")


@pytest.mark.slow
def test_a_folder_moves_to_drives_and_gets_more_while_it_serves(rack):
    node = formatted(rack.node())
    store_tree(node)
    node.stop()
    engine, files = ("daos_engine", "--config", node.file), {"class": "file", "bdev_list": [rack.folder / "a"], "bdev_size": 1}
    node.configure(files)
    assert "--move-to-drives" in node.refused(*engine)
    assert "--clear only" in node.refused(*engine, "--move-to-drives", "--all-engines")
    assert "not shrink" in node.refused(*engine, "--move-to-drives")
    files["bdev_list"].append(rack.folder / "b")
    node.configure(files)
    old_superblock = (node.folder / "superblock.json").read_bytes()
    for _ in range(2):
        node.run(*engine, "--move-to-drives")
    assert not (node.folder / "pools").exists()
    node.start()
    assert_tree(node)

    node.refused("dmg", "pool", "resize", "--size", "2500MiB", "tank")
    node.configure(files, kdev([rack.loop()]))
    assert len(node.json("dmg", "storage", "add")["added"]) == 1
    assert node.json("dmg", "storage", "add")["added"] == []
    node.await_answer("pool", "resize", "--size", "2500MiB", "tank")

    # Without copies a missing drive closes the pool, and loses nothing.
    node.stop(signal.SIGTERM)
    (rack.folder / "a").rename(rack.folder / "away")
    node.start()
    assert len(node.drives("missing")) == 1 and node.json("dmg", "storage", "add")["added"] == []
    assert "is out" in node.refused("daos", "container", "list", "tank")
    assert "DRIVE OUT" in node.run("dmg", "pool", "list").stdout and node.json("dmg", "pool", "list")["drives_out"]
    assert "keeps its label" in node.refused("dmg", "pool", "create", "--size", "256MiB", "tank")
    wait_until(
        "scrapers see it", lambda: node.run("dmg", "telemetry", "metrics", "--filter", "drives_out").stdout.strip().endswith(" 1")
    )
    node.stop()
    (rack.folder / "away").rename(rack.folder / "a")
    node.start()
    assert_tree(node)
    node.stop()
    (node.folder / "superblock.json").write_bytes(old_superblock)
    assert "has served" in node.refused(*engine, "--move-to-drives")


@pytest.mark.slow
def test_drives_that_fill_before_their_pool_refuse_writes_and_keep_the_rest(rack):
    """Each cluster keeps a quarter of its data, so the pool has room and the drive has none."""
    node = formatted(rack.node(kdev([rack.loop(64 * MIB)]), targets=1))
    node.run("dmg", "pool", "create", "--size", "100%", "tank")
    node.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--properties", "history:none")
    for name, count, size in [("tree", 144, 256 << 10), ("small", 7000, 3500)]:
        (rack.folder / name).mkdir()
        for number in range(count):
            (rack.folder / name / str(number)).write_bytes(os.urandom(size))
    node.run("daos", "filesystem", "copy", rack.folder / "tree", "daos://tank/home/tree")
    removed = [path for number, path in enumerate(sorted((rack.folder / "tree").iterdir())) if number % 4]
    node.run("daos", "filesystem", "rm", *(f"daos://tank/home/tree/{path.name}" for path in removed))
    for path in removed:
        path.unlink()

    def block_bytes_used():
        pool = node.json("dmg", "pool", "query", "tank")
        return pool["block_bytes"] - pool["block_bytes_free"]

    wait_until("the pool has its space back", lambda: block_bytes_used() < 12 * MIB)
    # Empty clusters go back to the drive in the background, which may be after the first refusal.
    for attempt in range(5):
        assert "no space" in node.refused("daos", "filesystem", "copy", rack.folder / "small", f"daos://tank/home/small{attempt}")
        # Before the kill, which may free clusters that were not synced.
        if (free := node.drives()[0]["free_bytes"]) < 8 * MIB:
            break
    assert free < 8 * MIB
    node.stop()
    node.start()
    assert_tree(node)
    node.run("daos", "filesystem", "rm", "-r", "daos://tank/home/tree")
    wait_until("the drive has the clusters back", lambda: node.drives()[0]["free_bytes"] > free + 16 * MIB)


def copy_image(source, to):
    subprocess.check_call(["cp", "--sparse=always", source, to])


def test_an_old_clone_with_the_name_of_its_drive_is_not_served(rack):
    real, clone = rack.loop(512 * MIB), rack.loop(512 * MIB)
    node = formatted(rack.node(kdev([real]), targets=1))
    engine = ("daos_engine", "--config", node.file)
    node.await_answer("pool", "list")
    copy_image(real.image, clone.image)
    store_tree(node, "200MiB")
    node.stop(signal.SIGTERM)
    node.configure(kdev([clone]))
    refusal = node.refused(*engine)
    assert f"{clone.path} and {real.path} both" in refusal and f"{real.path} is newer" in refusal

    # A second path to the drive is no twin.
    alias = rack.loop()
    alias.detach()
    alias.image = real.image
    alias.attach()
    node.configure(kdev([real]))
    try:
        node.start()
    finally:
        subprocess.check_call(["losetup", "--detach", alias.path])
        alias.path = ""
    assert_tree(node)
    assert f"{clone.path} is older" in node.logs()
    node.stop()

    real.detach()
    node.configure(kdev([clone]))
    assert "--accept-older" in node.refused(*engine)
    node.run(*engine, "--accept-older")
    node.start()
    assert "tank" not in node.run("dmg", "pool", "list").stdout


def test_a_drive_that_has_gone_back_to_just_before_a_stop_is_faulty(rack):
    loops = [rack.loop(), rack.loop()]
    node = formatted(rack.node(kdev(loops)))
    node.await_answer("pool", "list")
    copy_image(loops[1].image, rack.folder / "backup")
    node.stop(signal.SIGTERM)
    copy_image(rack.folder / "backup", loops[1].image)
    node.start()
    [faulty] = wait_until("the drive is out", lambda: node.drives("faulty"))
    assert faulty["path"] == loops[1].path and "gone back" in node.refused("dmg", "system", "check")
    node.run("dmg", "storage", "replace", "--old-uuid", faulty["uuid"], "--force")
    assert len(node.drives()) == 2
