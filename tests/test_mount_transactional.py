"""A transactional container can be mounted for reading."""

import os

from cluster import wait_until


def test_closing_a_file_succeeds(engine):
    """`close` failed with "read-only file system", so `cat` and `cp` reported an error for each file."""
    engine.run("daos", "container", "create", "tank", "steps", "--type", "POSIX", "--transactional")
    engine.run("daos", "filesystem", "put", "daos://tank/steps/file", input="content")
    with engine.mounted("tank/steps", "--read-only") as root:
        assert (root / "file").read_text() == "content"


def test_after_an_eviction_the_root_lists_the_newest_snapshot(engine):
    engine.run("daos", "container", "create", "tank", "steps", "--type", "POSIX", "--transactional")

    def put(name):
        engine.run("daos", "filesystem", "put", f"daos://tank/steps/{name}", input="content")
        engine.run("daos", "container", "create-snap", "tank", "steps")

    put("one")
    with engine.mounted("tank/steps", "--read-only") as root:
        assert os.listdir(root) == ["one"]
        put("two")
        engine.run("dmg", "pool", "evict", "tank")
        wait_until("it is open again", lambda: "two" in engine.run("ls", root / ".snapshots", root, check=False).stdout)
        assert (root / "two").read_text() == "content"
