"""`dfuse POOL/CONTAINER/PATH`: a mount that shows one folder of a container."""

import json
import os
import re

import pytest
from cluster import wait_until
from mounts import state

only_default = pytest.mark.parametrize("home", ["default"], indirect=True)
USER = 41009


def test_it_shows_the_folder_and_its_past(home):
    whole = home.mount()
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "before")
    home.output(whole, "mkdir -p 'sets/cats and dogs/a' other; echo old >'sets/cats and dogs/a/file'; sync .")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    root = home.mount(path="/sets/cats and dogs/")
    assert os.listdir(root) == ["a"] and os.listdir(root / ".snapshots") == ["then"]
    (root / "a/file").write_text("new")
    assert (whole / "sets/cats and dogs/a/file").read_text() == "new"
    assert (root / ".snapshots/then/a/file").read_text() == "old\n" and not (root / ".snapshots/before").exists()
    assert (home.mount("--snapshot=then", path="/sets/cats and dogs") / "a/file").read_text() == "old\n"
    assert os.getxattr(root, "user.daos") == os.getxattr(whole, "user.daos") + b"#/sets/cats and dogs"
    (whole / "sets/cats and dogs").chmod(0o700)
    assert root.stat().st_mode & 0o777 == 0o700


@only_default
@pytest.mark.parametrize(
    ("path", "words"),
    [("absent", "absent"), ("file", "name a folder"), ("link", "without symbolic links"), ("a/../a", '".."')],
)
def test_what_is_no_folder_is_refused(home, folder, path, words):
    home.output(home.mount(), "mkdir a; touch file; ln -s a link")
    done = home.engine.run("dfuse", f"tank/{home.label}/{path}", folder, check=False)
    assert done.returncode == 1 and words in done.stderr and not os.path.ismount(folder), done.stderr


@only_default
def test_it_follows_its_folder_through_a_move_an_upgrade_a_kill_and_an_eviction(home):
    whole = home.mount()
    home.output(whole, "mkdir -p a/b c; echo own >a/b/file")
    root = home.mount(path="/a/b")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "earlier")
    home.output(whole, "mv a/b c/d; mkdir a/b; echo other >a/b/file")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "later")

    def evict():
        home.engine.run("dmg", "pool", "evict", "tank")
        for mount in (root, whole):
            wait_until("it is open again", lambda mount=mount: home.shell(mount, "touch new && rm new").returncode == 0)

    for step in (lambda: None, lambda: home.engine.run("dfuse", "--upgrade", root), lambda: home.kill_server(root), evict):
        step()
        assert [(root / f".snapshots/{name}/file").read_text() for name in ("earlier", "later")] == ["own\n"] * 2
        # A listing finds the root of each snapshot again.
        assert home.output(root, "ls -l .snapshots >/dev/null; ls .snapshots/later") == "file"
        assert (root / "file").read_text() == "own\n" and root.stat().st_nlink == 2
        assert state(root)["container"] == f"tank/{home.label}/c/d"
        found = home.engine.run("daos", "filesystem", "find", root).stdout
        assert "file" in found and "a/b" not in found
    home.output(whole, "rm -r c/d")
    assert home.engine.run("daos", "filesystem", "find", root, check=False).returncode != 0


@only_default
@pytest.mark.parametrize("user", [0, USER])
def test_a_removal_is_undone_with_and_without_a_key(home, user):
    whole = home.mount("--multi-user")
    home.output(whole, f"mkdir -p homes/own/work work; echo decoy >work/file; chown -R {user} homes/own")
    root = home.mount("--multi-user", path="/homes/own")
    home.output(root, "echo kept >work/file; sleep 0.3; rm -r work; sleep 0.3", user)
    removed = home.output(root, "daos -j filesystem removed .", user)
    assert "work" in json.dumps(json.loads(removed)["response"])
    (source,) = re.findall(r"\S*/\.snapshots/\S*", home.output(root, "daos filesystem removed .", user))
    assert home.output(root, f"cat {source}/file", user) == "kept"
    home.output(root, "daos filesystem restore work && daos filesystem versions work/file", user)
    assert (root / "work/file").read_text() == "kept\n" and (whole / "work/file").read_text() == "decoy\n"
    home.output(root, "echo second >work/file; sleep 0.3; daos filesystem restore work/file --to work/old", user)
    assert (root / "work/old").read_text() == "kept\n"


@only_default
def test_the_limit_of_a_folder_above_it_holds(home):
    whole = home.mount()
    home.output(whole, "mkdir -p project/own; touch project/1 project/2 project/3")
    home.engine.run("daos", "filesystem", "set-quota", whole / "project", "--files", "2")
    home.engine.run("daos", "filesystem", "account", whole)
    done = home.shell(home.mount(path="/project/own"), "touch more")
    assert "quota" in done.stderr.lower()
