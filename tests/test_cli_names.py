"""Other users choose names. `daos filesystem list` used to send their escape sequences to the terminal."""

import json
import os
import pty
import re
import subprocess

from cluster import System

# A title change, a forged line, the C1 form of CSI, DEL, and a right-to-left override.
NAME = "a\x1b]0;title\x07\nforged\r\x9b2J\x7f\u202eb"
SHOWN = r"a\x1b]0;title\x07\nforged\r\u{9b}2J\x7f\u{202e}b"
COMMANDS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e]")
HOME = "daos://tank/home"


def raw(system, *command):
    """Both outputs of a command, without Python's translation of line ends."""
    done = subprocess.run([str(word) for word in command], env=system.environment, capture_output=True, check=False)
    return done.stdout.decode(), done.stderr.decode()


def on_terminal(system, *command):
    """What a command sends to a terminal."""
    controller, terminal = pty.openpty()
    with open(controller, "rb", buffering=0) as screen:
        subprocess.run(command, env={**system.environment, "TERM": "xterm"}, stdout=terminal, stderr=terminal, check=False)
        os.write(terminal, b"\0")
        os.close(terminal)
        shown = b""
        while not shown.endswith(b"\0"):
            shown += screen.read(1 << 16)
    return shown[:-1].decode().replace("\r\n", "\n")


def test_names_are_shown_as_text(engine):
    home, key = ["tank", "home"], ["tank", "home", "7"]
    engine.run("daos", "container", "create", *home, "--type", "POSIX")
    engine.run("daos", "container", "create-snap", *home, "--snap", "before")
    engine.run("daos", "filesystem", "put", f"{HOME}/{NAME}", input="text")
    engine.run("daos", "container", "set-attr", *home, NAME, NAME)
    engine.run("daos", "pool", "set-attr", "tank", NAME, NAME)
    engine.run("daos", "kv", "put", *key, NAME, NAME)

    for command in (
        ["filesystem", "list", HOME],
        ["filesystem", "list", "--long", HOME],
        ["filesystem", "stat", f"{HOME}/{NAME}"],
        ["filesystem", "diff", HOME, "before"],
        ["container", "list-attr", *home],
        ["pool", "list-attr", "tank"],
        ["kv", "list", *key],
    ):
        text, _ = raw(engine, "daos", *command)
        assert SHOWN in text and not COMMANDS.search(text), command
        text, _ = raw(engine, "daos", "-j", *command)
        assert json.dumps(NAME)[1:-1] in json.dumps(json.loads(text)) and not COMMANDS.search(text), command

    for command in (
        ["filesystem", "mkdir", f"{HOME}/{NAME}"],
        ["filesystem", "copy", f"/absent/{NAME}", HOME],
        ["filesystem", "copy", f"{HOME}/{NAME}/", "/absent/out"],
        ["container", "get-attr", *home, f"{NAME}x"],
    ):
        _, error = raw(engine, "daos", *command)
        assert SHOWN in error and error.count("\n") == 1 and not COMMANDS.search(error), command

    # A value may have lines. Data is escaped only for a terminal.
    value = SHOWN.replace(r"\n", "\n") + "\n"
    assert raw(engine, "daos", "container", "get-attr", *home, NAME)[0] == value
    assert on_terminal(engine, "daos", "kv", "get", *key, NAME) == value
    assert raw(engine, "daos", "kv", "get", *key, NAME)[0] == NAME
    engine.run("daos", "filesystem", "put", f"{HOME}/file", input=NAME)
    assert raw(engine, "daos", "filesystem", "cat", f"{HOME}/file")[0] == NAME


def test_every_program_shows_its_arguments_as_text(folder):
    system, absent = System(folder), f"{folder}/{NAME}"
    for command in (
        ["daos", "--dir", absent, "pool", "list"],
        ["dmg", "--dir", absent, "system", "query"],
        ["dfuse", "--dir", absent, "tank/home", str(folder)],
        ["ddb", absent, "superblock"],
        ["ddb", "--json", absent, "superblock"],
        *([program, f"--{NAME}"] for program in ("daos", "dmg", "dfuse", "ddb")),
    ):
        shown = on_terminal(system, *command)
        assert "forged" in shown and not COMMANDS.search(shown), (command, shown)
