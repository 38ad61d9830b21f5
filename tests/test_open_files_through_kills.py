"""Mounts, C and Python write, append, rename and remove open files while engines are killed. No call fails, and no byte or size is wrong."""

import ctypes
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from cluster import programs, wait_until

KILLS = int(os.environ.get("KILLS", "10"))


class Mounted:
    """A file of a mount, with the calls of the library's."""

    def __init__(self, path):
        self.descriptor = os.open(path, os.O_RDWR)

    def write(self, offset, data):
        assert os.pwrite(self.descriptor, data, offset) == len(data)

    def read(self, offset, length):
        return os.pread(self.descriptor, length, offset)

    def size(self):
        return os.fstat(self.descriptor).st_size

    def close(self):
        os.close(self.descriptor)


class OfC:
    """The same through the C interface."""

    def __init__(self, library, mount, name):
        self.library, self.mount, self.file = library, mount, ctypes.c_void_p()
        assert library.dfs_lookup(mount, f"/{name}".encode(), os.O_RDWR, ctypes.byref(self.file), None, None) == 0

    def transfer(self, call, offset, memory, *results):
        piece = (ctypes.c_uint64 * 3)(ctypes.addressof(memory), len(memory), len(memory))
        pieces = (ctypes.c_uint64 * 2)(1, ctypes.addressof(piece))
        assert call(self.mount, self.file, pieces, ctypes.c_uint64(offset), *results, None) == 0

    def write(self, offset, data):
        self.transfer(self.library.dfs_write, offset, ctypes.create_string_buffer(data, len(data)))

    def read(self, offset, length):
        memory, count = ctypes.create_string_buffer(length), ctypes.c_uint64()
        self.transfer(self.library.dfs_read, offset, memory, ctypes.byref(count))
        return memory.raw[: count.value]

    def size(self):
        size = ctypes.c_uint64()
        assert self.library.dfs_get_size(self.mount, self.file, ctypes.byref(size)) == 0
        return size.value

    def close(self):
        assert self.library.dfs_release(self.file) == 0


def opener_of_c(stack):
    library, mount = ctypes.CDLL(str(programs() / "libdaos_capi.so")), ctypes.c_void_p()
    assert library.dfs_init() == 0
    stack.callback(library.dfs_fini)
    assert library.dfs_connect(b"tank", None, b"home", os.O_RDWR, None, ctypes.byref(mount)) == 0
    stack.callback(library.dfs_disconnect, mount)
    return lambda name: OfC(library, mount, name)


def open_and_write(openers, name, choice):
    """Only a file that its opener has written is promised to outlast a crash and a rename."""
    file = choice.choice(openers)(name)
    file.write(0, b"first")
    return file


def share_one_file(openers, mounts, name, choice):
    expected = bytearray(b"first")
    (choice.choice(mounts) / name).write_bytes(expected)
    with closing(open_and_write(openers, name, choice)) as stays:
        for _ in range(choice.randrange(1, 12)):
            data, offset = choice.randbytes(choice.choice([10, 5000, 47_000, 300_000])), len(expected)
            match choice.randrange(8) if name else 7:
                case 0 | 1:
                    with closing(open_and_write(openers, name, choice)) as leaves:
                        leaves.write(offset, data)
                case 2 | 3:
                    with open(choice.choice(mounts) / name, "ab", buffering=0) as log:
                        assert log.write(data) == len(data)
                case 4:
                    root, data = choice.choice(mounts), b""
                    name = (root / name).rename(root / f"{name}x").name
                case 5:
                    (choice.choice(mounts) / name).unlink()
                    name, data = None, b""
                case _:
                    stays.write(offset, data)
            expected += data
            assert stays.size() == len(expected)
            time.sleep(choice.random() * 0.1)
        assert bytes(stays.read(0, len(expected) + 1)) == expected
    if name:
        assert (choice.choice(mounts) / name).read_bytes() == expected
        (choice.choice(mounts) / name).unlink()


@pytest.mark.slow
def test_open_files_outlast_kills(cluster, daos, monkeypatch):
    seed, ends = random.randrange(1 << 32), threading.Event()
    print(f"seed {seed}")
    cluster.start(4, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "4GiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--properties", "history:none")
    monkeypatch.setenv("DAOS_DIR", str(cluster.folder))
    with ExitStack() as stack, ThreadPoolExecutor(6) as pool:
        mounts = [stack.enter_context(cluster.mounted("tank/home")) for _ in range(2)]
        library = stack.enter_context(stack.enter_context(daos.connect(cluster.folder).pool("tank")).open("home")).mount()
        openers = [opener_of_c(stack), lambda name: library.open(f"/{name}", "r+")]
        openers += [lambda name, root=root: Mounted(root / name) for root in mounts]

        def work(number):
            choice, files = random.Random(seed + number), 0
            while not ends.is_set():
                files += 1
                share_one_file(openers, mounts, f"{number}-{files}", choice)
            return files

        workers, choice = [pool.submit(work, number) for number in range(6)], random.Random(seed - 1)
        try:
            for _ in range(KILLS):
                time.sleep(1 + choice.random())
                if any(worker.done() for worker in workers):
                    break
                rank = choice.randrange(4)
                cluster.control("kill", rank)
                cluster.control("start", rank)
                cluster.wait_for_copies("tank")
        finally:
            ends.set()
        print(f"{sum(worker.result() for worker in workers)} files")
        assert os.listdir(mounts[0]) == []

        def stored():
            return cluster.json("daos", "container", "query", "tank", "home")["space"]["data_bytes"]

        # While all clients still have their handles. The records of the empty file system take less than any file with an array.
        wait_until("all space is back", lambda: stored() < 40_000, 120)
