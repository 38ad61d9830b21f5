"""Symbolic links in fsspec's calls that walk. `rm("latest", recursive=True)` used to empty the folder that `latest` led to.

Most cases run the same call on the same tree in a local folder, and compare what is left.
"""

import contextlib
import errno
import os
import shutil

import fsspec
import pytest
from conftest import made

FILES = {"run42/model": b"weights", "run42/logs/out": b"log", "work/own": b"own"}
LINKS = {
    "latest": "run42",
    "model": "run42/model",
    "dangling": "nothing",
    "loop": "loop",
    "work/run": "../run42",
    "work/model": "../run42/model",
    "work/up": "..",
    "work/dangling": "nothing",
    "work/loop": "loop",
}


@contextlib.contextmanager
def container_of_files(pool, **properties):
    name = made(pool, type="POSIX", **properties)
    yield f"tank/{name}"
    pool.destroy_container(name, force=True)


@pytest.fixture(scope="module")
def containers(pool):
    with container_of_files(pool) as first, container_of_files(pool, transactional=True) as second:
        yield first, second


@pytest.fixture
def fs():
    return fsspec.filesystem("daos")


@pytest.fixture
def root(fs, containers, tmp_path):
    root = f"{containers[0]}/{tmp_path.name}"
    fs.pipe({f"{root}/{name}": data for name, data in FILES.items()})
    mount = fs._place(root).to_read()
    for name, target in LINKS.items():
        mount.symlink(target, f"/{tmp_path.name}/{name}")
    return root


@pytest.fixture
def local(tmp_path):
    for name, data in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(data)
    for name, target in LINKS.items():
        (tmp_path / name).symlink_to(target)
    return fsspec.filesystem("file", auto_mkdir=True), str(tmp_path)


def tree(fs, root):
    """What is below `root`: the bytes of each file, the text of each link, and None for each folder."""
    found = {}
    for info in fs.ls(root, detail=True):
        name = info["name"].rpartition("/")[2]
        if "destination" in info:
            found[name] = info["destination"]
        elif info["type"] == "directory":
            found[name] = None
            found.update({f"{name}/{inner}": what for inner, what in tree(fs, info["name"]).items()})
        else:
            found[name] = fs.cat_file(info["name"])
    return found


CALLS = {
    "rm link": lambda fs, root: fs.rm(f"{root}/latest", recursive=True),
    "rm link with slash": lambda fs, root: fs.rm(f"{root}/latest/", recursive=True),
    "rm list": lambda fs, root: fs.rm([f"{root}/{name}" for name in ("latest", "model", "dangling", "loop")], recursive=True),
    "rm flat": lambda fs, root: fs.rm([f"{root}/latest", f"{root}/dangling", f"{root}/loop"]),
    "rm folder with links": lambda fs, root: fs.rm(f"{root}/work", recursive=True),
    "rm behind link": lambda fs, root: fs.rm(f"{root}/latest/logs", recursive=True),
    "mv link": lambda fs, root: fs.mv(f"{root}/latest", f"{root}/previous", recursive=True),
    "mv link to itself": lambda fs, root: fs.mv(f"{root}/model", f"{root}/model"),
    "mv into link": lambda fs, root: fs.mv(f"{root}/work/own", f"{root}/latest"),
    "copy link": lambda fs, root: fs.copy(f"{root}/latest", f"{root}/copy", recursive=True),
    "copy folder with links": lambda fs, root: fs.copy(f"{root}/work", f"{root}/copy", recursive=True),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_call_leaves_what_it_leaves_locally(fs, root, local, call):
    CALLS[call](fs, root)
    CALLS[call](*local)
    assert tree(fs, root) == tree(*local)


def test_walks_find_what_they_find_locally(fs, root, local):
    def seen(fs, root):
        def short(names):
            return sorted(name.removeprefix(root) for name in names)

        return {
            "find": [short(fs.find(root + top, withdirs=True)) for top in ("", "/latest", "/latest/")],
            "walk": sorted((top.removeprefix(root), sorted(folders), sorted(files)) for top, folders, files in fs.walk(root)),
            "glob": [short(fs.glob(root + pattern)) for pattern in ("/**", "/*/", "/*/model", "/latest/*")],
            "expand": short(fs.expand_path(f"{root}/latest", recursive=True)),
            "du": fs.du(f"{root}/latest"),
            "kinds": [
                [ask(f"{root}/{name}") for ask in (fs.exists, fs.lexists, fs.islink, fs.isdir, fs.isfile)]
                for name in [*LINKS, *FILES, "nothing"]
            ],
            "info": [fs.info(f"{root}/{name}").get("destination") for name in ("latest", "model", "run42")],
        }

    assert seen(fs, root) == seen(*local)


def test_put_and_get_copy_as_locally(fs, root, local):
    disk, folder = local
    for name in ("dangling", "loop"):
        os.remove(f"{folder}/work/{name}")
        fs.rm_file(f"{root}/work/{name}")
    disk.copy(f"{folder}/work", f"{folder}/expected", recursive=True)
    fs.put(f"{folder}/work", f"{root}/put", recursive=True)
    fs.get(f"{root}/work", f"{folder}/got", recursive=True)
    assert tree(fs, f"{root}/put") == tree(disk, f"{folder}/got") == tree(disk, f"{folder}/expected")


@pytest.mark.parametrize("options", [{}, {"maxdepth": 3}])
def test_a_pattern_removes_links_and_not_their_targets(fs, root, options):
    before = tree(fs, root)
    fs.rm(f"{root}/work/*", recursive=True, **options)
    assert tree(fs, root) == {name: what for name, what in before.items() if not name.startswith("work/")}
    # The caller names the entries behind the link, as in a shell.
    fs.rm(f"{root}/latest/*", recursive=True, **options)
    assert fs.ls(f"{root}/run42") == [] and fs.islink(f"{root}/latest")


def test_calls_that_would_destroy_a_target_are_refused(fs, root):
    before = tree(fs, root)
    with pytest.raises(OSError, match="name the folder itself"):
        fs.rm(f"{root}/latest/.", recursive=True)
    for source in (f"{root}/model", f"{root}/mode?"):
        with pytest.raises(shutil.SameFileError):
            fs.mv(source, f"{root}/run42")
    fs.mv(f"{root}/latest", f"{root}/latest")
    assert tree(fs, root) == before


def test_links_move_to_another_container_as_links(fs, root, containers):
    before, work, other = tree(fs, root), tree(fs, f"{root}/work"), f"{containers[1]}/moved"
    with pytest.raises(IsADirectoryError):
        fs.mv(f"{root}/work", other)
    fs.mv(f"{root}/work", other, recursive=True)
    fs.mv(f"{root}/latest", other, recursive=True)
    assert tree(fs, other) == {**work, "latest": "run42"}
    assert tree(fs, root) == {name: what for name, what in before.items() if not name.startswith(("work", "latest"))}


def test_a_move_removes_only_what_it_has_copied(fs, root):
    fs.mv(f"{root}/run42/*", f"{root}/run42/all/", recursive=True)
    assert tree(fs, f"{root}/run42") == {"all": None, "all/model": b"weights", "all/logs": None, "all/logs/out": b"log"}
    fs.mv(f"{root}/run42/all/*", f"{root}/top/", recursive=True, maxdepth=1)
    assert fs.cat([f"{root}/top/model", f"{root}/run42/all/logs/out"])


def test_a_write_through_a_dangling_link_makes_its_target(fs, root):
    """It used to try for ever."""
    fs.pipe_file(f"{root}/work/dangling", b"new")
    assert fs.cat_file(f"{root}/work/nothing") == b"new" and fs.islink(f"{root}/work/dangling")


def test_folders_are_made_behind_links_and_at_any_depth(fs, root):
    fs.makedirs(f"{root}/latest/a/../b/c")
    assert fs.isdir(f"{root}/run42/a") and fs.isdir(f"{root}/run42/b/c")
    fs.makedirs(f"{root}/latest", exist_ok=True)
    for taken in ("latest", "dangling", "run42/model"):
        with pytest.raises(FileExistsError):
            fs.makedirs(f"{root}/{taken}")
    for too_long in ("/d" * 5000, "/d/" + "n" * 256):
        with pytest.raises(OSError, match="at most 255 bytes, and a path 4095") as refused:
            fs.mkdir(root + too_long)
        assert refused.value.errno == errno.ENAMETOOLONG and not fs.exists(f"{root}/d")
