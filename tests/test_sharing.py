"""The commands of docs/sharing.md and a home of docs/homes.md, and what their users can do afterwards.

Accounts and mounts exist only in a namespace of the test.
"""

import re
import shlex
import shutil
import subprocess
import sys

import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS, wait_until

USERS = {"root": 0, "alice": 61001, "bob": 61002}
GROUP = 62000
SECRET = "the plans of alice"


class Site:
    """A machine with the users of the page. Alice and Bob have the same group."""

    def __init__(self, cluster, folder, holder):
        self.cluster, self.folder, self.holder = cluster, folder, holder

    def run(self, user, script, check=True):
        ids = [f"--setuid={USERS[user]}", f"--setgid={GROUP}"] if USERS[user] else []
        own = self.folder / user
        environment = {**self.cluster.environment, "HOME": str(own), "PYTHONPATH": str(self.folder / "site")}
        environment["PATH"] = f"{self.folder / 'bin'}:/usr/sbin:/usr/bin:/sbin:/bin"
        command = ["nsenter", f"--target={self.holder.pid}", "--mount", *ids, "bash", "-ec", f"cd {own}\n{script}"]
        return self.cluster.run(*command, check=check, env=environment)


@pytest.fixture
def site(cluster, folder, python_site):
    cluster.start(1)
    for name, uid in {**USERS, "bin": 0, "home": 0, "srv": 0}.items():
        (folder / name).mkdir()
        shutil.chown(folder / name, uid)
    # The folders of the build and of pytest may be closed to other users.
    programs = [cluster.programs / name for name in ("daos", "dmg", "dfuse")]
    if cluster.run("ln", *programs, folder / "bin", check=False).returncode != 0:
        cluster.run("cp", *programs, folder / "bin")
    shutil.copytree(python_site / "daos", folder / "site/daos")
    (folder / "passwd").write_text("".join(f"{name}:x:{uid}:{uid and GROUP}::/:/bin/sh\n" for name, uid in USERS.items()))
    (folder / "group").write_text(f"root:x:0:\nusers:x:{GROUP}:\n")
    binds = "".join(
        f"mount --bind {folder}/{path.split('/')[-1]} /{path}\n" for path in ("etc/passwd", "etc/group", "home", "srv")
    )
    # Copies of the mounts of other tests would keep those from ending.
    script = f"umount --all --lazy --no-canonicalize --types fuse.dfuse || true\n{binds}echo ready; cat"
    command = ["unshare", "--mount", "--propagation", "private", "sh", "-ec", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        site = Site(cluster, folder, holder)
        yield site
        site.run("root", "umount /home/alice /srv/scratch", check=False)
        holder.communicate(timeout=TIMEOUT_SECONDS)


def python(code):
    program = shutil.which("python3", path="/usr/bin") or sys.executable
    return shlex.join([program, "-c", f"import daos; pool = daos.connect().pool('tank'); {code}"])


def ways_into(container, mount):
    """Each command that would show the file `plans`, or open the way to it."""
    url, named = f"daos://tank/{container}", f"tank {container}"
    return [
        f"cat {mount}/plans",
        f"ln {mount}/plans {mount}/mine",
        f"chmod 644 {mount}/plans",
        f"mv {mount}/plans {mount}/mine",
        f"cat {mount}/.snapshots/monday/plans",
        f"daos filesystem cat {url}/plans",
        f"daos filesystem copy {url} stolen",
        f"daos filesystem list {url}",
        f"daos filesystem du {url}",
        f"daos filesystem find {url}",
        f"daos filesystem find {url} --name '*' --delete",
        f"daos filesystem changes {url} --since 0",
        f"daos filesystem verify {url}",
        f"daos container send {named} --snap monday --output stream",
        f"daos container update-acl --entry A::bob@:r {named}",
        f"daos container set-owner --user bob {named}",
        f"daos container set-prop {named} --properties s3:on",
        f"daos container destroy --force {named}",
        f"dmg container set-owner --user bob {named}",
        f"mkdir -p mine; dfuse --read-only tank/{container} mine",
        f"mkdir -p mine; dfuse --snapshot monday tank/{container} mine",
        python(f"print(bytes(pool.open({container!r}).mount().read('/plans')))"),
    ]


def blocks_of(page):
    """The blocks of commands on a page, each after the comment that leaves it out, if it has one."""
    text = (REPOSITORY / "docs" / page).read_text()
    return re.findall(r"^(<!-- not run: [^\n]*\n)?```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def home_of_alice():
    """The recipe for a home, in the pool `tank` and without autofs."""
    [recipe] = [commands for _, commands in blocks_of("homes.md") if "overwrite-acl" in commands]
    return f"""user=alice
        {recipe.replace("homes", "tank")}
        mkdir /home/alice
        dfuse --multi-user tank/alice /home/alice
        daos container set-prop tank alice --properties s3:on"""


@pytest.mark.slow
def test_the_page_keeps_users_apart(site):
    page = "".join(commands for is_left_out, commands in blocks_of("sharing.md") if not is_left_out)
    typed = site.run("root", page + home_of_alice())
    assert "dfuse" not in typed.stderr
    assert "50.0 MiB" in site.run("bob", "daos filesystem quota /srv/scratch").stdout

    site.run("alice", f"echo {SECRET} >/home/alice/plans; umask 077; echo {SECRET} >/srv/scratch/plans")
    site.run("root", "for name in alice scratch; do daos container create-snap tank $name --snap monday; done")
    site.run("bob", "echo mine >/srv/scratch/bobs; daos container list tank")
    assert site.run("alice", "daos filesystem cat daos://tank/alice/plans; cat /srv/scratch/bobs").stdout == f"{SECRET}\nmine\n"
    assert SECRET in site.run("alice", ways_into("alice", "/home/alice")[-1]).stdout
    assert re.search(r"19 B +1 +0 +alice\n5 B +1 +0 +bob\n", site.run("root", "daos filesystem du /srv/scratch --by user").stdout)

    general = ["dmg pool update-acl --entry A::bob@:rw tank", "dmg user add alice", "dmg user s3-key alice"]
    for way in [*ways_into("alice", "/home/alice"), *ways_into("scratch", "/srv/scratch"), *general]:
        done = site.run("bob", way, check=False)
        assert done.returncode == 1 and SECRET not in done.stdout, (way, done)
        assert re.search("permi|denied|may |administrator", done.stderr, re.IGNORECASE), (way, done.stderr)
    search = f"grep -rlsF '{SECRET}' {site.cluster.folder}"
    assert site.run("root", search).stdout
    assert not site.run("bob", search, check=False).stdout
    assert site.run("alice", "cat /home/alice/plans /srv/scratch/plans").stdout == f"{SECRET}\n" * 2

    site.run("root", "dmg pool set-quota tank --container scratch 1MiB")
    assert "No space" in site.run("bob", "dd if=/dev/zero of=/srv/scratch/huge bs=64K count=99 oflag=sync", check=False).stderr
    # The file of the failed write can count as in use at first.
    purge = "daos filesystem find /srv/scratch --user bob --delete"
    wait_until("the purge keeps nothing", lambda: "kept" not in site.run("root", purge).stderr, 20)
    assert site.run("root", "ls /srv/scratch").stdout == "plans\n"

    # What the page warns of.
    site.run("root", "daos container update-acl --entry A::bob@:r tank scratch; umount /srv/scratch")
    assert f"this mount: A::{USERS['bob']}@:r. " in site.run("root", "dfuse --multi-user tank/scratch /srv/scratch").stderr
    assert SECRET in site.run("bob", "daos filesystem cat daos://tank/scratch/plans").stdout
