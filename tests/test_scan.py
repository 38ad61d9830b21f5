"""`daos filesystem du` and `find`, beside the programs of the same names on a mount."""

import json
import os
import socket
import subprocess
from contextlib import ExitStack

import pytest
from cluster import TIMEOUT_SECONDS
from mounts import Home

ODD = b"odd\xff\n\x1b[2J"
TREE = """
mkdir -p a/deep/er b empty
head -c 5000 /dev/zero >a/one.dat; echo two >a/deep/two.txt; echo three >a/deep/er/three.txt
ln a/one.dat a/deep/same.dat; ln -s ../a b/link; truncate -s 1G b/sparse
chown 61001:62000 a/one.dat b/sparse
touch -d '40 days ago' a/one.dat a/deep/two.txt empty
"""


@pytest.fixture
def tree(shared_engine):
    """A file system, and a mount of it with write-back, which may not have stored all of `TREE` yet."""
    with ExitStack() as mounts:
        home = Home(shared_engine, mounts, writes_back=True)
        root = home.mount()
        home.output(root, TREE)
        (root / os.fsdecode(ODD)).write_bytes(b"odd")
        yield home, root


def found(engine, *arguments):
    return sorted(engine.run("daos", "filesystem", "find", *arguments, "-0").stdout.split("\0")[:-1])


def test_find_agrees_with_the_mount(tree):
    home, root = tree
    engine, url = home.engine, f"daos://tank/{home.label}"
    for ours, theirs in [
        ("", ""),
        ("--name *.t?t", "-name *.t?t"),
        ("--name odd*", "-name odd*"),
        ("--type d --max-depth 2", "-maxdepth 2 -type d"),
        ("--user 61001 --smaller-than 1MiB", "-uid 61001 -size -1048576c"),
        ("--group 62000 --larger-than 5000", "-gid 62000 -size +5000c"),
        ("--older-than 30d", "-mtime +30"),
        ("--newer-than 30d", "-mtime -30"),
        ("--older-than 30d --time latest", "-false"),
    ]:
        listed = found(engine, root, *ours.split())
        expected = engine.run("env", "LC_ALL=C", "find", root, "-mindepth", "1", *theirs.split(), "-print0").stdout
        assert listed == sorted(expected.split("\0")[:-1]), ours
    assert found(engine, f"{url}/a/deep/er/") == [f"{url}/a/deep/er/three.txt"]
    assert found(engine, f"{url}/b/link") == [f"{url}/b/link"]

    odd = ("filesystem", "find", url, "--name", "odd*")
    assert engine.run("daos", *odd).stdout == f"{url}/odd\\xff\\n\\x1b[2J\n"
    assert engine.run("daos", *odd, "--long").stdout.startswith("-rw-r--r--")
    [entry] = engine.json("daos", *odd)["entries"]
    assert (bytes.fromhex(entry["path_hex"]), entry["size"]) == (url.encode() + b"/" + ODD, 3)
    assert engine.json("daos", "filesystem", "find", url, "--name", "none") == {"entries": [], "found": 0, "removed": 0}

    reader, writer = os.pipe()
    os.close(reader)
    for flags in ([], ["-j"]):
        command = ["daos", *flags, "filesystem", "find", url]
        options = {"env": engine.environment, "timeout": TIMEOUT_SECONDS}
        done = subprocess.run(command, check=False, stdout=writer, stderr=subprocess.PIPE, **options)
        assert (done.returncode, done.stderr) == (141, b"")
    os.close(writer)


def test_du(tree):
    home, root = tree
    engine, url = home.engine, f"daos://tank/{home.label}"

    def du(key, *arguments):
        report = engine.json("daos", "filesystem", "du", *arguments)
        rows = [{key: "total", **report["total"]}, *report["rows"]]
        return [(row[key], row["bytes"], row["files"], row["folders"]) for row in rows]

    total = ("total", 2**30 + 5017, 6, 5)
    assert du("path", url) == [total, (f"{url}/b", 2**30 + 4, 2, 0), (f"{url}/a", 5010, 3, 2), (f"{url}/empty", 0, 0, 0)]
    assert du("uid", url, "--by", "user") == [total, (61001, 2**30 + 5000, 2, 0), (0, 17, 4, 5)]
    assert du("name", url, "--by", "group", "--name", "*.txt") == [("total", 10, 2, 0), ("root", 10, 2, 0)]
    stored = du("path", root, "--stored", "--depth", "0")
    assert [row[1] for row in stored] == [int(engine.run("du", "-sB1", root).stdout.split()[0])]
    assert engine.run("daos", "filesystem", "du", f"{url}/a", "-b").stdout.splitlines()[-1].split() == ["5010", "3", "2", "total"]
    engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "before")
    (root / "b/sparse").unlink()
    assert du("path", url, "--depth", "0", "--at", "before") == [total] != du("path", url, "--depth", "0")


def test_purge(tree):
    home, root = tree
    engine, url = home.engine, f"daos://tank/{home.label}"
    home.output(root, "echo >open; echo >pinned; touch -d '40 days ago' open pinned a/deep/er; chattr +i pinned")
    purge = ("filesystem", "find", root, "--older-than", "30d", "--delete")
    with open(root / "open", "rb"):
        outcomes = {entry["name"]: entry["outcome"] for entry in engine.json("daos", *purge)["entries"]}
    assert outcomes == {"open": "in_use", "pinned": "protected"} | dict.fromkeys(["one.dat", "same.dat", "two.txt"], "removed")
    assert os.listdir(root / "a") == ["deep"]
    done = engine.run("daos", *purge, "--type", "directory")
    assert (done.stdout, done.stderr) == (f"{root}/empty\n", "removed 1 (0 B); kept 1 (not empty)\n")

    before = found(engine, root)
    for arguments, status in [
        ((root,), 1),
        *(((f"{top}/b/{path}", "--name", "*"), 1) for top in (root, url) for path in ("link", "link/", "link/deep")),
        ((root, "--name", "[^a]*"), 2),
        ((root, "--older-than", "30"), 2),
        ((root, "--older-than", "2162-01-01"), 1),
        ((root, "--user", "nobody-of-this-name"), 1),
        ((root, "--name", "*", "--at", "now"), 2),
    ]:
        done = engine.run("daos", "-j", "filesystem", "find", *arguments, "--delete", check=False)
        assert (done.returncode, json.loads(done.stdout)["status"]) == (status, 22), arguments
    assert found(engine, root) == before


def test_a_purge_leaves_special_files_unless_it_names_their_type(tree):
    """It removed a pipe and a socket that were in use. The kernel serves those, so no mount sees their use."""
    home, root = tree

    def purge(*conditions):
        entries = home.engine.json("daos", "filesystem", "find", root / "run", *conditions, "--delete")["entries"]
        return {entry["name"]: entry["outcome"] for entry in entries}

    home.output(root, "mkdir run; cd run; mkfifo pipe; mknod null c 1 3; touch idle")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(root / "run/socket"))
        home.output(root, "touch -d '40 days ago' run/*")
        assert purge("--older-than", "30D") == {"idle": "removed", **dict.fromkeys(["pipe", "null", "socket"], "protected")}
    for kind, name in [("fifo", "pipe"), ("socket", "socket"), ("char-device", "null")]:
        assert purge("--type", kind) == {name: "removed"}
    assert os.listdir(root / "run") == []


def test_python_purges_a_pipe_only_by_its_type(tree, daos):
    home, root = tree
    os.mkfifo(root / "pipe")
    with daos.connect(home.engine.folder).pool("tank") as pool, pool.open(home.label) as container:
        mount = container.mount()
        assert mount.purge(mount.find("/", name="pipe")) == ["protected"]
        assert mount.purge(mount.find("/", type="fifo")) == ["removed"]


def test_a_mount_lends_its_mounter_no_rights(shared_engine):
    """The kernel takes the mounter from the real user ID, and the engine admits the effective one, which is root's."""

    def refused(*command):
        done = engine.run("daos", "filesystem", *command, check=False)
        return done.returncode == 1 and "name the pool and container instead" in done.stderr

    def grant(entry):
        engine.run("daos", "container", "update-acl", "--entry", entry, "tank", home.label)

    with ExitStack() as mounts:
        engine, home = shared_engine, Home(shared_engine, mounts, writes_back=False)
        root, service = (home.mount("--multi-user", mounter=uid) for uid in (61001, 1))
        home.output(root, "echo >one; echo >two")
        purge, change = ("find", root, "--name", "one", "--delete"), ("set-attr", root, "--chunk-size", "1MiB")
        reads = [("du", root), ("get-attr", root), ("versions", root / "one")]
        writes = [purge, change, ("set-quota", root, "--files", "9"), ("account", root)]
        writes.append(("restore", root / "one", "--at", "now", "--to", "/again"))
        assert [command for command in reads + writes if not refused(*command)] == []
        grant("A::61001@:r")
        assert not any(refused(*command) for command in reads) and refused(*purge)
        assert sorted(os.listdir(root)) == ["one", "two"]
        grant("A::61001@:rw")
        engine.run("daos", "filesystem", *purge)
        assert os.listdir(root) == ["two"]

        # Root cannot read the list any more.
        grant("A::root@:rw")
        engine.run("dmg", "container", "set-owner", "--user", "61002", "tank", home.label)
        assert refused(*change)
        engine.run("daos", "filesystem", "get-attr", root)
        engine.run("daos", "filesystem", "set-attr", service, "--chunk-size", "1MiB")
        engine.run("dmg", "container", "set-owner", "--user", "61001", "tank", home.label)
        engine.run("daos", "filesystem", *change)


def test_users_cannot_misdirect_a_purge(tree, daos, folder):
    home, root = tree
    engine, state = home.engine, json.dumps({"container": f"tank/{home.label}"}).encode()
    with pytest.raises(OSError, match="not supported"):
        os.setxattr(root / "empty", "user.daos.mount", state)
    os.setxattr(folder, "user.daos.mount", state)
    refused = engine.run("daos", "filesystem", "find", folder, "--name", "*", "--delete", check=False)
    assert "names no place in a container" in refused.stderr

    home.output(root, "mkdir -p .daos-s3/empty; echo >.daos-s3/version.txt")
    with daos.connect(engine.folder).pool("tank") as pool, pool.open(home.label) as container:
        mount = container.mount()
        texts = list(mount.find("/a", name="*.txt"))
        home.output(root, "mv a/deep saved; ln -s ../saved a/deep")
        assert mount.purge(texts) == ["changed", "changed"]
        assert mount.purge(found for found in mount.find() if ".daos-s3" in found.path) == ["protected"] * 3
        assert mount.purge(mount.find("/.daos-s3")) == ["removed"] * 2


@pytest.mark.parametrize("options", ["--transactional", "--dir-oclass SX --properties history:none"])
def test_other_containers(shared_engine, folder, options):
    label = f"c{len(options)}"
    for number in range(150):
        (folder / str(number % 3)).mkdir(exist_ok=True)
        (folder / str(number % 3) / str(number)).write_bytes(bytes(number))
    shared_engine.run("daos", "container", "create", "tank", label, "--type", "POSIX", *options.split())
    shared_engine.run("daos", "filesystem", "copy", folder, url := f"daos://tank/{label}")
    assert shared_engine.json("daos", "filesystem", "du", url)["total"] == {"bytes": sum(range(150)), "files": 150, "folders": 3}
    done = shared_engine.run("daos", "filesystem", "find", url, "--larger-than", "9", "--delete", check=False)
    left = len(found(shared_engine, url, "--type", "file"))
    assert (done.returncode, left) == ((1, 150) if "transactional" in options else (0, 10)), done.stderr


def test_python(tree, daos):
    home, root = tree
    with daos.connect(home.engine.folder).pool("tank") as pool, pool.open(home.label) as container:
        mount = container.mount()
        assert [os.fsencode(one.path) for one in mount.find(name="odd*")] == [b"/" + ODD]
        assert {path: usage.bytes for path, usage in mount.du("/a/deep").items()} == {"/a/deep": 5010, "/a/deep/er": 6}
        assert mount.du(by="user", type="file")[61001].files == 2
        texts = sorted(mount.find("/a", name="*.txt"), key=lambda one: one.entry.size)
        (root / "a/deep/two.txt").write_text("new\n")
        assert mount.purge(texts) == ["changed", "removed"]
        assert (root / "a/deep/two.txt").read_text() == "new\n"
        assert [one.entry.name for one in mount.find("/a", before=os.stat(root).st_mtime - 86400, max_depth=1)] == ["one.dat"]
        for wrong in ({"older": 1}, {"uid": None}):
            with pytest.raises(TypeError):
                mount.find(**wrong)
