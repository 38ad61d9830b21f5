"""`.snapshots/@MOMENT`, and `daos filesystem removed`, `restore` and `versions` for users of a shared mount who have no key."""

import json
import os
import shutil
import subprocess
import time
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest
from cluster import programs, wait_until
from mounts import Home

ALICE, BOB = 1001, 1002
MIB = 1 << 20
# Types, modes, owners, link counts, times, targets, sums and extended attributes of a tree.
DESCRIBE = """find {0} ! -type d -printf '%p %y %m %U %n %s %T@ %l\\n' | sort; find {0} -type d -printf '%p %m %U %T@\\n' | sort
find {0} -type f | sort | xargs -d '\\n' md5sum"""


class Scratch:
    """A shared mount that all may write to. Root has a key, and takes the other way to the same results."""

    def __init__(self, home):
        self.home, self.root = home, home.mount("--multi-user")
        self.root.chmod(0o1777)
        self.program = home.engine.folder.parent / "daos"
        if not self.program.exists():
            shutil.copy(programs() / "daos", self.program)

    def do(self, script, user=ALICE):
        """Runs commands, and lets their tick of history pass."""
        said = self.home.output(self.root, script, user)
        self.home.output(self.root, "sync .")
        time.sleep(0.15)
        return said

    def refuses(self, script, user=BOB, reason="Permission denied"):
        done = self.home.shell(self.root, script, user)
        return done.returncode != 0 and reason in done.stderr

    def command(self, *arguments, user=ALICE):
        return self.home.shell(self.root, f"{self.program} -j filesystem {' '.join(map(str, arguments))}", user)

    def json(self, *arguments, user=ALICE):
        done = self.command(*arguments, user=user)
        assert done.returncode == 0, done.stdout
        return json.loads(done.stdout)["response"]

    def moment(self):
        name = datetime.now(UTC).strftime(".snapshots/@%Y-%m-%dT%H:%M:%S.%fZ")
        time.sleep(0.15)
        return name


@pytest.fixture
def scratch(shared_engine):
    with ExitStack() as mounts:
        yield Scratch(Home(shared_engine, mounts, writes_back=False))


either_way = pytest.mark.parametrize("user", [ALICE, 0], ids=["without a key", "with a key"])


@either_way
@pytest.mark.parametrize("folders", [4, pytest.param(20, marks=pytest.mark.slow)])
def test_one_command_undoes_rm_rf(home, user, folders):
    """The versions of the folder had 46 of its 2,021 entries, because a removal takes many ticks."""
    scratch = Scratch(home)
    scratch.do(
        f"""mkdir -p work/thesis; cd work/thesis
        for folder in $(seq {folders}); do mkdir $folder; (cd $folder; seq 100 | xargs touch; echo $folder >1); done
        head -c 1500000 /dev/urandom >1/2; truncate -s 9M 1/3; echo end >>1/3; chmod 440 1/2; chmod 2750 2
        ln -f 1/1 3/2; ln -sf ../1/1 3/3; rm 3/4; mkfifo 3/4; mv 3/5 '3/a name'; touch -d 2020-02-02 4/1 4"""
    )
    os.setxattr(scratch.root / "work/thesis/1/2", "user.note", b"kept")
    scratch.do("true")
    before = scratch.do(DESCRIBE.format("work/thesis"))
    time.sleep(0.2)
    scratch.do("rm -rf work/thesis; mv work renamed")

    # On a slow machine the removal that has made the tree is a burst of its own.
    rows = scratch.json("removed", "renamed", user=user)["removals"]
    (row,) = (row for row in rows if row["change"] == "removed" and row["burst"] == rows[0]["burst"])
    assert (row["folder"], row["names"], row["source"]) == ("/renamed", ["thesis"], f"/.snapshots/@{row['epoch']}/work/thesis")
    assert row["entries"] >= 101 * folders + 1
    plan = scratch.json("restore", "renamed/thesis", "--dry-run", user=user)
    assert plan["made"] == 101 * folders + 1 and not (scratch.root / "renamed/thesis").exists()
    assert scratch.json("restore", "renamed/thesis", user=user)["left_out"] == []
    scratch.do("mv renamed work")
    assert scratch.do(DESCRIBE.format("work/thesis")) == before
    assert os.getxattr(scratch.root / "work/thesis/1/2", "user.note") == b"kept"
    assert (scratch.root / "work/thesis/1/3").stat().st_blocks * 512 < MIB
    assert scratch.json("restore", "work/thesis", user=user)["made"] == 0


@either_way
def test_each_file_comes_from_before_its_own_removal_and_nothing_is_replaced(scratch, user):
    scratch.do("mkdir -p job/out; echo 1 >job/temporary; echo old >job/kept; echo early >job/out/log; echo moved >job/from")
    scratch.do("rm job/temporary job/kept; mv job/from elsewhere")
    scratch.do("echo late >job/out/log; echo new >job/kept; echo 2 >job/temporary")
    scratch.do("rm job/out/log job/temporary")
    assert [row["names"] for row in scratch.json("removed", "job", user=user)["removals"]] == [["kept", "temporary"]]
    assert len(scratch.json("removed", "-r", "job", user=user)["removals"]) == 2
    assert scratch.json("restore", "job", "--to", "copy", user=user)["made"] == 5
    assert scratch.json("restore", "job", user=user)["made_paths"] == ["/job/out/log", "/job/temporary"]
    assert scratch.do("cat job/kept job/out/log job/temporary copy/kept; ls job").split() == [
        *["new", "late", "2", "old"],
        *["kept", "out", "temporary"],
    ]


@either_way
def test_parts_of_a_removed_tree_come_back_one_after_the_other(scratch, user):
    scratch.do(
        "mkdir -p a/b; echo c >a/b/c; echo d >a/b/d; ln a/b/d a/b/b; echo e >a/e; chmod 750 a/b; touch -d 2020-02-02 a a/b"
    )
    before = scratch.do(DESCRIBE.format("a"))
    scratch.do("rm -r a")
    assert scratch.json("restore", "a/b/c", user=user)["made_paths"] == ["/a", "/a/b", "/a/b/c"]
    assert scratch.json("restore", "a/b/d", user=user)["made_paths"] == ["/a/b/d"]
    assert scratch.json("restore", "a", user=user)["made_paths"] == ["/a/b/b", "/a/e"]
    assert scratch.do(DESCRIBE.format("a")) == before
    assert "no such removal" in scratch.command("restore", "never", user=user).stdout


@either_way
@pytest.mark.parametrize(
    "mistake",
    [
        "head -c 300000 /dev/zero >file",
        "echo new >new; mv new file",
        "exec 3>file; sleep 0.3; echo a >&3; sleep 0.3; echo b >&3; sleep 0.3; head -c 9000 /dev/zero >&3",
        "echo new >file; sleep 0.3; chmod 600 file",
    ],
    ids=["saved over", "renamed over", "written slowly", "chmod afterwards"],
)
def test_a_file_gets_its_previous_content(scratch, user, mistake):
    scratch.do("echo oldest >file")
    before = scratch.do("head -c 200000 /dev/urandom >file; md5sum <file")
    moment = scratch.moment()
    scratch.do(mistake)
    assert scratch.do(f"cp {moment}/file copy; md5sum <copy") == before
    assert 200000 in [version["entry"]["size"] for version in scratch.json("versions", "file", user=user)["versions"]]
    done = scratch.json("restore", "file", user=user)
    assert done["replaced_paths"] == ["/file"] and scratch.do("md5sum <file") == before
    scratch.json("restore", "file", "--epoch", done["before"], user=user)
    assert scratch.do("md5sum <file") != before and sorted(os.listdir(scratch.root)) == ["copy", "file"]


@either_way
def test_what_was_moved_and_removed_at_once_comes_back_by_its_old_path(scratch, user):
    scratch.do("mkdir folder; echo 1 >folder/early; echo text >file")
    scratch.do("echo 2 >folder/late")
    scratch.do("""python3 -c 'import os; os.rename("file", "old"); os.unlink("old")'; mv folder away""")
    for path in "file", "folder":
        scratch.json("restore", path, user=user)
    assert scratch.do("cat file folder/*").split() == ["text", "1", "2"]


@either_way
def test_the_names_of_one_file_get_its_last_content(scratch, user):
    scratch.do("mkdir pair; echo early >pair/a; ln pair/a pair/b")
    scratch.do("rm pair/a")
    scratch.do("echo later >pair/b")
    scratch.do("rm pair/b")
    scratch.json("restore", "pair", user=user)
    assert scratch.do("cat pair/a pair/b; stat -c %h pair/a").split() == ["later", "later", "2"]


@either_way
def test_a_burst_that_cannot_be_undone_is_not_taken_for_another(scratch, user):
    scratch.do("mkdir notes; touch notes/old notes/new notes/gone")
    scratch.do("mv notes/new notes/old")
    scratch.do("rm notes/gone")
    _, replaced = (row["burst"] for row in scratch.json("removed", "notes", user=user)["removals"])
    assert "has replaced files" in scratch.command("restore", "notes", "--burst", replaced, user=user).stdout
    assert "has no burst" in scratch.command("restore", "notes", "--burst", replaced - 60_000, user=user).stdout
    assert os.listdir(scratch.root / "notes") == ["old"]


@either_way
def test_a_folder_that_was_closed_within_a_burst_comes_back_closed(scratch, user):
    scratch.do("mkdir -m 755 private; touch private/temporary private/secret")
    scratch.do("rm private/temporary")
    scratch.do("chmod 700 private")
    scratch.do("rm -r private")
    scratch.json("restore", "private", user=user)
    assert scratch.do("stat -c %a private") == "700"


def test_what_a_newcomer_types(scratch):
    scratch.do("mkdir -p tmp a/b; echo text >a/b/file; touch a/$(printf 'bad\\377') tmp/new tmp/old")
    scratch.do("mv tmp/new tmp/old")
    assert "tmp/old was replaced" in scratch.command("restore", "tmp").stdout
    assert "is not on the mount" in scratch.command("restore", "tmp/old", "--to", "/tmp/old").stdout
    said = scratch.do(f"cd a/b; rm -r {scratch.root}/a; sleep 0.2; {scratch.program} -j filesystem restore ..")
    assert b"/a/bad\xff".hex() in json.loads(said)["response"]["made_paths_hex"]
    listed = scratch.do(f"{scratch.program} filesystem removed .")
    assert f" {scratch.root}/a " in listed and "//" not in listed


def test_a_link_tells_nothing_of_the_names_in_a_closed_folder(scratch):
    scratch.do("mkdir -m 700 closed closed/there")
    scratch.do("mkdir his; touch his/file; ln -s closed/there/../../his link", BOB)
    for path in "link/file", "closed/there/../../his/file":
        assert scratch.command("versions", path, user=BOB).returncode == 1


def test_a_named_moment_or_snapshot_needs_no_key(scratch):
    scratch.do("mkdir -p tree/deep; echo 1 >tree/same; echo 2 >tree/changed; echo 3 >tree/deep/gone; ln tree/same tree/twin")
    before, moment = scratch.do(DESCRIBE.format("tree")), scratch.moment()
    scratch.home.engine.run("daos", "container", "create-snap", "tank", scratch.home.label, "--snap", "monday")
    for named in ["--at", moment.split("@")[1]], ["--snap", "monday"]:
        scratch.do("echo 9 >tree/changed; rm -r tree/deep tree/twin; chmod 700 tree")
        done = scratch.json("restore", "tree", *named)
        assert (done["made"], sorted(done["replaced_paths"])) == (3, ["/tree", "/tree/changed"])
        assert scratch.do(DESCRIBE.format("tree")) == before
        assert [scratch.json("restore", "tree", *named)[key] for key in ("made", "replaced")] == [0, 0]


@pytest.mark.parametrize("mode", ["664", "777"])
def test_the_past_opens_nothing_to_another_user(scratch, mode):
    """A snapshot shows the modes of its time, so a `chmod 700` closed nothing in it. Moments must not do that on every mount."""
    scratch.do(
        f"mkdir -m 777 hers hers/sub; echo secret | tee hers/file hers/gone hers/sub/gone; chmod {mode} hers/file hers/gone; ln -s to hers/link"
    )
    os.setxattr(scratch.root / "hers/file", "user.note", b"secret")
    epoch = scratch.home.engine.json("daos", "container", "create-snap", "tank", scratch.home.label, "--snap", "open")["epoch"]
    past = f".snapshots/@{epoch}/hers"
    scratch.do("rm -r hers/gone hers/sub")
    for closing in "true", "chmod 700 hers", "rm -r hers":
        scratch.do(closing)
        assert scratch.do(f"cat .snapshots/open/hers/file {past}/file {past}/gone; ls {past}").count("secret") == 3
        assert scratch.do("cat .snapshots/open/hers/file", BOB) == "secret"
        getxattr = f'python3 -c \'import os; os.getxattr("{past}/file", "user.note")\''
        for read in f"cat {past}/file", f"cat {past}/gone", f"ls {past}", f"ls {past}/sub", getxattr:
            assert scratch.refuses(read), read
        assert scratch.do(f"stat -c %s {past}/file; readlink {past}/link", BOB).split() == ["7", "to"]
        assert scratch.json("removed", "-r", ".", user=BOB)["removals"] == []
        for command in ["restore", "hers", "--to", "his"], ["restore", "hers/gone", "--to", "his"], ["versions", "hers/gone"]:
            assert scratch.command(*command, user=BOB).returncode == 1, command
        stolen = scratch.command("restore", "hers/file", "--to", "his", "--at", "now", user=BOB)
        assert stolen.returncode == 1 and not (scratch.root / "his").exists()
        scratch.home.engine.run("dfuse", "--upgrade", scratch.root)


def test_a_file_that_was_given_away_is_closed_to_both_owners(scratch):
    scratch.do("mkdir given; echo hers >given/file; echo hers >given/gone")
    moment = scratch.moment()
    scratch.do("rm given/gone")
    scratch.do(f"chown -R {BOB} given; mv given moved", 0)
    for user in ALICE, BOB:
        assert scratch.refuses(f"cat {moment}/given/file", user) and scratch.refuses(f"ls {moment}/given", user)
    assert scratch.json("removed", "moved", user=BOB)["removals"] == []
    assert scratch.do(f"cat {moment}/given/file", 0) == "hers"


def test_the_files_of_others_in_her_folder_are_named_and_left_out(scratch):
    scratch.do("mkdir -m 777 team; echo hers >team/hers")
    scratch.do("echo his >team/his", BOB)
    scratch.do("rm -rf team")
    done = scratch.command("restore", "team")
    assert done.returncode == 1 and [one["path"] for one in json.loads(done.stdout)["response"]["left_out"]] == ["/team/his"]
    assert os.listdir(scratch.root / "team") == ["hers"]


def test_only_fixed_moments_of_the_history_are_folders(scratch):
    scratch.do("echo text >file")
    moment = scratch.moment()
    with open(scratch.root / moment / "file") as kept:
        scratch.home.engine.run("dfuse", "--upgrade", scratch.root)
        assert kept.read() == "text\n"
    assert os.listdir(scratch.root / ".snapshots") == []
    for name in "@", "@now", "@yesterday", "@2027-01-05", "@2999-01-01T00:00:00Z", "@18446744073709551615", "@-1":
        assert scratch.refuses(f"ls .snapshots/{name}", 0, "No such file"), name
    assert not os.path.exists(scratch.root / ".snapshots/@1")
    assert scratch.refuses(f"touch {moment}/new", 0, "Read-only")
    scratch.do("echo more >>file")
    other = scratch.moment()
    scratch.do("echo more >>file")
    # Without history a version begins with the present, and an idle target stops aggregating behind its last change.
    newest = scratch.json("versions", "file")["versions"][0]["epoch"]
    scratch.do("echo more >>file")
    scratch.home.engine.run("daos", "container", "set-prop", "tank", scratch.home.label, "--properties", "history:none")
    query = ("daos", "container", "query", "tank", scratch.home.label)
    wait_until("the moment has expired", lambda: scratch.home.engine.json(*query)["space"]["oldest"] >= newest)
    assert scratch.refuses(f"cat {other}/file", ALICE, "Stale file handle")
    assert "history:none" in scratch.command("restore", "file", "--at", other.split("@")[1]).stdout


@pytest.mark.slow
@either_way
def test_a_spread_folder_comes_back_although_restores_are_killed_and_run_at_once(scratch, user):
    scratch.do("mkdir many; cd many; seq 6000 | xargs touch; for name in $(seq 50); do echo $name >$name; done")
    before = scratch.do("cd many; ls | wc -l; cat $(seq 50)")
    scratch.do("rm -r many")
    command = [scratch.program, "filesystem", "restore", "many"]
    options = {"cwd": scratch.root, "env": scratch.home.engine.environment, "user": user, "group": user, "extra_groups": []}
    killed = subprocess.Popen(command, **options)
    wait_until("it has begun", lambda: (scratch.root / "many/1").exists())
    killed.kill()
    killed.wait()
    assert [one.wait(120) for one in [subprocess.Popen(command, **options) for _ in range(2)]] == [0, 0]
    assert scratch.do("cd many; ls -A | wc -l; cat $(seq 50)") == before


@pytest.mark.slow
@either_way
def test_an_earlier_burst_is_named_and_can_be_chosen(scratch, user):
    scratch.do("mkdir notes; touch notes/first notes/second")
    scratch.do("rm notes/first; sleep 10.2; rm notes/second")
    done = scratch.json("restore", "notes", user=user)
    assert done["made_paths"] == ["/notes/second"]
    assert [row["burst"] for row in scratch.json("removed", "notes", user=user)["removals"]] == [
        done["epoch"],
        done["earlier_burst"],
    ]
    assert scratch.json("restore", "notes", "--burst", done["earlier_burst"], user=user)["made_paths"] == ["/notes/first"]
