"""How a command finds its system and its key."""

import pytest


def test_a_flag_wins_over_the_variable_of_the_other(engine):
    def code(*command, **variables):
        environment = {name: value for name, value in engine.environment.items() if name != "DAOS_DIR"}
        return engine.run(*command, check=False, env=environment | variables).returncode

    file = str(engine.folder / "daos.json")
    assert code("daos", "pool", "list", "--agent-file", file, DAOS_DIR="/absent") == 0
    assert code("dmg", "--agent-file", file, "pool", "list", DAOS_DIR="/absent", DAOS_AGENT_FILE=file) == 0
    assert code("dmg", "pool", "--dir", engine.folder, "list", DAOS_AGENT_FILE="/absent") == 0
    assert code("dmg", "pool", "list", "--dir", engine.folder, "--agent-file", file) == 2
    assert code("dmg", "pool", "list", DAOS_DIR="/absent", DAOS_AGENT_FILE=file) == 2


@pytest.mark.slow
def test_a_key_that_others_can_read_gets_a_warning(cluster, folder):
    cluster.start(3)
    key = folder / "key"
    key.write_text(cluster.run("dmg", "user", "add", "root").stdout)
    for mode, warns in (0o600, False), (0o640, True), (0o604, True):
        key.chmod(mode)
        done = cluster.run("daos", "pool", "list", env={**cluster.environment, "DAOS_KEY_FILE": str(key)})
        assert ("chmod 600" in done.stderr) == warns
