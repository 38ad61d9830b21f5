"""What `dmg` prints about users and engines."""

import configparser

import pytest
from cluster import wait_until


def test_a_lone_engine_lists_users_with_s3_keys(engine):
    sections = (
        engine.run("dmg", "user", "s3-key", "root").stdout
        + engine.run("dmg", "user", "s3-key", "--profile", "lab", "root").stdout
    )
    credentials = configparser.ConfigParser()
    credentials.read_string(sections)
    assert credentials.sections() == ["default", "lab"]
    assert credentials["lab"]["aws_access_key_id"] in engine.run("dmg", "user", "s3-key", "--list", "root").stdout
    assert engine.run("dmg", "user", "s3-key", "--profile", "a]b", "root", check=False).returncode == 2

    assert engine.json("dmg", "user", "list") == {"users": [], "s3_users": [{"uid": 0, "name": "root", "keys": 2}]}
    assert engine.run("dmg", "user", "list").stdout.split() == ["User", "S3", "keys", "root", "2"]


@pytest.mark.slow
def test_the_engines_that_serve_for_a_dead_one_are_named_together(cluster):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "600MiB", "tank")
    cluster.wait_for_copies("tank")
    cluster.control("kill", 2)

    def row():
        return cluster.run("dmg", "system", "query", check=False).stdout.partition("\n2 ")[2].partition("\n")[0]

    wait_until("the others have taken over", lambda: row().endswith("failed over to engines 0, 1"))
