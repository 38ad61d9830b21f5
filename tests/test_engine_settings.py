"""The engine's settings and files: any letter case, no unknown words, no input without a limit, and names as text."""

import json
import os
import urllib.request

import pytest
from cluster import Engine
from configured import Configured

HOSTILE = "a\x1b[2J\u009b\u202e\nERROR forged"
SHOWN = r"a\x1b[2J\u{9b}\u{202e}\nERROR forged"


@pytest.fixture
def node(folder):
    return Configured(folder)


@pytest.mark.parametrize(
    ("top", "engine", "arguments", "variables", "levels"),
    [
        ("", "log_mask: ERR", [], {}, {"ERROR"}),
        ("control_log_mask: NOTICE", "", [], {}, {"ERROR", "WARN"}),
        ("", "log_mask: ERR", ["--log", "Crit,SERVER=note"], {}, {"ERROR", "WARN"}),
        ("", "", [], {"DAOS_LOG": "DBUG,MEM=ERR"}, {"ERROR", "WARN", "DEBUG"}),
        ("", "", ["--log", "daos_vos=debug,warn"], {}, {"ERROR", "WARN"}),
    ],
)
def test_log_masks_select_their_levels(node, top, engine, arguments, variables, levels):
    """`ERR` and DAOS's other levels turned the log off."""
    node.write(top, engine)
    (node.folder / "pools/left over").mkdir(parents=True)
    with node.running(*arguments, **variables):
        node.refused("dmg", "storage", "format")
    lines = node.log.read_text().splitlines()
    # No mask hides the audit log.
    assert any('"storage_format"' in file.read_text() for file in (node.folder / "audit").iterdir())
    assert {line.split()[1] for line in lines} - {"INFO"} == levels


def test_an_unknown_word_is_refused_with_the_known_ones(node):
    for settings, words in [
        ({"top": "control_log_mask: INOF"}, ["control_log_mask", '"INOF"', "INFO", "NOTICE"]),
        ({"engine": "log_mask: ERR,voss=DEBUG"}, ["log_mask", '"voss"', "vos,", "rdb"]),
        ({"engine": "scrub: lazy"}, ["lazy", "timed", "off"]),
        ({"ram": "pmem"}, ["pmem", "dcpm", "ram", "file"]),
        ({"top": "provider: ofi+pigeon"}, ["pigeon", "dmg network scan"]),
        ({"top": "provider: sockets"}, ["`socket`", "ofi+sockets"]),
    ]:
        node.write(**settings)
        for said in node.refused_start("--check"), node.refused_start():
            assert all(word in said for word in words), said
    node.write()
    assert "DBUG" in node.refused_start("--log", "eror")
    assert "DAOS_LOG" in node.refused_start(env={**node.environment, "DAOS_LOG": "eror"})


def test_words_may_have_any_letter_case(node, folder):
    node.write("provider: OFI+TCP;OFI_RXM", "scrub: Off", ram="RAM")
    node.file.write_bytes(node.file.read_text().replace("\n", "\r\n").encode("utf-16"))
    with node.running():
        node.run("dmg", "storage", "format")
    engine = Engine(folder / "dev", "--targets", "1", "--size", "1GiB", "--fabric", "LOCAL", "--scrub", "OFF")
    try:
        engine.start()
    finally:
        engine.stop()


def test_endless_files_are_refused_with_their_limit(node, folder):
    huge = folder / "huge"
    huge.touch(0o600)
    os.truncate(huge, 1 << 40)
    for key, what in ("secret_file", "a secret file"), ("telemetry_password_file", "a password file"):
        for path in "/dev/zero", huge:
            node.write(f"telemetry_port: 0\n{key}: {path}")
            for said in node.refused_start("--check"), node.refused_start():
                assert f"{key} {path}: too large: {what} may have at most 1.00 MiB" in said
    node.write()
    superblock = huge.rename(node.folder / "superblock.json")
    for said in node.refused_start("--check"), node.refused_start():
        assert "a superblock may have at most 1.00 MiB" in said
    superblock.unlink()
    for name in "superblock.json", "engine.lock":
        (node.folder / name).unlink(missing_ok=True)
        os.mkfifo(node.folder / name)
        assert f"{name}: not a regular file" in node.refused_start()
    node.file = "/dev/zero"
    assert "a server file may have at most 1.00 MiB" in node.refused_start()


@pytest.mark.slow
def test_a_pipe_is_read_but_not_waited_for(node, folder):
    node.run("bash", "-c", 'daos_engine --check --config <(cat "$0")', node.file)
    node.file = folder / "fifo"
    os.mkfifo(node.file)
    assert "within 5 s" in node.refused_start()


def test_aliases_cannot_multiply_a_server_file(node):
    levels = ", ".join(f"&a{level + 1} [{', '.join([f'*a{level}'] * 9)}]" for level in range(10))
    for first in "x", "x" * 500_000:
        node.write(ram=f"[&a0 {first}, {levels}]")
        said = node.refused_start()
        assert "at most 50000 values and 2 MiB of text" in said and len(said) < 1000


def test_names_are_shown_as_text(folder):
    """A line break in a name began a line of its own in the log, and errors passed escape sequences on."""
    (folder / HOSTILE).mkdir()
    node = Configured(folder)
    plain, node.folder = node.folder, folder / HOSTILE / "engine"
    text = node.file.read_text().replace(str(plain), json.dumps(str(node.folder)))
    node.file.write_text(f"name: {json.dumps(HOSTILE)}\ntelemetry_port: 0\n{text}")
    with node.running():
        port = node.json("dmg", "system", "query")["members"][0]["telemetry_port"]
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://127.0.0.1:{port}/state.json") as page:
            assert json.load(page)["name"] == SHOWN
        second = node.refused_start()
    outputs = [node.run("daos_engine", "--config", node.file, flag).stdout for flag in ("--check", "--clear")]
    for said in node.log.read_text(), second, *outputs:
        assert SHOWN in said and said.replace("\n", "").isprintable() and "\nERROR forged" not in said
    usage = node.run("daos_engine", "--dev", "--scrub", HOSTILE, check=False)
    assert usage.returncode == 2 and usage.stderr.replace("\n", "").isprintable()
