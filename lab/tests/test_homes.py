"""Homes that autofs mounts on demand, with the commands of docs/homes.md. The tests follow each other on the same system."""

import shlex

from conftest import guide, until

USERS = ["alice", "bob"]
MOUNTED = "findmnt -rno TARGET -t fuse.dfuse || true"
# Writes through a descriptor that stays open, and syncs nothing.
LAST_WORDS = "cd /home/alice; exec 3>last; trap 'seq 20000 >&3; exit' TERM; while true; do sleep 1; done"


def as_user(machine, user, script, check=True):
    """Unlike `machine.run`, it does not enter the user's home first."""
    return machine.run(f"cd /; setpriv --reuid {user} --regid {user} --init-groups bash -ec {shlex.quote(script)}", check=check)


def test_a_home_appears_on_first_use(machine):
    make_pool, make_home, _accept, mount_on_demand = guide("homes.md")
    machine.run(f"""id bob || useradd bob
        dmg system init --yes --targets 1 --drives {machine.drive_path(0)}
        systemctl enable --now daos-engine; dmg storage format""")
    until(machine, "dmg pool list")
    machine.run(make_pool)
    for user in USERS:
        machine.run(f"user={user}\n{make_home}")
    # With write-back, so that the later tests find buffered changes.
    machine.run(mount_on_demand.replace("multi-user", "multi-user,write-back"))
    assert not machine.run(MOUNTED).stdout
    for user in USERS:
        as_user(machine, user, f"echo of {user} >/home/{user}/note")
        assert machine.run(f"stat -c '%U %a' /home/{user}/").stdout == f"{user} 700\n"
    assert machine.run(MOUNTED).stdout.split() == ["/home/alice", "/home/bob"]
    assert as_user(machine, "alice", "daos filesystem cat daos://homes/alice/note").stdout == "of alice\n"


def test_others_are_kept_out(machine):
    assert "Permission denied" in as_user(machine, "bob", "cat /home/alice/note", check=False).stderr
    for command in ["filesystem cat daos://homes/alice/note", "container destroy -f homes alice", "container create homes carol"]:
        assert as_user(machine, "bob", f"daos {command}", check=False).returncode == 1


def test_other_names_mount_nothing(machine):
    uuid = machine.run("daos container list homes | grep alice | grep -Eo '[0-9a-f-]{36}'").stdout.strip()
    odd = ["al\\ice", '"alice"', "alice -ro", "alice,ro", "$(touch made)", "`touch made`", "a;touch made", "a';touch made;'"]
    for name in ["carol", ".git", "-f", uuid, *odd]:
        done = as_user(machine, "bob", f"timeout 50 ls {shlex.quote(f'/home/{name}/')}", check=False)
        assert "No such file" in done.stderr, name
    machine.run("test ! -e /made; test ! -e /root/made; test ! -e /home/made/")
    assert machine.run(MOUNTED).stdout.split() == ["/home/alice", "/home/bob"]


def test_a_label_makes_no_home_of_another_account(machine):
    as_user(machine, "bob", "daos container set-prop homes bob --properties label:www-data")
    assert "No such file" in as_user(machine, "bob", "timeout 50 ls /home/www-data/", check=False).stderr
    assert "quota" in as_user(machine, "bob", "daos container set-owner --user www-data homes www-data", check=False).stderr
    as_user(machine, "bob", "daos container set-prop homes www-data --properties label:bob")


def test_a_home_in_use_outlives_a_restart_of_autofs(machine):
    machine.run("""cd /home/alice; exec 3>open; echo before >&3
        sed -i s/--timeout=600/--timeout=4/ /etc/auto.master.d/homes.autofs; systemctl restart autofs
        echo after >&3; exec 3>&-""")
    assert machine.run("cat /home/alice/open").stdout == "before\nafter\n"


def test_an_idle_home_expires_with_all_its_data(machine):
    # The signal makes autofs unmount at once, while the mount still has gathered data.
    machine.run("seq 200000 >/home/bob/gathered; systemctl kill --kill-whom=main --signal=USR1 autofs")
    until(machine, f'test -z "$({MOUNTED})" && ! pgrep -x dfuse')
    machine.run("seq 200000 | cmp - <(daos filesystem cat daos://homes/bob/gathered)")
    as_user(machine, "bob", "seq 200000 | cmp - /home/bob/gathered")


def test_a_home_whose_process_was_killed_comes_back(machine):
    machine.run("cd /home/bob; kill -KILL $(pgrep -f '^[^ ]*dfuse .*homes/bob')")
    until(machine, f"! ({MOUNTED}) | grep bob")
    assert as_user(machine, "bob", "cat /home/bob/note").stdout == "of bob\n"


def test_a_shutdown_stores_what_a_home_has_gathered(lab, machine):
    machine.run(f"systemd-run --uid alice -p After=systemd-user-sessions.service bash -c {shlex.quote(LAST_WORDS)}")
    until(machine, "test -e /home/alice/last")
    machine.shut_down()
    lab.start([machine])
    until(machine, "systemctl is-active autofs && daos container list homes")
    as_user(machine, "alice", "seq 20000 | cmp - /home/alice/last")
