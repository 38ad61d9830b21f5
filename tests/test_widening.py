"""Files that widen, as the command line shows and switches them."""


def class_of(engine, path):
    return engine.json("daos", "filesystem", "get-attr", path)["oclass"]


def create(engine, label, *options):
    engine.run("daos", "container", "create", "tank", label, "--type", "POSIX", *options)
    engine.run("daos", "filesystem", "put", f"daos://tank/{label}/old", input="old")
    return f"daos://tank/{label}"


def test_files_widen_in_a_new_timed_file_system(shared_engine):
    timed, transactional = create(shared_engine, "widening"), create(shared_engine, "fixed", "--transactional")
    assert [class_of(shared_engine, path) for path in (timed, f"{timed}/old")] == ["DYN_SX", "DYN_SX"]
    assert class_of(shared_engine, f"{transactional}/old") == "SX"
    refused = shared_engine.run("daos", "filesystem", "set-attr", "--dynamic", transactional, check=False)
    assert "transactional" in refused.stderr


def test_an_existing_file_system_is_switched_at_its_root(shared_engine):
    root = create(shared_engine, "switched", "--file-oclass", "SX")
    refused = shared_engine.run("daos", "filesystem", "set-attr", "--dynamic", f"{root}/old", check=False)
    assert "whole file system" in refused.stderr
    assert class_of(shared_engine, root) == "SX"
    shared_engine.run("daos", "filesystem", "set-attr", "--dynamic", root)
    shared_engine.run("daos", "filesystem", "put", f"{root}/new", input="new")
    assert [class_of(shared_engine, f"{root}/{name}") for name in ("", "old", "new")] == ["DYN_SX", "SX", "DYN_SX"]
    shared_engine.run("daos", "filesystem", "set-attr", "--oclass", "S1", root)
    assert "a class of its own" in shared_engine.run("daos", "filesystem", "set-attr", "--dynamic", root).stderr
