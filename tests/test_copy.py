"""`daos filesystem copy` keeps what `cp -a` keeps: into a container, from one to another, and out again."""

import os
from contextlib import ExitStack

import pytest
from mounts import Home

MIB = 1 << 20
YEAR_2300 = 10_413_792_000


def make_tree(home, root):
    root.mkdir()
    home.output(root, "mkdir sub; echo text >one; ln one sub/two; ln -s one link")
    home.output(root, "head -c 3M /dev/urandom >large; ln large sub/large")
    home.output(root, "setfacl -m u:4001:rw one; setfacl -dm u:4002:rx sub")
    os.setxattr(root / "large", "user.colour", b"green")
    os.utime(root / "large", (YEAR_2300, YEAR_2300))
    with open(root / "image", "wb") as image:
        image.write(b"head")
        image.seek(200 * MIB)
        image.write(b"middle")
        image.truncate(300 * MIB)


def assert_equal(home, original, copy):
    assert (copy / "one").samefile(copy / "sub/two") and (copy / "large").samefile(copy / "sub/large")
    assert (copy / "one").stat().st_nlink == 2
    assert (copy / "image").stat().st_blocks * 512 < 4 * MIB
    assert os.getxattr(copy / "large", "user.colour") == b"green"
    assert (copy / "large").stat().st_mtime == YEAR_2300
    lists = "getfacl -n one sub large sub/large"
    assert home.output(copy, lists) == home.output(original, lists)
    home.output(original, f"diff -r --no-dereference . {copy}")


@pytest.mark.slow
def test_links_holes_and_attributes_survive(engine, folder):
    with ExitStack() as mounts:
        first, second = Home(engine, mounts, writes_back=False), Home(engine, mounts, writes_back=False)
        original, out = folder / "original", folder / "out"
        make_tree(first, original)
        places = [original, f"daos://tank/{first.label}/tree", f"daos://tank/{second.label}/tree", out]
        seen = [first.mount() / "tree", second.mount() / "tree", out]
        # The second round replaces all files.
        for _ in range(2):
            for source, target, copy in zip(places, places[1:], seen, strict=False):
                engine.run("daos", "filesystem", "copy", source, target)
                assert_equal(first, original, copy)
