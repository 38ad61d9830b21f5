"""Mounts and the library write, append, rename and remove open files while engines are killed. No call fails, and no byte or size is wrong."""

import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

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
def test_open_files_outlast_kills(cluster, daos):
    seed, ends = random.randrange(1 << 32), threading.Event()
    print(f"seed {seed}")
    cluster.start(4, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "4GiB", "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    with ExitStack() as stack, ThreadPoolExecutor(6) as pool:
        mounts = [stack.enter_context(cluster.mounted("tank/home")) for _ in range(2)]
        library = stack.enter_context(stack.enter_context(daos.connect(cluster.folder).pool("tank")).open("home")).mount()
        openers = [lambda name: library.open(f"/{name}", "r+"), *(lambda name, root=root: Mounted(root / name) for root in mounts)]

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
