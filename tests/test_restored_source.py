"""The source of a copy is restored from a backup. The next round or stream used to succeed, and the copy mixed both pasts."""

import shutil

import pytest
from cluster import Engine

KINDS = pytest.mark.parametrize("kind", [(), ("--transactional",)], ids=["timed", "transactional"])
HOME = ("tank", "home")


@pytest.fixture
def vault(folder):
    vault = Engine(folder / "vault", "--targets", "1", "--size", "1GiB")
    try:
        vault.start()
        vault.run("dmg", "pool", "create", "--size", "256MiB", "tank")
        yield vault
    finally:
        vault.stop()


def put(engine, key):
    engine.run("daos", "kv", "put", *HOME, 1, key, "value")


def keys(engine, container="home"):
    return set(engine.run("daos", "kv", "list", "tank", container, 1).stdout.split())


def mirror(engine, vault, container="home", **options):
    return engine.run("daos", "container", "mirror", *HOME, "--to", f"{vault.folder}:tank/{container}", **options)


def back_up(engine):
    """Returns a function that restores the backup."""
    backup = engine.folder.with_name("backup")
    engine.stop()
    engine.run("cp", "-a", "--sparse=always", engine.folder, backup)
    engine.start()

    def restore():
        engine.stop()
        shutil.rmtree(engine.folder)
        backup.rename(engine.folder)
        engine.start()

    return restore


@KINDS
def test_a_copy_never_goes_on_from_another_past(engine, vault, folder, kind):
    engine.run("daos", "container", "create", *HOME, *kind, "--properties", "history:all")
    put(engine, "first")
    mirror(engine, vault)
    mirror(engine, vault, "behind")
    restore = back_up(engine)
    put(engine, "second")
    assert mirror(engine, vault).stderr == ""
    shown = vault.json("daos", "container", "query", *HOME)["copy"]["source_epoch"]
    restore()
    put(engine, "third")

    def assert_refused(done):
        assert done.returncode != 0 and "restored from a backup" in done.stderr, done
        assert keys(vault) == {"first", "second"}

    assert_refused(mirror(engine, vault, check=False))
    # The new past has that epoch too.
    engine.run("daos", "container", "create-snap", *HOME, "--epoch", shown, "--snap", "twin")
    assert_refused(mirror(engine, vault, check=False))
    put(engine, "fourth")
    engine.run("daos", "container", "create-snap", *HOME, "--snap", "next")
    engine.run("daos", "container", "send", *HOME, "--snap", "next", "--since", "twin", "--output", folder / "stream")
    assert_refused(vault.run("daos", "container", "receive", *HOME, "--input", folder / "stream", check=False))

    # A copy of what the backup has goes on.
    mirror(engine, vault, "behind")
    assert keys(vault, "behind") == {"first", "third", "fourth"}
    vault.run("daos", "container", "promote", *HOME)
    assert keys(vault) == {"first", "second"}


def test_a_mirror_goes_on_when_the_snapshot_that_it_has_borrowed_is_destroyed(engine):
    engine.run("daos", "container", "create", *HOME, "--transactional")
    put(engine, "first")
    engine.run("daos", "container", "create-snap", *HOME, "--snap", "mine")
    mirror(engine, engine, "copy")
    engine.run("daos", "container", "destroy-snap", *HOME, "--snap", "mine")
    mirror(engine, engine, "copy")
    put(engine, "second")
    assert mirror(engine, engine, "copy").stderr == ""
    assert keys(engine, "copy") == {"first", "second"}
