"""The audit log of real engines, with real users."""

import json
import signal

import pytest
from cluster import Engine, wait_until
from test_access import ALICE, BOB, run_as  # noqa: F401

NOBODY = 65534


def text_of(folder):
    return "".join(path.read_text() for path in sorted(folder.glob("audit/*.jsonl")))


def lines_of(folder, **fields):
    whole = text_of(folder).split("\n")[:-1]
    return [line for line in map(json.loads, whole) if fields.items() <= line.items()]


def line_of(folder, **fields):
    return wait_until(f"a line has {fields}", lambda: lines_of(folder, **fields))[-1]


def test_the_log_names_who_has_destroyed_a_container_whatever_the_mask(folder, run_as):  # noqa: F811
    engine = Engine(folder / "engine", "--targets", "1", "--size", "1GiB", "--log", "OFF")
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "512MiB", "tank")
        engine.run("dmg", "pool", "update-acl", "tank", "--entry", "A::EVERYONE@:rc")
        engine.run("dmg", "pool", "set-quota", "tank", "--user", ALICE, "100MiB")
        run_as(engine, ALICE, [], "daos", "pool", "quota", "tank")
        run_as(engine, ALICE, [], "daos", "container", "create", "tank", "thesis")
        for command in ["destroy", "query"]:
            assert run_as(engine, BOB, [], "daos", "container", command, "tank", "thesis", check=False).returncode == 1
        assert run_as(engine, BOB, [], "dmg", "system", "stop", check=False).returncode == 1
        assert run_as(engine, BOB, [], "dmg", "pool", "destroy", "--force", "tank", check=False).returncode
        run_as(engine, ALICE, [], "daos", "container", "destroy", "tank", "thesis")

        names = {"pool_label": "tank", "container_label": "thesis"}
        done = line_of(engine.folder, action="container_destroy", outcome="done", **names)
        assert done["uid"] == ALICE == line_of(engine.folder, number=done["begun"], outcome="begun", **names)["uid"]
        assert done["container"] == line_of(engine.folder, action="container_create", uid=ALICE)["container"]
        denied = {line["action"] for line in lines_of(engine.folder, uid=BOB, outcome="denied")}
        assert denied >= {"container_destroy", "container_open", "engine_stop"}
        assert "A::EVERYONE@:rc" in line_of(engine.folder, action="pool_set_acl", uid=0)["details"]["acl"]
        assert line_of(engine.folder, action="quota_set", pool_label="tank")["details"]["subject"] == {"Subject": {"User": ALICE}}
        assert {line["action"] for line in lines_of(engine.folder, uid=ALICE)} == {"container_create", "container_destroy"}
        assert (engine.folder / "audit").stat().st_mode & 0o077 == 0

        # A crash tears a line. Later the administrator removes the file under the running engine.
        engine.stop(signal.SIGKILL)
        [file] = engine.folder.glob("audit/*")
        with file.open("a") as torn:
            torn.write('{"number":99')
        engine.start()
        line_of(engine.folder, action="audit_start", number=done["number"] + 1)
        earlier = lines_of(engine.folder)
        file.unlink()
        engine.run("daos", "container", "create", "tank", "later")
    finally:
        engine.stop()
    lines = earlier + lines_of(engine.folder)
    assert [line["number"] for line in lines] == list(range(1, len(lines) + 1))
    assert [line["action"] for line in lines[-4:]] == ["audit_start", "container_create", "container_create", "audit_stop"]


def test_keys_are_logged_without_their_secrets(cluster):
    cluster.start(1)
    folder = cluster.folder / "0"
    key = cluster.json("dmg", "--dir", folder, "user", "add", NOBODY)["key"]
    s3 = cluster.json("dmg", "user", "s3-key", NOBODY)
    cluster.run("dmg", "user", "revoke", NOBODY)
    for action in ["user_key_create", "user_add", "s3_key_add", "user_revoke"]:
        assert line_of(folder, action=action, outcome="done", uid=0)["details"]["user"] == NOBODY
    assert line_of(folder, action="s3_key_add")["details"]["key_id"] == s3["access_key_id"]
    assert s3["secret_access_key"] not in text_of(folder) and key not in text_of(folder)

    assert cluster.run("dmg", "--dir", folder, "storage", "format", check=False).returncode
    line_of(folder, action="storage_format", outcome="begun", uid=0)
    cluster.control("kill", 0)
    assert "but for its audit log" in cluster.run("daos_engine", "--config", cluster.folder / "0.yml", "--clear").stdout
    assert lines_of(folder)[-1]["action"] == "storage_clear"


def test_lines_wait_for_room_on_a_full_disk(engine):
    audit = engine.folder / "audit"
    line_of(engine.folder, action="pool_create", outcome="done")
    engine.stop()
    engine.run("mount", "-t", "tmpfs", "-o", "size=64k,mode=700", "audit", audit)
    try:
        (audit / "ballast").write_bytes(bytes(64 << 10))
        engine.start()
        engine.run("daos", "container", "create", "tank", "box")
        assert "cannot write its audit log" in engine.run("dmg", "system", "check", check=False).stdout
        assert not text_of(engine.folder)
        (audit / "ballast").unlink()
        assert line_of(engine.folder, container_label="box", outcome="done")["number"] == 3
    finally:
        engine.stop()
        engine.run("umount", audit)


@pytest.mark.slow
def test_the_log_leaves_room_for_the_metadata(engine):
    audit = engine.folder / "audit"
    engine.stop()
    engine.run("mount", "-t", "tmpfs", "-o", "size=400m,mode=700", "audit", audit)
    try:
        old, full = audit / "1.jsonl", audit / "2.jsonl"
        old.write_bytes(bytes(128 << 20))
        full.write_bytes(b"\n" * (64 << 20) + b'{"number":7}\n')
        engine.start()
        engine.run("daos", "container", "create", "tank", "box")
        assert "cannot write its audit log" in engine.run("dmg", "system", "check", check=False).stdout
        old.unlink()
        wait_until("a new file is begun", (audit / "000000000008.jsonl").exists)
    finally:
        engine.stop()
        engine.run("umount", audit)


@pytest.mark.slow
def test_a_log_that_hangs_is_reported(engine):
    audit = engine.folder / "audit"
    engine.stop()
    with open(engine.folder.parent / "disk", "wb") as disk:
        disk.truncate(16 << 20)
    engine.run("mkfs.ext4", "-q", disk.name)
    engine.run("mount", "-o", "loop", disk.name, audit)
    try:
        engine.start()
        line_of(engine.folder, action="audit_start")
        engine.run("fsfreeze", "--freeze", audit)
        try:
            for label in ["first", "second"]:
                engine.run("daos", "container", "create", "tank", label)
            assert "cannot write its audit log" in engine.run("dmg", "system", "check", check=False).stdout
        finally:
            engine.run("fsfreeze", "--unfreeze", audit)
        line_of(engine.folder, container_label="second", outcome="done")
    finally:
        engine.stop()
        engine.run("umount", audit)
