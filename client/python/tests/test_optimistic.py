"""Optimistic transactions, and arrays of records."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import daos
import pytest


def test_threads_count_in_all_kinds_of_objects(container):
    kv, array, document = container.kv(1), container.array(1), container.document(1)

    def count(transaction):
        counts, digits, fields = (each.within(transaction) for each in (kv, array, document))
        number = int(counts.get("count", b"0"))
        assert digits.size() == number == int(fields.get("d").get(b"count", b"0"))
        counts["count"] = b"%d" % (number + 1)
        digits.write(number, b"x")
        fields.update("d", {"count": b"%d" % (number + 1)})
        return number

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(container.transact, [count] * 40)) == list(range(40))
    assert kv["count"] == b"40" and array.read(0, 41) == b"x" * 40 + b"\0"


def test_a_conflict_changes_nothing_and_a_restart_goes_on(container):
    kv, array, document = container.kv(1), container.array(1), container.document(1)
    kv.update({"a": b"1", "b": b"2"})
    array.write(0, b"bytes")
    document.update("d", {"a": b"1"})
    transaction = container.begin()
    inside = kv.within(transaction)

    def work():
        keys = inside.keys()
        inside.clear()
        inside.update({"keys": b"".join(sorted(keys)), "gone": b"1"})
        inside.remove("gone")
        array.within(transaction).remove(2)
        document.within(transaction).remove("d")
        assert "keys" not in inside and document.within(transaction).keys() == [b"d"]

    work()
    kv["c"] = b"3"
    with pytest.raises(daos.Conflict):
        transaction.commit()
    assert (len(kv.keys()), array.size(), document.keys()) == (3, 5, [b"d"])
    transaction.restart()
    work()
    transaction.commit()
    assert (kv.keys(), kv["keys"], array.size(), document.keys()) == ([b"keys"], b"abc", 2, [])


def test_what_ends_a_transaction(container, pool, steps):
    kv = container.kv(1)

    def fail(transaction):
        kv.within(transaction)["a"] = b"1"
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        container.transact(fail)
    transaction = container.begin()
    kv.within(transaction)["a"] = b"1"
    with pytest.raises(OSError, match="part of a transaction"):
        kv.within(transaction).insert("b", b"1")
    with pytest.raises(OSError, match="takes no epoch"):
        kv.within(transaction).get("b", epoch=5)
    transaction.abort()
    with pytest.raises(OSError, match="given up"):
        transaction.commit()
    assert kv.keys() == []
    with pool.open(steps) as other, pytest.raises(OSError, match="timed container"):
        other.begin()


def test_a_transaction_is_awaited(container):
    async def move():
        transaction = await container.aio.begin()
        inside = await container.kv(1).aio.within(transaction)
        await inside.put("b", await inside.get("a"))
        await transaction.commit()

    container.kv(1)["a"] = b"1"
    asyncio.run(move())
    assert container.kv(1)["b"] == b"1"


def test_records(container):
    document = container.document(1)
    document.update("d", {"single": b"1"})
    document.write_records("d", "pairs", 2, b"aabb", size=2)
    container.transact(lambda each: document.within(each).write_records("d", "pairs", 10**12, b"cc", size=2))
    assert document.records("d", "pairs") == (2, [(2, 2), (10**12, 1)])
    assert document.read_records("d", "pairs", 1, 4, size=2) == b"\0\0aabb\0\0"
    assert document.get("d") == {b"single": b"1"} and document.records("d", "single") is None
    with pytest.raises(OSError, match="pass size=2"):
        document.read_records("d", "pairs", 0, 1)
    with pytest.raises(OSError, match="whole records of 2 bytes"):
        document.write_records("d", "pairs", 0, b"abc", size=3)
