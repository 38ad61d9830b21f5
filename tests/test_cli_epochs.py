"""`daos kv` and `daos array` used to wait for the end of their tick, so a script made ten writes a second.

A busy machine makes commands slower than a tick, so the tests ask the engine's metrics whether a command has waited.
"""

import os

import pytest


def writer(system, *command):
    """Runs a command that writes, and returns the epoch that it prints."""
    return lambda *words, **options: system.run("daos", *command, *words, **options).stdout.split()[-1]


@pytest.fixture
def objects(engine):
    engine.run("daos", "container", "create", "tank", "objects")
    return ["tank", "objects"]


def waits(system, measure):
    """The `count` of waits for an epoch, or their `sum` in seconds."""
    metrics = system.json("dmg", "telemetry", "metrics", "--filter", f"engine_operations_seconds_{measure}")["metrics"]
    return sum(value for series, value in metrics.items() if "epoch_wait" in series)


def test_a_write_does_not_wait_for_its_tick(engine, objects):
    dynamic = engine.run("daos", "object", "new", *objects, "--type", "kv", "--oclass", "DYN_SX").stdout.strip()

    def write_all():
        for number in range(3):
            writer(engine, "kv", "put")(*objects, 1, number, "value")
            writer(engine, "kv", "put")(*objects, dynamic, number, "value")
            writer(engine, "kv", "del")(*objects, 2, number)
            epoch = writer(engine, "array", "write")(*objects, 1, "--offset", number, input="x")
        return epoch

    epoch = write_all()
    assert waits(engine, "count") == 0

    # After this read the tick is over. A script that runs again has no reason to wait either.
    engine.run("daos", "kv", "list", *objects, 1, "--epoch", epoch)
    before = waits(engine, "sum")
    write_all()
    # A wait for the end of the tick took 0.1 s, and there are twelve writes.
    assert waits(engine, "sum") - before < 0.2


def check_printed_epochs(system, objects):
    dynamic = system.run("daos", "object", "new", *objects, "--type", "kv", "--oclass", "DYN_SX").stdout.strip()
    values = ["hello", "goodbye", "goodbye", None, "hello", None, None, "again"]
    for store in (1, dynamic):
        put, remove = writer(system, "kv", "put", *objects, store, "key"), writer(system, "kv", "del", *objects, store, "key")
        epochs = [put(value) if value else remove() for value in values]
        found = [system.run("daos", "kv", "get", *objects, store, "key", "--epoch", epoch, check=False) for epoch in epochs]
        assert [(done.returncode, done.stdout) for done in found] == [(0, value) if value else (1, "") for value in values]

    write = writer(system, "array", "write", *objects, 1, "--offset")
    epochs = [write(0, input="aaaa"), write(1, input="b"), write(3, input="cc"), write(0, input="d")]
    found = [system.run("daos", "array", "read", *objects, 1, "--epoch", epoch).stdout for epoch in epochs]
    # A write to other bytes may share the tick.
    assert (found[0], found[1][1], found[2][3:], found[3]) == ("aaaa", "b", "cc", "dbacc")


def test_a_printed_epoch_keeps_its_value(engine, objects):
    check_printed_epochs(engine, objects)
    put = writer(engine, "kv", "put", *objects, 2)
    epoch = put("first", "value")
    engine.run("daos", "container", "create-snap", *objects, "--epoch", epoch)

    # The reader waits instead: no later write shows at the epoch that was read.
    for number in range(3):
        epoch = put(f"early-{number}", "value")
        keys = engine.run("daos", "kv", "list", *objects, 2, "--epoch", epoch).stdout
        assert f"early-{number}" in keys and int(put(f"late-{number}", "value")) > int(epoch)


@pytest.mark.slow
def test_a_printed_epoch_keeps_its_value_on_several_engines(cluster):
    cluster.start(2)
    cluster.run("dmg", "pool", "create", "--size", "1GiB", "tank")
    cluster.run("daos", "container", "create", "tank", "objects")
    check_printed_epochs(cluster, ["tank", "objects"])


def test_an_array_goes_from_file_to_file_in_pieces(engine, objects, folder):
    data = os.urandom((2 << 20) + 5)
    (folder / "in").write_bytes(data)
    with open(folder / "in", "rb", buffering=0) as source:
        source.seek(3)
        epoch = writer(engine, "array", "write")(*objects, 1, stdin=source)
    engine.run("daos", "array", "read", *objects, 1, "--epoch", epoch, "--output", folder / "out")
    assert (folder / "out").read_bytes() == data[3:]
