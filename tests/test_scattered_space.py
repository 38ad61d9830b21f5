"""Large writes use free space that lies in small pieces."""

import errno
import itertools
import random
import signal

import pytest
from cluster import Engine

MIB = 1 << 20


def write_until_full(write):
    """How many writes have succeeded."""
    with pytest.raises(OSError) as refused:
        for count in itertools.count():
            write(count)
    assert refused.value.errno == errno.ENOSPC
    return count


# Neither is a multiple of a checksum's chunk. With the first, a write has more pieces than a frame can claim.
@pytest.mark.parametrize("hole", [pytest.param(4 << 10, marks=pytest.mark.slow), 100 << 10])
def test_large_writes_fill_the_holes_of_a_pool(folder, daos, hole):
    small, large = random.Random(0).randbytes(hole), random.Random(1).randbytes(MIB - 1000)
    engine = Engine(folder / "engine", "--targets", "1", "--size", "1GiB")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "64MiB", "tank")
        engine.run("daos", "container", "create", "tank", "box")
        with daos.connect(engine.folder).pool("tank") as pool, pool.open("box") as container:
            kept, removed, array = (container.array(number) for number in (1, 2, 3))
            pairs = write_until_full(lambda index: [each.write(index * 2 * hole, small) for each in (kept, removed)])
            removed.remove()
            container.document(4).write_records("key", "name", 777, large)
            count = write_until_full(lambda index: array.write(index * MIB + 777, large))
            assert (count + 1) * MIB > 0.6 * pairs * hole
            container.sync()
        engine.stop(signal.SIGKILL)
        engine.start()
        with daos.connect(engine.folder).pool("tank") as pool, pool.open("box", read_only=True) as container:
            kept, array = container.array(1), container.array(3)
            assert all(bytes(kept.read(index * 2 * hole, hole)) == small for index in range(pairs))
            assert all(bytes(array.read(index * MIB + 777, len(large))) == large for index in range(count))
            assert container.document(4).read_records("key", "name", 777, len(large)) == large
    finally:
        engine.stop()
        print(engine.logs())
