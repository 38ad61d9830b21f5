"""`daos filesystem verify`, and what `dmg` says when data is unavailable or lost."""

import json

import pytest
from cluster import wait_until
from trees import contents, make_tree

MIB = 1 << 20


def verify(system, *arguments):
    """The response. Exit code and status have to agree with it."""
    done = system.run("daos", "-j", "filesystem", "verify", *arguments, check=False)
    response = json.loads(done.stdout)["response"]
    assert response is not None, done.stdout
    assert (done.returncode, json.loads(done.stdout)["status"]) == ((1, 5) if response["unreadable"] else (0, 0))
    return response


def is_below(path, folder):
    return path == folder or path.startswith(folder.rstrip("/") + "/")


@pytest.mark.parametrize("kind", [(), ("--transactional",)], ids=["timed", "transactional"])
def test_a_sound_tree_is_read_whole(engine, folder, kind):
    files = make_tree(folder / "tree", folders=2)
    (folder / "tree/dangling").symlink_to("nowhere")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX", *kind)
    engine.run("daos", "filesystem", "copy", folder / "tree", "daos://tank/home/")
    whole = {"files": len(files), "directories": 3, "links": 1, "bytes": sum(map(len, files.values())), "unreadable": []}
    assert verify(engine, "tank/home") == verify(engine, "daos://tank/home/", "--depth", 1) == whole
    assert verify(engine, "tank/home", "d1")["files"] == len(files) // 2
    assert verify(engine, "tank/home/d1/f0")["bytes"] == len(files["/d1/f0"])
    assert "all are readable" in engine.run("daos", "filesystem", "verify", "tank/home").stdout
    for arguments, advice in [(["tank/home", "gone"], "no such file"), (["tank"], "POOL/CONT"), (["tank/none"], "none")]:
        done = engine.run("daos", "filesystem", "verify", *arguments, check=False)
        assert done.returncode == 1 and advice in done.stderr, done


def write_sparse(path, size, runs):
    """Makes a file of `size` bytes that has data only in `runs`, which are pairs of offset and length."""
    with path.open("wb") as file:
        for offset, length in runs:
            file.seek(offset)
            file.write(b"x" * length)
        file.truncate(size)


def test_requests_follow_the_data_and_not_the_size(engine):
    """`verify` read every hole, so it never ended on a file of 1 PiB."""
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    runs = [(0, 1), ((1 << 30) + 5, 20 * MIB), (1 << 40, 3 * MIB), ((1 << 50) - 1, 1)]
    with engine.mounted("tank/home") as point:
        write_sparse(point / "hole", 1 << 50, runs[:1])
        write_sparse(point / "islands", 1 << 50, runs)
        write_sparse(point / "short", 4 * MIB, [(0, 4 * MIB)])
        write_sparse(point / "dense", 64 * MIB, [(0, 64 * MIB)])
        (point / "zeros").write_bytes(bytes(30 * MIB))

    def requests():
        metrics = engine.json("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count")["metrics"]
        return sum(metrics.values())

    def cost(name):
        """The requests that a file takes, and the bytes that are read."""
        before = requests()
        report = verify(engine, "tank/home", name)
        assert (report["files"], report["unreadable"]) == (1, [])
        return requests() - before, report["bytes"]

    count, read = cost("hole")
    assert count < 200 and read <= MIB
    count, read = cost("islands")
    assert count < 1000 and sum(length for _, length in runs) <= read < 40 * MIB
    # A chunk takes two requests: one for its bytes, and one for the file's entry.
    count, read = cost("dense")
    assert count - cost("short")[0] <= 2 * 60 + 20 and read == 64 * MIB
    assert cost("zeros")[1] == 30 * MIB


@pytest.mark.parametrize("properties", [(), ("--properties", "rd_fac:0")], ids=["no copies", "rd_fac 0"])
@pytest.mark.slow
def test_the_files_of_an_engine_are_listed_when_it_is_away_and_when_it_is_lost(cluster, folder, properties):
    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "1GiB", *properties, "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    make_tree(folder / "tree", folders=12)
    # The data of these lies behind a hole, so a search for it meets the missing shard.
    sparse = [f"/d{number}/sparse" for number in range(12)]
    for path in sparse:
        write_sparse(folder / "tree" / path[1:], 12 * MIB, [(cell * MIB, 100) for cell in (9, 10, 11)])
    files = contents(folder / "tree")
    cluster.run("daos", "filesystem", "copy", folder / "tree", "daos://tank/home/")
    assert cluster.json("dmg", "pool", "query", "tank")["alarms"] == []

    def away(rank):
        cluster.control("kill", rank)
        wait_until("dmg tells", lambda: cluster.run("dmg", "pool", "query", "tank").stdout.startswith("DATA UNAVAILABLE"))
        return verify(cluster, "tank/home", "--timeout", 3)

    # Without the superblock or the root there is one line only, which proves little. At most two engines have those.
    for rank in (2, 1, 0):
        report = away(rank)
        assert {item["cause"] for item in report["unreadable"]} == {"unavailable"}
        if report["files"]:
            break
        cluster.control("start", rank)
        cluster.wait_for_vpools("tank", "all vpools serve", lambda vpool: vpool["state"] == "healthy")
    else:
        pytest.fail("no file was found, whichever engine was away")

    cluster.control("wipe", rank)

    def replace():
        return json.loads(cluster.run("dmg", "-j", "system", "replace", "--force", rank, check=False).stdout)["response"]

    replaced = wait_until("the engine is given up", replace)
    assert replaced["pools_with_losses"] == 1
    assert "daos filesystem verify tank/" in replaced["alarms"][0]
    cluster.control("start", rank)
    assert cluster.run("dmg", "pool", "query", "tank").stdout.startswith("DATA LOST")
    check = cluster.run("dmg", "system", "check", check=False)
    assert check.returncode == 1 and "DATA LOST" in check.stdout

    unreadable = verify(cluster, "tank/home")["unreadable"]
    assert {item["cause"] for item in unreadable} == {"lost"}
    assert any(is_below(path, item["path"]) for path in sparse for item in unreadable)
    text = cluster.run("daos", "filesystem", "verify", "tank/home", check=False).stdout
    assert all(item["path"] in text for item in unreadable)

    # A copy saves all that is not listed, and none of the listed files.
    cluster.run("daos", "filesystem", "copy", "daos://tank/home/", folder / "saved", check=False)
    saved = contents(folder / "saved")
    assert all(files[path] == data for path, data in saved.items())
    assert [path for path in files.keys() - saved.keys() if not any(is_below(path, item["path"]) for item in unreadable)] == []
    assert [item["path"] for item in unreadable if item["path"] in saved] == []

    # A mount still shows the files whose data is lost.
    point = folder / "mount"
    point.mkdir()
    cluster.run("dfuse", "tank/home", point)
    try:
        for path in files.keys() & {item["path"] for item in unreadable if item["type"] == "file"}:
            assert (point / path[1:]).stat().st_size == len(files[path])
    finally:
        cluster.run("umount", point)
