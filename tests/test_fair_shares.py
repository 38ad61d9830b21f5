"""A user who floods a target is queued and named, and the other user is not. The simulator checks the shares themselves."""

import json
import os
import subprocess
import urllib.request
from contextlib import contextmanager

import pytest
from cluster import Engine, wait_until

# Debian has this account.
NOBODY, BOB = 65534, 61002


@pytest.fixture
def engine(folder):
    """With one target, at which the users meet."""
    engine = Engine(folder / "engine", "--targets", "1", "--size", "2GiB")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "1GiB", "tank")
        yield engine
    finally:
        engine.stop()
        print(engine.logs())


@contextmanager
def loading(engine, folder, uid, work, depth):
    command = [folder / "tenant_load", "tank", f"of{uid}", work, str(depth), "0", "600"]
    options = {"env": engine.environment, "user": uid, "group": uid, "stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    with subprocess.Popen(command, **options) as process:
        try:
            yield
            assert process.poll() is None, "a call has failed"
        finally:
            process.kill()


def test_top_and_the_page_name_the_user_who_floods(engine, folder):
    for program in ("tenant_load", "dmg"):
        (folder / program).write_bytes((engine.programs / program).read_bytes())
        os.chmod(folder / program, 0o755)
    for uid in (NOBODY, BOB):
        engine.run("dmg", "pool", "update-acl", "--entry", f"A::{uid}@:r", "tank")
        engine.run("daos", "container", "create", "tank", f"of{uid}")
        engine.run("daos", "container", "update-acl", "--entry", f"A::{uid}@:rw", "tank", f"of{uid}")
    assert engine.run("dmg", "system", "top").stdout == "no client reads or writes now\n"
    refused = engine.run(folder / "dmg", "system", "top", check=False, user=BOB, group=BOB)
    assert refused.returncode == 1 and "may not manage" in refused.stderr, refused

    def flood_shows():
        top = engine.json("dmg", "system", "top")
        users = [(user["uid"], user["name"]) for user in top["users"]]
        return users == [(NOBODY, "nobody"), (BOB, None)] and top["users"][0]["rates"]["queued"] > 0 and top

    def page_shows():
        with urllib.request.urlopen(f"{page}state.json") as answer:
            return (json.load(answer)["system"].get("busiest") or {}).get("containers")

    page = next(word for word in engine.run("dmg", "system", "query").stdout.split() if word.startswith("http://"))
    with loading(engine, folder, NOBODY, "update", 128), loading(engine, folder, BOB, "update", 1):
        top = wait_until("top names both users, and the flood is queued", flood_shows, 60)
        assert [entry["label"] for entry in top["containers"]] == [f"of{NOBODY}", f"of{BOB}"]
        assert top["users"][0]["rates"]["written_bytes"] > 0 and top["silent_targets"] == 0
        text = engine.run("dmg", "system", "top").stdout
        assert "nobody" in text and f"tank/of{NOBODY}" in text, text
        assert wait_until("the page shows containers", page_shows)[0]["name"] == f"tank/of{NOBODY}"
