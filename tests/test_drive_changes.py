"""The drives of an engine change over the years."""

import os
import random
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import wait_until
from drives import MIB, Rack, kdev
from test_drives import assert_tree, await_health, formatted, store_tree

pytestmark = pytest.mark.slow


@pytest.fixture
def rack(folder):
    with Rack(folder) as rack:
        yield rack
        print(*(node.logs() for node in rack.nodes))


def test_an_engine_whose_pool_has_moved_from_a_folder_joins_without_a_drive(rack):
    first, second = rack.system([[], []], replicas=1, copies=0)
    wait_until("both have joined", lambda: len(first.drives()) == 2)
    store_tree(first)
    second.stop(signal.SIGTERM)
    loops = [rack.loop(), rack.loop()]
    second.configure({**kdev(loops[:1]), "bdev_roles": ["data"]}, kdev(loops[1:]))
    second.run("daos_engine", "--config", second.file, "--move-to-drives")
    second.start()
    wait_until("the pool has a table", lambda: first.json("dmg", "pool", "get-prop", "tank")["has_own_redundancy"])
    await_health(first)
    assert_tree(first)
    second.stop()
    loops[1].detach()
    second.configure(kdev(loops[:1]))
    second.launch()
    wait_until("it has joined", lambda: first.drives("missing"))


def put_large(node, size):
    """Stores a file, and returns a check of it."""
    file, back = node.folder.parent / "large", node.folder.parent / "large.back"
    file.write_bytes(os.urandom(size))
    node.run("daos", "filesystem", "copy", file, "daos://tank/home/large")

    def check():
        node.run("daos", "filesystem", "copy", "daos://tank/home/large", back)
        subprocess.check_call(["cmp", file, back])
        back.unlink()

    return check


def fullest(node, rank=0):
    return min((drive for drive in node.drives() if drive["rank"] == rank), key=lambda drive: drive["free_bytes"])


def test_an_enlarged_device_is_used_in_place(rack):
    loop = rack.loop(128 * MIB)
    node = formatted(rack.node(kdev([loop])))
    store_tree(node, "100MiB")
    assert node.json("dmg", "storage", "grow")["grown"] == []
    loop.enlarge(512 * MIB)
    resize = ("dmg", "pool", "resize", "--size", "400MiB", "tank")
    assert "dmg storage grow" in node.refused(*resize) and "bdev_size" not in node.refused(*resize)
    assert "was enlarged" in node.run("dmg", "system", "check").stdout
    assert "has grown" in node.run("dmg", "storage", "grow").stdout
    node.run(*resize)
    check = put_large(node, 140 * MIB)
    node.stop()
    node.start()
    check()
    assert_tree(node)
    assert "enlarged" not in node.run("dmg", "system", "check").stdout


def test_a_thin_drive_has_room_for_its_file_table(rack):
    """A commit needed new room below the drive. Without any, the drive was out until a restart."""
    loop = rack.loop(1024 * MIB)
    formatted(rack.node(kdev([loop]))).stop()
    with loop.image.open("rb") as image:
        # The label, and two areas of 4 MiB.
        assert os.lseek(image.fileno(), 0, os.SEEK_HOLE) >= 9 * MIB


def test_files_and_persistent_memory_grow(rack):
    pmem, files = rack.pmem(128 * MIB), {"class": "file", "bdev_list": [rack.folder / "a"], "bdev_size": 1}
    node = formatted(rack.node(pmem, files))
    store_tree(node)
    subprocess.check_call(["mount", "-o", "remount,size=256M", pmem["scm_mount"]])
    node.configure(pmem, {**files, "bdev_size": 2})
    for drive in node.drives():
        assert node.json("dmg", "storage", "grow", "--uuid", drive["uuid"])["grown"] == [drive["uuid"]]
    node.run("dmg", "pool", "resize", "--size", "1500MiB", "tank")
    node.stop()
    node.start()
    assert_tree(node)


def test_a_removal_survives_a_kill_and_either_server_file_starts(rack):
    loops = [rack.loop(512 * MIB) for _ in range(3)]
    node = formatted(rack.node(kdev(loops[:2]), targets=1))
    store_tree(node, "600MiB")
    check, drive = put_large(node, 100 * MIB), fullest(node)
    remove = ("dmg", "storage", "remove", "--uuid", drive["uuid"])
    assert "add a drive first" in node.refused(*remove)
    node.configure(kdev(loops))
    node.run("dmg", "storage", "add")
    assert "stays in use" in node.run(*remove, "--cancel").stdout
    node.run(*remove, "--no-wait")
    node.stop()
    node.start()
    wait_until("the drive is gone", lambda: len(node.drives()) == 2)
    assert "has removed it" in node.refused(*remove)
    others = [loop for loop in loops if loop.path != drive["path"]]
    for listed in [loops, others]:
        node.stop()
        node.configure(kdev(listed))
        node.start()
        assert_tree(node)
        node.run("dmg", "system", "check")
        assert len(node.drives()) == 2 and len(node.drives("new")) == len(listed) - 2
    check()


def test_a_drive_leaves_a_system_under_a_mount_and_returns(rack):
    loops = [rack.loop() for _ in range(3)]
    first, second = rack.system([[kdev(loops[:1])], [kdev(loops[1:])]], replicas=1)
    wait_until("both have joined", lambda: len(first.drives()) == 3)
    store_tree(first, "400MiB")
    await_health(first)
    offered, expected, longest = first.json("dmg", "storage", "query", "usage")["bytes"], bytearray(os.urandom(32 * MIB)), 0
    with first.mounted("tank/home") as point, (point / "file").open("wb", buffering=0) as file, ThreadPoolExecutor() as threads:
        file.write(expected)
        os.fsync(file)
        removal = threads.submit(first.run, "dmg", "storage", "remove", "--uuid", fullest(first, 1)["uuid"])
        while not removal.done():
            begun, offset, new = time.monotonic(), random.randrange(31 * MIB), os.urandom(65536)
            os.pwrite(file.fileno(), new, offset)
            os.fsync(file)
            expected[offset : offset + len(new)], longest = new, max(longest, time.monotonic() - begun)
    print(f"longest write: {longest:.3f} s\n{removal.result().stderr}{removal.result().stdout}")
    assert longest < 3 and "has lost a drive" not in second.logs()
    assert first.json("dmg", "storage", "query", "usage")["bytes"] == offered // 3 * 2
    assert "not in use" not in first.run("dmg", "system", "check").stdout
    assert "no other drive" in first.refused("dmg", "storage", "remove", "--uuid", fullest(first, 1)["uuid"])
    assert "--rank" in first.refused("dmg", "storage", "grow")
    # It is blank, and nobody holds it.
    assert len(first.json("dmg", "storage", "add", "--rank", "1")["added"]) == 1
    wait_until("it is offered again", lambda: first.json("dmg", "storage", "query", "usage")["bytes"] == offered)
    second.stop()
    second.start()
    await_health(first)
    first.run("daos", "filesystem", "copy", "daos://tank/home/file", rack.folder / "file")
    assert (rack.folder / "file").read_bytes() == expected
    assert_tree(first)
