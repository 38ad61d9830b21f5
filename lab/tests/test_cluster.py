"""Three machines with one copy, as docs/lab.md sets them up. An ordinary user works on two of them. The tests follow each other."""

import itertools
import re

import pytest
from conftest import REPOSITORY, WORKLOAD, blank_machines, guide, on_all, until
from machine import wait_for

NUMBERS = itertools.count(0, 6)
# Tests with processes do this over tcp, too.
ROUNDS = {"tcp": 2, "verbs": 20}


@pytest.fixture(scope="module", params=["tcp", "verbs"])
def provider(request):
    return request.param


@pytest.fixture(scope="module")
def nodes(lab, provider):
    with blank_machines(lab, 3) as nodes:
        setup = re.search(r"run \$n '([^']*dmg system init[^']*)'", (REPOSITORY / "docs/lab.md").read_text())[1]
        (lab.shared / "secret").unlink(missing_ok=True)
        for node in nodes:
            node.run(setup.replace("--yes", f"--yes --provider {provider}"))
        on_all(nodes, "dmg storage format")
        until(nodes[0], "dmg system check")
        nodes[0].run("dmg pool create --size 1GiB tank")
        nodes[0].run("dmg pool update-acl --entry A::alice@:rc tank")
        yield nodes


def mount(node):
    node.run("prlimit --memlock=unlimited runuser -u alice -- sh -c 'cd; mkdir -p home; dfuse --timeout 300 tank/home home'")


def exchange(writer, reader):
    first = next(NUMBERS)
    writer.run(f"{WORKLOAD} write home {first} 6", user="alice")
    reader.run(f"{WORKLOAD} check home {first} 6", user="alice")


def test_an_ordinary_user_sees_her_files_on_another_machine(nodes, provider):
    create = "daos container create tank home --type POSIX"
    if provider == "verbs":
        assert "memlock unlimited" in nodes[0].run(create, user="alice", check=False).stderr
    nodes[0].run(f"prlimit --memlock=unlimited runuser -u alice -- {create}")
    mount(nodes[0])
    mount(nodes[1])
    exchange(nodes[0], nodes[1])
    until(nodes[0], "dmg network test")


def test_connections_pin_no_buffers_of_their_own(nodes):
    def pinned_kib():
        return int(nodes[2].run("awk '/VmPin/ { print $2 }' /proc/$(pidof daos_engine)/status").stdout)

    before = pinned_kib()
    nodes[0].run("""daos container create tank many --type POSIX
        for n in 1 2 3; do mkdir many$n; dfuse tank/many many$n; mkdir -p many$n/$n/{1..12}/below; done""")
    print(f"pinned: {before} KiB, and {pinned_kib()} with three more clients")
    # A resync may be transferring.
    wait_for("the engine pins no more than before", lambda: pinned_kib() < min(before + 1024, 64 << 10), 60)
    nodes[0].run("umount many?")


def test_a_machine_is_switched_off(lab, nodes):
    nodes[2].power_off()
    exchange(nodes[0], nodes[1])
    lab.start([nodes[2]])
    until(nodes[0], "dmg system check")
    # Over verbs the mounts never reached its engine again.
    exchange(nodes[1], nodes[0])


def test_a_link_goes_down(nodes):
    nodes[2].set_link(False)
    exchange(nodes[1], nodes[0])
    nodes[2].set_link(True)
    until(nodes[0], "dmg system check")


def test_a_clock_jumps(nodes):
    nodes[2].run("date --set='+1 year'")
    exchange(nodes[0], nodes[1])
    until(nodes[0], "! dmg system check >said && grep clock said")
    nodes[2].set_time_of_day(nodes[0].time_of_day())
    until(nodes[0], "dmg system set-time; dmg system check")
    exchange(nodes[1], nodes[0])


def test_killed_clients_and_restarts_leave_nobody_without_an_answer(nodes, provider):
    client = nodes[0]
    client.run("""daos container create tank large --type POSIX; head -c 12M /dev/urandom >large
        daos filesystem copy large daos://tank/large/file""")
    for number in range(ROUNDS[provider]):
        # The reader is killed when its first bytes arrive, while the next ones are under way.
        client.run("daos filesystem cat daos://tank/large/file > >(head -c 1 >got; pkill -KILL -x daos) || true; test -s got")
        nodes[1 + number % 2].run("systemctl kill --signal=KILL daos-engine; systemctl restart daos-engine")
        client.run(f"echo {number} >home/round{number}", user="alice")
        assert nodes[1].run(f"cat home/round{number}", user="alice").stdout == f"{number}\n"
    until(client, "dmg system check")
    client.run("daos filesystem cat daos://tank/large/file | cmp large")
    exchange(nodes[0], nodes[1])


@pytest.fixture(scope="module")
def nfs(nodes):
    """A server that is set up as docs/files.md says, and a client that has its export in the folder `nfs`."""
    server, client = nodes[:2]
    [export] = [block for block in guide("files.md") if "/etc/exports" in block]
    server.run(f"""daos container create tank shared --type POSIX
        echo DFUSE_OPTIONS=--write-back >>/etc/daos/client.env
        printf '[nfsd]\\ngrace-time=10\\nlease-time=10\\n' >/etc/nfs.conf
        clients={client.address}
        {export}
        chmod 777 /mnt/daos/tank/shared""")
    client.run(f"mkdir nfs; mount -t nfs4 {server.address}:/mnt/daos/tank/shared nfs")
    yield server, client
    client.run("umount --lazy nfs")


def test_an_nfs_server_restarts_under_an_open_file(nodes, nfs):
    server, client = nfs
    serve = "systemctl start dfuse@tank-shared nfs-server"
    client.run("mkdir -p nfs/a/b")
    writer = client.spawn("""exec 3>nfs/a/b/file; echo before >&3; sync nfs/a/b/file; touch opened
        until [ -e restarted ]; do sleep 1; done; echo after >&3; sync /dev/fd/3""")
    until(client, "test -e opened")
    server.run(f"systemctl stop nfs-server; systemctl stop dfuse@tank-shared; test ! -e /mnt/daos/tank/shared/a; {serve}")
    client.run("touch restarted")
    done = client.outcome(writer, 600)
    assert done.returncode == 0, done.stderr
    assert nodes[2].run("daos filesystem cat daos://tank/shared/a/b/file").stdout == "before\nafter\n"


def test_an_nfs_client_reads_what_another_mount_has_written(nodes, nfs):
    """With a delegation the client never asked the server again."""
    server, client = nfs
    nodes[2].run("mkdir shared; dfuse tank/shared shared; echo old >shared/news")
    assert client.run("cat nfs/news nfs/news nfs/news").stdout == "old\n" * 3
    server.run('test -z "$(grep DELEG /proc/locks)"')
    nodes[2].run("echo newer >shared/news; umount shared")
    assert client.run("cat nfs/news").stdout == "newer\n"


def test_nfs_has_locks_and_no_version_3(nfs):
    server, client = nfs
    client.run("flock nfs/lock true")
    assert "-3" in server.run("cat /proc/fs/nfsd/versions").stdout.split()


def test_what_nfs_has_acknowledged_outlasts_a_power_cut_of_its_server(lab, nodes, nfs):
    server, client = nfs
    server.run("sync")
    client.run("touch nfs/removed; mkdir nfs/made; chmod 700 nfs/made; rm nfs/removed")
    server.power_off()
    lab.start([server])
    until(server, "systemctl is-active dfuse@tank-shared nfs-server")
    times = server.run("""systemctl show --value -p ActiveEnterTimestampMonotonic dfuse@tank-shared
        systemctl show --value -p InactiveExitTimestampMonotonic nfs-server""")
    mounted, serving = map(int, times.stdout.split())
    assert 0 < mounted <= serving
    assert server.run("cd /mnt/daos/tank/shared; test ! -e removed; stat -c %a made").stdout == "700\n"
    until(client, "touch nfs/made/after")
    nodes[2].run("daos filesystem stat daos://tank/shared/made/after")
