"""The client package is upgraded under homes of autofs and under an NFS client."""

import json
import shlex
import shutil

import pytest
from conftest import blank_machines, guide, until

SHARED = "/mnt/daos/tank/shared"
# It keeps a file open and locked, and another one in a folder that it has entered. Any failed call ends it.
WRITER = """cd {folder}; mkdir -p work; cd work; exec 3>>log 4>lock; flock 4; line=0
    until [ -e /tmp/upgraded ]; do line=$((line + 1)); echo $line >&3; sync log; echo $line >last; ls >/dev/null; done
    seq $line | cmp - log"""


@pytest.fixture(scope="module")
def machines(lab):
    with blank_machines(lab, 2) as machines:
        yield machines


def states(machine, places):
    return [json.loads(machine.run(f"daos -j filesystem query {place}/").stdout)["response"] for place in places]


def test_the_package_is_upgraded_under_homes_and_nfs(lab, machines):
    server, client = machines
    make_pool, make_home, _accept, mount_on_demand = guide("homes.md")
    [export] = [block for block in guide("files.md") if "/etc/exports" in block]
    server.run(f"""id bob || useradd bob; rm -f /tmp/upgraded
        dmg system init --yes --targets 1 --drives {server.drive_path(0)}
        systemctl enable --now daos-engine; dmg storage format""")
    until(server, "dmg pool list")
    server.run(f"dmg pool create --size 20% tank\n{make_pool}")
    for user in ["alice", "bob"]:
        server.run(f"user={user}\n{make_home}")
    server.run(f"""echo DFUSE_OPTIONS=--write-back >>/etc/daos/client.env
        {mount_on_demand.replace("multi-user", "multi-user,write-back")}
        sed -i s/--timeout=600/--timeout=90/ /etc/auto.master.d/homes.autofs; systemctl restart autofs
        daos container create tank shared --type POSIX
        printf '[nfsd]\\ngrace-time=10\\nlease-time=10\\n' >/etc/nfs.conf
        clients={client.address}
        {export}
        chmod 777 {SHARED}""")
    client.run(f"rm -f /tmp/upgraded; mkdir nfs; mount -t nfs4 {server.address}:{SHARED} nfs")
    as_alice = (
        f"cd /; setpriv --reuid alice --regid alice --init-groups bash -ec {shlex.quote(WRITER.format(folder='/home/alice'))}"
    )
    writers = [(server, server.spawn(as_alice)), (client, client.spawn(WRITER.format(folder="nfs")))]
    until(server, f"test -s /home/alice/work/last && test -s {SHARED}/work/last")
    places = ["/home/alice", "/home/bob", SHARED]
    before = states(server, places)

    [package] = (lab.folder / "debian/packages").glob("daos-client_*.deb")
    shutil.copy(package, lab.shared / "client.deb")
    said = server.run("dpkg --install /lab/client.deb").stdout
    assert said.count("upgraded from") == len(places), said
    for old, new in zip(before, states(server, places), strict=True):
        assert new["handovers"] == 1 and new["pid"] != old["pid"]
        assert server.run(f"readlink /proc/{new['pid']}/exe").stdout == "/usr/bin/dfuse\n"
    assert server.run("flock --nonblock /home/alice/work/lock true || echo held").stdout == "held\n"

    # An upgrade is no use of a home.
    until(server, "dfuse --upgrade --all; ! findmnt --nocanonicalize --types fuse.dfuse --mountpoint /home/bob")
    for machine, writer in writers:
        machine.run("touch /tmp/upgraded")
        done = machine.outcome(writer, 600)
        assert (done.returncode, done.stderr) == (0, "")
