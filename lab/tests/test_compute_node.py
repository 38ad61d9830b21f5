"""A machine without an engine, set up as docs/jobs.md says: the agent's units, and homes without root's key."""

import pytest
from conftest import blank_machines, guide, until

# The lab's provider is `verbs`.
LIST_POOLS = "prlimit --memlock=unlimited runuser -u alice -- daos pool list"


@pytest.fixture(scope="module")
def machines(lab):
    with blank_machines(lab, 2) as machines:
        yield machines


def test_users_and_homes_get_their_keys_from_the_agents_units(machines):
    server, node = machines
    make_pool, make_home, _accept, mount_on_demand = guide("homes.md")
    server.run(f"""dmg system init --yes --replicas {server.address} --targets 1 --drives {server.drive_path(0)}
        systemctl enable --now daos-engine; dmg storage format""")
    until(server, "dmg pool list")
    server.run(f"{make_pool}\nuser=alice\n{make_home}")
    server.run("""daos container update-acl --entry A::daemon@:rwta homes alice
        (umask 077; dmg node add compute --uids 1000-60000 --root-as daemon >/lab/node.key)
        cp /var/lib/daos/daos.json /lab/""")
    node.run("""mkdir -p /etc/daos; install -m 600 /lab/node.key /etc/daos/; install -m 644 /lab/daos.json /etc/daos/
        systemctl enable --now daos-agent.socket""")
    assert "homes" in node.run(LIST_POOLS).stdout

    node.run(mount_on_demand)
    node.run("echo words >/home/alice/text; sync /home/alice/text", user="alice")
    assert server.run("daos filesystem cat daos://homes/alice/text").stdout == "words\n"

    # The socket starts the agent again, for the successor of the mount.
    node.run("systemctl kill --signal=KILL daos-agent.service")
    assert "upgraded from" in node.run("dfuse --upgrade --all").stdout
    assert node.run("cat /home/alice/text", user="alice").stdout == "words\n"

    server.run("dmg node revoke compute")
    until(node, f"! {LIST_POOLS} 2>said && grep revoked said")
