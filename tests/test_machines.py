"""An administrator finds the machine of a dead engine, and formats many machines by one command."""

import json
import socket
from contextlib import ExitStack

from cluster import wait_until
from configured import Configured


def test_query_check_and_events_name_the_machine_of_a_dead_engine(cluster):
    cluster.start(3)
    # The leader shows its own machine before that is stored.
    rank = (cluster.json("dmg", "system", "leader-query")["leader"] + 2) % 3

    def machine():
        return cluster.json("dmg", "system", "query")["members"][rank]["machine"] or {}

    wait_until("the engine has described its machine", lambda: machine().get("host"))
    known = machine()
    assert known["host"] == socket.gethostname() and known["address"].startswith("127.0.0.1:") and known["targets"] == 1
    cluster.control("kill", rank)

    def line(command, words):
        lines = cluster.run("dmg", "system", command, check=False).stdout.splitlines()
        return next((line for line in lines if words in line and known["address"] in line), "")

    for command in ("events", "check"):
        named = wait_until(f"{command} names it", lambda command=command: line(command, f"engine {rank} does not answer"))
        assert named.endswith(f"{known['fault_path']}, {known['address']}]") and known["host"] in named
    assert known["version"] in wait_until("the query names it", lambda: line("query", "excluded"))
    assert machine() == known


def test_hosts_are_formatted_once_and_a_failure_stops_no_other(tmp_path):
    nodes = []
    for number in range(1, 5):
        (tmp_path / f"node0{number}").mkdir()
        nodes.append(Configured(tmp_path / f"node0{number}"))
    ssh = tmp_path / "bin/ssh"
    ssh.parent.mkdir()
    ssh.write_text(f"""#!/bin/sh
while [ "$1" != -- ]; do shift; done
[ -d {tmp_path}/$2 ] || {{ printf 'ssh: no route to \\033[2J%s\\n' "$2" >&2; exit 255; }}
export DAOS_DIR={tmp_path}/$2/engine
shift 2
exec "$@"
""")
    ssh.chmod(0o755)
    environment = {**nodes[0].environment, "PATH": f"{ssh.parent}:{nodes[0].environment['PATH']}"}

    def format_hosts(*arguments):
        return nodes[0].run("dmg", "storage", "format", "--hosts", *arguments, env=environment, check=False)

    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(node.running())
        assert format_hosts("node[01-04]", "--force").returncode == 2
        first = format_hosts("absent,node[01-04]")
        assert first.returncode == 1 and "4 formatted, 0 formatted already, 1 failed" in first.stdout, first
        assert "no route to" in first.stdout and "\x1b" not in first.stdout
        assert all(node.json("dmg", "system", "query")["members"][0]["formatted"] for node in nodes)
        second = format_hosts("node[01-04]", "-j")
        response = json.loads(second.stdout)["response"]
        assert second.returncode == 0 and response["formatted"] == 0
        assert response["hosts"] == [{"host": f"node0{number}", "state": "formatted_already"} for number in range(1, 5)]
