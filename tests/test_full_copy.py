"""The pool of a mirror's copy is full. The mirror used to send the same snapshot for ever, whatever was removed at the source."""

import os

import pytest
from cluster import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["remove", "resize"])
def test_a_mirror_goes_on_when_its_source_fits_again(engine, folder, remedy):
    def mirror():
        done = engine.run("daos", "container", "mirror", "tank", "home", "--to", f"{engine.folder}:vault/home", check=False)
        print(done.stderr)
        return done.returncode == 0

    engine.run("dmg", "pool", "create", "--size", "32MiB", "vault")
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run("daos", "filesystem", "put", "daos://tank/home/note", input="old")
    assert mirror()
    (folder / "large").write_bytes(os.urandom(36 << 20))
    engine.run("daos", "filesystem", "copy", folder / "large", "daos://tank/home/large")
    engine.run("daos", "filesystem", "put", "daos://tank/home/note", input="new")
    assert not mirror()
    if remedy == "remove":
        engine.run("daos", "filesystem", "rm", "daos://tank/home/large")
    else:
        engine.run("dmg", "pool", "resize", "--size", "256MiB", "vault")
    wait_until("a round succeeds", mirror, seconds=60)
    assert engine.run("daos", "filesystem", "cat", "daos://vault/home/note").stdout == "new"
