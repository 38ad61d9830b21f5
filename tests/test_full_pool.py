"""A write that a full pool refuses leaves a prefix of its data and no zeros: through a mount, Python and C."""

import ctypes
import errno
import os
import re
import sys

import pytest
from cluster import Engine, programs

MIB = 1 << 20
DATA = b"\x07" * (6 * MIB)


@pytest.fixture
def full(folder):
    """An engine whose container `tank/home` has one full target, and one with room."""
    engine = Engine(folder / "engine")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "64MiB", "tank")
        engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--file-oclass", "SX")
        engine.run("daos", "container", "create", "tank", "ballast", "--type", "POSIX", "--file-oclass", "S1")
        with engine.mounted("tank/ballast") as mount, pytest.raises(OSError) as refused:
            (mount / "file").write_bytes(b"\x01" * (40 * MIB))
        assert refused.value.errno == errno.ENOSPC
        yield engine
    finally:
        engine.stop()
        print(engine.logs())


def write_through_c():
    """Writes `DATA` to the file `c` with one `dfs_write`, and returns its result. Runs as a process, because the library starts threads."""
    library = ctypes.CDLL(str(programs() / "libdaos_capi.so"))
    pool, container, mount, file = (ctypes.c_uint64() for _ in range(4))
    zero, read_write = ctypes.c_uint64(0), 2
    assert library.daos_init() == 0
    assert library.daos_pool_connect2(b"tank", None, read_write, ctypes.byref(pool), None, None) == 0
    assert library.daos_cont_open2(pool, b"home", read_write, ctypes.byref(container), None, None) == 0
    assert library.dfs_mount(pool, container, os.O_RDWR, ctypes.byref(mount)) == 0
    assert library.dfs_open(mount, None, b"c", 0o100644, os.O_RDWR | os.O_CREAT, 0, zero, None, ctypes.byref(file)) == 0
    memory = ctypes.create_string_buffer(DATA)
    piece = (ctypes.c_uint64 * 3)(ctypes.addressof(memory), len(DATA), len(DATA))
    pieces = (ctypes.c_uint64 * 2)(1, ctypes.addressof(piece))
    result = library.dfs_write(mount, file, pieces, zero, None)
    assert library.dfs_release(file) == 0
    return result


def test_a_refused_write_leaves_a_prefix(full, daos):
    assert full.run(sys.executable, __file__, check=False).returncode == errno.ENOSPC

    with daos.connect(full.folder).pool("tank") as pool, pool.open("home") as container:
        file = container.mount().open("/python", "wb")
        with pytest.raises(OSError) as refused:
            file.write(0, DATA)
        file.close()
    assert refused.value.errno == errno.ENOSPC

    with full.mounted("tank/home") as mount:
        # Not aligned with the cells, so that one request of the kernel reaches both targets.
        with open(mount / "mount", "wb", buffering=0) as target:
            written = target.write(DATA[:1000]) + target.write(DATA)
        found = {name: (mount / name).read_bytes() for name in ("c", "python", "mount")}

    assert [name for name, content in found.items() if b"\0" in content or len(content) >= len(DATA)] == []
    assert len(found["mount"]) == written
    assert re.findall(r"the first (\d+) bytes", str(refused.value)) == [str(len(found["python"]))]


def test_put_says_what_it_has_left(full):
    refused = full.run("daos", "filesystem", "put", "daos://tank/ballast/put", input="x" * (40 * MIB), check=False)
    kept = full.run("daos", "filesystem", "cat", "daos://tank/ballast/put").stdout
    assert re.findall(r"at least (\d+) bytes", refused.stderr) == [str(len(kept))]


if __name__ == "__main__":
    sys.exit(write_through_c())
