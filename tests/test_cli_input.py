"""Input without an end used to take all memory, and `mkdir -p` of a long path made 2,047 folders before it failed."""

import json
import resource
import socket
import subprocess

import pytest

# As editors on other systems save text.
SAVED = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
}


def refusal(system, *command, **options):
    """The message of a command that must fail. Its memory is limited, so a missing limit harms no other test."""

    def limit_memory():
        resource.setrlimit(resource.RLIMIT_DATA, (3 << 30, 3 << 30))

    with open("/dev/zero", "rb") as zeros:
        done = system.run(*command, check=False, stdin=zeros, preexec_fn=limit_memory, **options)
    assert done.returncode == 1, done.stderr
    return done.stderr


def test_endless_input_is_refused_with_its_limit(engine, folder):
    box = ["tank", "box"]
    engine.run("daos", "container", "create", *box)
    agent = {"env": {**engine.environment, "DAOS_DIR": "/dev/zero"}}
    for command in (["daos", "pool", "list"], ["dmg", "system", "query"], ["dfuse", "--foreground", "tank/box", folder]):
        assert "/dev/zero: too large: an agent file may have at most 16.0 MiB" in refusal(engine, *command, **agent)
    for command in (["daos", "container", "overwrite-acl", *box], ["dmg", "pool", "overwrite-acl", "tank"]):
        assert "an ACL file may have at most 1.00 MiB" in refusal(engine, *command, "--acl-file", "/dev/zero")
    assert "standard input: too large: a value may have at most 16.0 MiB" in refusal(
        engine, "daos", "kv", "put", *box, 1, "key", "-"
    )
    assert "no regular file may have at most 1.00 GiB" in refusal(engine, "daos", "array", "write", *box, 1)
    assert engine.json("daos", "object", "list", *box)["objects"] == []


def test_a_huge_array_is_not_read_into_memory(engine):
    array = ["tank", "box", "1"]
    engine.run("daos", "container", "create", *array[:2])
    engine.run("daos", "array", "write", *array, "--offset", 1 << 50, input="end")
    assert engine.run("daos", "array", "read", *array, "--offset", 1 << 50).stdout == "end"
    assert "at most 256 MiB" in json.loads(engine.run("daos", "-j", "array", "read", *array, check=False).stdout)["error"]
    with subprocess.Popen(["daos", "array", "read", *array], env=engine.environment, stdout=subprocess.PIPE) as reader:
        assert reader.stdout.read(4) == bytes(4)
        reader.stdout.close()


def test_a_key_file_has_a_limit(engine, folder):
    # A key is needed only over the network. It is read before anything is sent to this port.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        target = {"target": 0, "addresses": [f"tcp://127.0.0.1:{silent.getsockname()[1]}"]}
        system = json.loads((engine.folder / "daos.json").read_text())
        (folder / "daos.json").write_text(json.dumps({**system, "secured": True, "ranks": [{"rank": 0, "targets": [target]}]}))
        environment = {**engine.environment, "DAOS_DIR": str(folder), "DAOS_KEY_FILE": "/dev/zero"}
        assert "a key file may have at most 1.00 MiB" in refusal(engine, "daos", "pool", "list", env=environment)


def test_files_are_read_as_editors_save_them(engine, folder):
    agent = (engine.folder / "daos.json").read_text()
    for number, save in enumerate(SAVED.values()):
        entries = ["A::OWNER@:rwcdtTaAo", f"A::{1000 + number}@:r"]
        (folder / "acl").write_bytes(save("# who may\n" + "\n".join(entries) + "\n"))
        (folder / "agent").write_bytes(save(agent))
        answer = engine.json("dmg", "--dir", folder / "agent", "pool", "overwrite-acl", "tank", "--acl-file", folder / "acl")
        assert len(answer["entries"]) == 2 and entries[1] in answer["entries"]


@pytest.mark.parametrize("kind", [[], ["--transactional"]], ids=["timed", "transactional"])
def test_mkdir_refuses_a_long_path_before_it_makes_anything(engine, kind):
    home = "daos://tank/home"
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX", *kind)
    for path in ("/d" * 5000, "/d/" + "n" * 256):
        assert "at most 255 bytes, and a path 4095" in refusal(engine, "daos", "filesystem", "mkdir", "-p", home + path)
    assert engine.run("daos", "filesystem", "list", home).stdout == ""

    def bytes_read():
        return sum(engine.json("dmg", "telemetry", "metrics", "--filter", "engine_bytes_read_total")["metrics"].values())

    def cost(name, depth):
        before = bytes_read()
        engine.run("daos", "filesystem", "mkdir", "-p", home + f"/{name}" * depth)
        return bytes_read() - before

    # Each level used to be looked up from the root, which made this ratio 16.
    assert cost("b", 80) < 6 * cost("a", 20)
    engine.run("daos", "filesystem", "stat", home + "/b" * 80)


def test_an_access_list_does_not_become_empty_by_mistake(shared_engine):
    def container(command, *arguments, **options):
        return shared_engine.run("daos", "container", command, "tank", "emptied", *arguments, **options)

    container("create")
    assert container("overwrite-acl", "--acl-file", "/dev/stdin", input="A::OWNER@:rw\n").stderr == ""
    refused = container("overwrite-acl", "--acl-file", "/dev/stdin", input="# no entry\n", check=False)
    assert refused.returncode == 1 and "has no entry" in refused.stderr
    assert "is empty now, and admits nobody; it had A::OWNER@:rw" in container("delete-acl", "--principal", "OWNER@").stderr


def test_a_new_interval_of_snapshots_keeps_their_number(shared_engine):
    def kept(*arguments):
        return shared_engine.run("daos", "container", "snapshots", "tank", "scheduled", *arguments).stdout

    shared_engine.run("daos", "container", "create", "tank", "scheduled", "--type", "POSIX")
    assert "and 24 are kept" in kept("--every", "1h")
    assert "and 365 are kept" in kept("--every", "1d", "--keep", "365")
    assert "and 365 are kept" in kept("--every", "12h")


def test_a_sent_container_is_private(shared_engine, tmp_path):
    shared_engine.run("daos", "container", "create", "tank", "sent", "--type", "POSIX")
    shared_engine.run("daos", "container", "create-snap", "tank", "sent", "--snap", "first")
    send = "daos container send tank sent --snap first"
    shared_engine.run("sh", "-ec", f"umask 022; {send} --output {tmp_path}/named; {send} >{tmp_path}/printed")
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("named", "printed")] == [0o600, 0o600]


def test_lengths_of_time_are_read_as_people_type_them(shared_engine):
    engine = shared_engine
    engine.run("daos", "container", "create", "tank", "timely", "--type", "POSIX", "--properties", "history:2 Weeks")
    assert " 14d" in engine.run("daos", "container", "get-prop", "tank", "timely").stdout
    assert "every 90m" in engine.run("daos", "container", "snapshots", "tank", "timely", "--every", "1.5H").stdout
    engine.run("daos", "filesystem", "verify", "daos://tank/timely", "--timeout", "1min")
    # Read as minutes, six months would purge nearly everything.
    refused = engine.run("daos", "filesystem", "find", "daos://tank/timely", "--older-than", "6M", "--delete", check=False)
    assert refused.returncode == 2 and "10min or 6mo" in refused.stderr
