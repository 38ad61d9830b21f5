"""Access lists with real users. The kernel and keys report their groups; no account is created."""

import json
import os
import shutil

import pytest

ALICE, BOB, PHYSICS = 61001, 61002, 62000
GROUPS_MAX = 512
# The last of them is the one that the lists name.
MOST_GROUPS = list(range(PHYSICS - GROUPS_MAX + 1, PHYSICS + 1))


@pytest.fixture
def run_as(folder):
    """Runs `daos` or `dmg` as a user. The build folder may be closed to other users, so they get their own links."""

    def run(system, uid, groups, program, *arguments, check=True, **variables):
        reachable = folder / program
        if not reachable.exists():
            try:
                os.link(system.programs / program, reachable)
            except OSError:
                shutil.copy(system.programs / program, reachable)
        environment = {**system.environment, "HOME": str(folder), **variables}
        if "DAOS_AGENT_FILE" in variables:
            del environment["DAOS_DIR"]
        options = {"user": uid, "group": uid, "extra_groups": groups, "cwd": folder, "env": environment}
        return system.run(reachable, *arguments, check=check, **options)

    return run


def refusal(done):
    assert done.returncode == 1, done
    return done.stderr


def client_file(cluster, name, local_ranks):
    """The view from a machine that has only the engines of `local_ranks`: it reaches the others over loopback TCP."""
    system = json.loads((cluster.folder / "daos.json").read_text())
    for rank in system["ranks"]:
        for target in rank["targets"]:
            if rank["rank"] not in local_ranks:
                target["addresses"] = [address for address in target["addresses"] if not address.startswith("local")]
    path = cluster.folder.parent / name
    path.write_text(json.dumps(system))
    return str(path)


def test_local_users(cluster, run_as):
    cluster.start(1)
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    cluster.run("dmg", "pool", "update-acl", "-e", f"A::{ALICE}@:rc", "-e", f"A:G:{PHYSICS}@:r", "tank")

    def alice(*arguments, check=True):
        return run_as(cluster, ALICE, [], "daos", *arguments, check=check)

    def bob(*arguments, groups=(PHYSICS,), check=True):
        return run_as(cluster, BOB, groups, "daos", *arguments, check=check)

    # `c` creates, and `r` on the pool with `rw` on the container writes.
    alice("container", "create", "--type", "POSIX", "tank", "home")
    assert "lacks permission c" in refusal(bob("container", "create", "tank", "other", check=False))
    alice("container", "update-acl", "-e", f"A:G:{PHYSICS}@:rw", "tank", "home")
    bob("filesystem", "mkdir", "daos://tank/home/results")
    assert "lacks permission r" in refusal(bob("container", "list", "tank", groups=[], check=False))
    assert "lacks permission d" in refusal(bob("container", "destroy", "tank", "home", check=False))

    assert "home" in bob("container", "list", "tank", groups=MOST_GROUPS).stdout
    too_many = bob("container", "list", "tank", groups=[*MOST_GROUPS, PHYSICS + 1], check=False)
    assert "513 supplementary groups are more than the limit of 512" in refusal(too_many)

    # The owner gives the container away, with its root folder.
    assert "lacks permission o" in refusal(bob("container", "set-owner", "-u", BOB, "tank", "home", check=False))
    given = json.loads(alice("-j", "container", "set-owner", "-u", BOB, "-g", PHYSICS, "tank", "home").stdout)
    assert given["response"] == {"container": "home", "owner": {"uid": BOB, "gid": PHYSICS}, "root_changed": True}
    root = json.loads(bob("-j", "filesystem", "stat", "daos://tank/home/").stdout)["response"]
    assert (root["uid"], root["gid"]) == (BOB, PHYSICS)
    assert "lacks permission t" in refusal(alice("container", "query", "tank", "home", check=False))

    # Root changes the list after taking the container over, and destroys it through the pool's `d`.
    change = ["container", "update-acl", "-e", f"A::{ALICE}@:t", "tank", "home"]
    assert "dmg container set-owner" in refusal(cluster.run("daos", *change, check=False))
    take = ["container", "set-owner", "--user", ALICE, "tank", "home"]
    assert "may not manage" in refusal(run_as(cluster, ALICE, [], "dmg", *take, check=False))
    taken = cluster.json("dmg", "container", "set-owner", "--user", "root@", "tank", "home")
    assert taken["owner"] == {"uid": 0, "gid": PHYSICS}
    cluster.run("daos", *change)
    alice("container", "get-prop", "tank", "home")
    cluster.run("dmg", "cont", "set-owner", "--user", BOB, "tank", "home")
    cluster.run("daos", "container", "destroy", "tank", "home")
    assert cluster.json("daos", "container", "list", "tank")["containers"] == []


@pytest.mark.slow
def test_groups_in_keys(cluster, run_as, folder):
    cluster.start(2)
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    cluster.run("dmg", "pool", "update-acl", "-e", f"A:G:{PHYSICS}@:r", "tank")
    listing = ["daos", "container", "list", "tank"]

    # Engine 1 gives its local client a key, with which the client reaches the services on engine 0.
    beside = client_file(cluster, "beside.json", [1])
    run_as(cluster, BOB, MOST_GROUPS, *listing, DAOS_AGENT_FILE=beside)
    assert "lacks permission r" in refusal(run_as(cluster, BOB, [], *listing, check=False, DAOS_AGENT_FILE=beside))

    remote = client_file(cluster, "remote.json", [])

    def with_key(key):
        # The process is in the group, but over the network only the key counts.
        (folder / "key").write_text(key)
        return run_as(cluster, BOB, [PHYSICS], *listing, check=False, DAOS_AGENT_FILE=remote, DAOS_KEY_FILE="key")

    # By default the key holds the groups of the account. Only this one process sees the extra group.
    (folder / "group").write_text(f"physics:x:{PHYSICS}:nobody\n")
    add = 'mount --bind "$0" /etc/group && exec dmg -j user add nobody'
    added = json.loads(cluster.run("unshare", "--mount", "sh", "-c", add, folder / "group").stdout)["response"]
    assert added["groups"] == [PHYSICS]
    assert with_key(added["key"]).returncode == 0
    plain = cluster.json("dmg", "user", "add", "--no-groups", "nobody")["key"]
    assert "lacks permission r" in refusal(with_key(plain))

    groups = ",".join(map(str, MOST_GROUPS))
    assert with_key(cluster.json("dmg", "user", "add", "--groups", groups, "nobody")["key"]).returncode == 0
    refused = cluster.run("dmg", "user", "add", "--groups", f"{groups},{PHYSICS + 1}", "nobody", check=False)
    assert "limit of 512" in refusal(refused)


def test_the_key_of_root_does_not_format(cluster, run_as, folder):
    cluster.start(2)
    (folder / "key").write_text(cluster.json("dmg", "user", "add", "root")["key"])
    remote = {"DAOS_AGENT_FILE": client_file(cluster, "remote.json", []), "DAOS_KEY_FILE": "key"}
    run_as(cluster, 0, [], "dmg", "pool", "list", **remote)
    assert "from the same node" in refusal(run_as(cluster, 0, [], "dmg", "storage", "format", check=False, **remote))
    # From a PID namespace of its own the engine's machine is still the same one.
    assert "formatted already" in refusal(cluster.run("unshare", "--pid", "--fork", "dmg", "storage", "format", check=False))
    run_as(cluster, 0, [], "dmg", "system", "stop", **remote)
