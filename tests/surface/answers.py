"""Exit codes and the shapes of JSON answers."""

import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from typing import Any

from cluster import System, wait_until

from .facts import Facts

TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "integer", float: "number", type(None): "null"}
# Programs compare the values of these keys with constants, so the values count too.
NAMED_VALUES = {"status", "state", "type", "kind", "change", "class", "oclass", "record"}
UUID = r"^[0-9a-f-]{36}$"


def shape(value: Any, path: str = "", unsettled: tuple[str, ...] = ()) -> Iterator[str]:
    """Each path in a JSON value with its type. Of the paths in `unsettled` only the existence is noted."""
    if path in unsettled:
        yield f"{path} exists"
        return
    yield f"{path or '.'} {TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from shape(inner, f"{path}.{re.sub(UUID, 'UUID', key)}", unsettled)
    elif isinstance(value, list):
        for inner in value:
            yield from shape(inner, f"{path}[]", unsettled)
    # A value of several words is prose, which may be reworded.
    elif value is not None and " " not in str(value) and path.rpartition(".")[2] in NAMED_VALUES:
        yield f"{path} = {json.dumps(value)}"


class Transcript:
    """Runs command lines on a system and notes what they answer.

    A line may hold `{NAME}` for anything that differs between runs. `{here}` is a folder for files.
    """

    def __init__(self, system: System) -> None:
        self.system = system
        self.names: dict[str, object] = {"here": system.folder.parent, "dir": system.folder}
        self.facts: Facts = set()

    def ask(self, line: str, case: str = "", unsettled: tuple[str, ...] = (), until_success: bool = False) -> Any:
        """Notes the exit code of a line, and its JSON if it has `-j`. `case` tells equal lines apart. Returns the JSON."""
        done = self._run(line)
        if until_success and done.returncode != 0:
            done = wait_until(f"{line} succeeds", lambda: [done for done in [self._run(line)] if done.returncode == 0])[0]
        subject = f"{line} ({case})" if case else line
        self.facts.add(f"{subject}: exit {done.returncode}")
        # Pytest shows this if the comparison fails.
        print(f"$ {subject}\n{' '.join((done.stdout + done.stderr).split())[:400]}")
        if "-j" not in line.split():
            return None
        answer = json.loads(done.stdout)
        self.note(subject, answer, unsettled)
        return answer

    def ask_all(self, lines: str) -> None:
        """Asks each line of a text. A line may end with `# CASE`."""
        for line in lines.strip().splitlines():
            command, _, case = line.strip().partition(" # ")
            self.ask(command, case)

    def note(self, subject: str, value: Any, unsettled: tuple[str, ...] = ()) -> None:
        """Notes the shape of a JSON value."""
        self.facts.update(f"{subject}: {fact}" for fact in shape(value, "", unsettled))

    def _run(self, line: str) -> subprocess.CompletedProcess[str]:
        words = [word.format(**self.names) for word in shlex.split(line)]
        return self.system.run(*words, check=False, input="")
