"""What has changed between two epochs."""

import asyncio

from conftest import made


def test_changes_of_objects(container):
    kv, array = container.kv(1), container.array(2)
    kv.update({"same": b"1", "changed": b"1", "gone": b"1"})
    since = container.create_snapshot()
    kv["changed"] = b"2"
    kv.remove("gone")
    array.write(10, b"bytes")
    changes = container.changes(since)
    assert sorted((change.kind, change.id, change.key, change.range) for change in changes) == [
        ("removed", kv.id, b"gone", None),
        ("set", kv.id, b"changed", None),
        ("written", array.id, b"", (10, 15)),
    ]
    assert list(container.changes(changes.until)) == []

    async def first_page():
        return await (await container.aio.changes(0, since)).read()

    assert {change.key for change in asyncio.run(first_page())} == {b"same", b"changed", b"gone"}


def test_changes_of_files(pool):
    name = made(pool, type="POSIX")
    with pool.open(name) as container:
        mount = container.mount()
        mount.mkdir("/old")
        since = container.create_snapshot()
        mount.rename("/old", "/new")
        mount.mkdir("/new/inner")
        changes = [(change.kind, change.old_path, change.path, change.type) for change in container.file_changes(since)]
    pool.destroy_container(name)
    assert changes == [("moved", "/old", "/new", "directory"), ("made", None, "/new/inner", "directory")]
