"""A user gave her container the name of another account, and autofs mounted it as that account's home."""

import pwd
import shutil
from contextlib import ExitStack

import pytest
from cluster import REPOSITORY, wait_until
from mounts import Home

MALLORY = 61001
# Accounts that every Debian has.
DAEMON, NOBODY = (pwd.getpwnam(name).pw_uid for name in ("daemon", "nobody"))


@pytest.fixture
def home(shared_engine):
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=False)


def give(home, owner):
    engine = home.engine
    engine.run("dmg", "container", "set-owner", "--user", 0, "tank", home.label)
    entries = "A::OWNER@:rwtTaAo\nA::root@:rwa\n"
    engine.run("daos", "container", "overwrite-acl", "--acl-file", "/dev/stdin", "tank", home.label, input=entries)
    engine.run("dmg", "container", "set-owner", "--user", owner, "tank", home.label)


def mount_by_helper(home, place, options="multi-user", account=""):
    """Mounts as autofs does, and unmounts. /home, /srv and the line `account` of /etc/passwd exist only for this call."""
    script = f"""umount --all --lazy --no-canonicalize --types fuse.dfuse || true
        mount -t tmpfs none /home; mount -t tmpfs none /srv; mkdir {place}
        (cat /etc/passwd; echo {account}) >/srv/passwd; mount --bind /srv/passwd /etc/passwd
        DAOS_IN_SCOPE=yes sh {REPOSITORY}/engine/package/mount.daos tank/{home.label} {place} -o {options}
        umount {place}"""
    return home.engine.run("unshare", "--mount", "--propagation", "private", "sh", "-ec", script, check=False)


def test_the_home_of_an_account_must_be_its_own_or_roots(home):
    give(home, MALLORY)
    for place, options, account, resident in [
        ("/home/daemon", "multi-user", "", DAEMON),
        ("/home/robert", "multi-user", "bob:x:61002:100::/home/robert/:/bin/sh", 61002),
        ("/srv/daemon", "multi-user,home", "", DAEMON),
    ]:
        refused = mount_by_helper(home, place, options, account)
        assert refused.returncode == 1
        assert f"{place} is the home of user {resident}, but tank/{home.label} belongs to user {MALLORY}" in refused.stderr
    for place, options in [("/home/thesis", "multi-user"), ("/srv/daemon", "multi-user"), ("/home/daemon", "nohome")]:
        assert mount_by_helper(home, place, options).returncode == 0, place
    for owner in (DAEMON, 0):
        give(home, owner)
        done = mount_by_helper(home, "/home/daemon")
        assert done.returncode == 0 and "admits others" not in done.stderr, done.stderr


def test_dfuse_checks_a_folder_in_home_by_default(home):
    """So does a line of /etc/fstab. A folder further down may have any name."""
    give(home, MALLORY)
    script = f"""umount --all --lazy --no-canonicalize --types fuse.dfuse || true
        mount -t tmpfs none /home; mkdir -p "$0"; dfuse tank/{home.label} "$0" "$@"; umount "$0"
        """
    for words, status in [(["/home/daemon"], 1), (["/home/daemon", "-o", "nohome"], 0), (["/home/mallory/daemon"], 0)]:
        done = home.engine.run("unshare", "--mount", "sh", "-ec", script, *words, check=False)
        assert (done.returncode, "is the home of user" in done.stderr) == (status, bool(status)), done.stderr


def test_a_project_of_root_is_no_home(home):
    """Each of its writers can give it the name of an account."""
    give(home, 0)
    for writer, status in [(DAEMON, 0), (MALLORY, 1)]:
        home.engine.run("daos", "container", "update-acl", "--entry", f"A::{writer}@:rw", "tank", home.label)
        done = mount_by_helper(home, "/home/daemon")
        assert (done.returncode, "other users can change it" in done.stderr) == (status, bool(status))


def test_an_evicted_home_does_not_open_the_next_holder_of_its_label(engine, folder):
    place = folder / "nobody"
    place.mkdir()
    with ExitStack() as mounts:
        first, second = Home(engine, mounts, writes_back=False), Home(engine, mounts, writes_back=False)
        engine.run("daos", "filesystem", "put", f"daos://tank/{second.label}/planted", input="key")
        give(first, NOBODY)
        give(second, MALLORY)
        engine.run("dfuse", "--home", f"tank/{first.label}", place)
        mounts.callback(engine.run, "umount", "--lazy", place)
        engine.run("daos", "container", "set-prop", "tank", first.label, "--properties", "label:renamed")
        engine.run("daos", "container", "set-prop", "tank", second.label, "--properties", f"label:{first.label}")
        engine.run("dmg", "pool", "evict", "tank")

        def is_refused():
            done = engine.run("cat", place / "planted", check=False)
            assert done.returncode != 0
            return "not permitted" in done.stderr

        wait_until("the mount has tried to open the label again", is_refused, 60)


def test_a_gift_is_no_home_until_it_is_accepted(engine, folder):
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=False)
        give(home, MALLORY)
        engine.run("dmg", "pool", "update-acl", "--entry", "A::EVERYONE@:r", "tank")
        program = shutil.copy(engine.programs / "daos", folder)
        given = home.shell(folder, f"{program} container set-owner --user {DAEMON} tank {home.label}", MALLORY)
        assert given.returncode == 0, given.stderr
        refused = mount_by_helper(home, "/home/daemon")
        assert refused.returncode == 1 and f"has its owner or label from user {MALLORY}" in refused.stderr
        engine.run(*refused.stderr.split("accept it: ")[1].splitlines()[0].split())
        assert mount_by_helper(home, "/home/daemon").returncode == 0


def test_a_default_quota_keeps_a_user_from_giving_her_container_to_the_account(engine, folder):
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=False)
        give(home, MALLORY)
        engine.run("dmg", "pool", "update-acl", "--entry", "A::EVERYONE@:r", "tank")
        engine.run("dmg", "pool", "set-quota", "tank", "--default-user", "100MiB")
        program = shutil.copy(engine.programs / "daos", folder)
        for owner in (DAEMON, 0):
            refused = home.shell(folder, f"{program} container set-owner --user {owner} tank {home.label}", MALLORY)
            assert refused.returncode == 1 and "quota" in refused.stderr
