"""The calls of src/bin/transfers.rs through the Python package, or on a mount: transfers.py POOL CONTAINER | transfers.py FILE

Each of the `DEPTH` callers is a thread. On a mount, the kind `touch` reads one byte at so many random places of a mapping.
"""

import functools
import importlib
import mmap
import os
import random
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

# Offset, bytes, and the number of the caller.
Call = Callable[[int, int, int], object]


@functools.cache
def data_of(length: int) -> bytes:
    return b"\7" * length


@functools.cache
def memory_of(length: int, _caller: int) -> mmap.mmap:
    """Aligned, so that the kernel does not cut a write of 1 MiB in two."""
    memory = mmap.mmap(-1, length)
    memory.write(data_of(length))
    return memory


def through_package(pool: str, container: str) -> dict[str, Call]:
    file = importlib.import_module("daos").connect().pool(pool).open(container).mount().open("/file", "a")

    def read(offset: int, length: int, _: int) -> None:
        assert len(file.read(offset, length)) == length

    return {"read": read, "write": lambda offset, length, _: file.write(offset, data_of(length))}


def on_mount(path: str) -> dict[str, Call]:
    # Only a file that is open for reading alone goes through the page cache.
    opened = functools.cache(lambda flags: os.open(path, flags, 0o644))
    mapping = functools.cache(lambda: mmap.mmap(opened(os.O_RDONLY), 0, prot=mmap.PROT_READ))

    def read(offset: int, length: int, caller: int) -> None:
        assert os.preadv(opened(os.O_RDONLY), [memory_of(length, caller)], offset) == length

    def write(offset: int, length: int, caller: int) -> None:
        assert os.pwrite(opened(os.O_WRONLY | os.O_CREAT), memory_of(length, caller), offset) == length

    places = random.Random(1)
    return {"read": read, "write": write, "touch": lambda *_: mapping()[places.randrange(len(mapping()))]}


def run(call: Call, length: int, calls: int, depth: int, span: int) -> None:
    """Each caller has a range of its own."""

    def caller(own: int) -> None:
        for number in range(own * calls // depth, (own + 1) * calls // depth):
            call(number * length % span, length, own)

    if depth == 1:
        return caller(0)
    with ThreadPoolExecutor(depth) as callers:
        list(callers.map(caller, range(depth)))


def main() -> None:
    kinds = on_mount(sys.argv[1]) if len(sys.argv) == 2 else through_package(*sys.argv[1:])
    print("ready", flush=True)
    for line in sys.stdin:
        kind, *numbers = line.split()
        run(kinds[kind], *map(int, numbers))
        print("done", flush=True)


if __name__ == "__main__":
    main()
