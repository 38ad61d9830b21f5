#!/usr/bin/env python3
"""Pages of the guide that are made from the code: scripts/reference.py commands PROGRAMS | server-file"""
import os
import re
import subprocess
import sys

PROGRAMS = ["daos", "dmg", "dfuse", "daos_engine", "daos_s3", "ddb"]


def commands(folder):
    """What every command says of itself."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DAOS_")}

    def explain(words):
        program = [os.path.join(folder, words[0]), *words[1:], "--help"]
        text = subprocess.run(program, env=environment, check=True, capture_output=True, text=True).stdout
        print(f"{'#' * min(len(words) + 1, 4)} {' '.join(words)}\n\n```text\n{text.rstrip()}\n```\n")
        listed = re.search(r"^Commands:\n((?:  .*\n)*)", text, re.M)
        for name in re.findall(r"^  ([a-z0-9-]+)", listed[1], re.M) if listed else []:
            if name != "help":
                explain([*words, name])

    print("# Commands\n\nWhat `--help` says of each. With `-j` every command of `daos` and `dmg` answers in JSON.\n")
    for program in PROGRAMS:
        explain([program])


def server_file():
    """Every key of the server file, with what the code says of it."""
    code = open(os.path.join(os.path.dirname(__file__), "../engine/src/server_file.rs"), encoding="utf-8").read()
    print("# The server file\n\n`dmg system init` writes one that suits the machine, and `daos_engine --config FILE --check` tries it. [Running an engine](operations.md) has an example.")
    documented = re.compile(r"((?: *///.*\n)+)(?: *#.*\n)*( *)(?:pub )?(?:struct |enum )?(\w+)(.*)")
    for lines, indent, name, rest in documented.findall(code):
        text = " ".join(line.strip()[3:].strip() for line in lines.strip().splitlines())
        if rest.strip() == "{":
            if name[0].isupper() and indent:
                print(f"\n## `class: {name.lower()}`\n\n{text}\n\n| Key | Meaning |\n|---|---|")
            elif name != "StorageSection":
                print(f"\n## {text.rstrip('.')}\n\n| Key | Meaning |\n|---|---|")
        else:
            print(f"| `{name}` | {text} |")


match sys.argv[1:]:
    case ["commands", folder]:
        commands(folder)
    case ["server-file"]:
        server_file()
    case _:
        sys.exit(__doc__)
