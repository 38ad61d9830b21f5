"""The command lines of the programs, read from their help and from their answers to probes."""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from .facts import Facts

PROGRAMS = ["daos", "dmg", "dfuse", "daos_engine", "daos_s3", "ddb"]
SOURCES = ["client/cli/src", "client/dfuse/src", "client/program/src", "client/s3/src", "engine/src", "vos/ddb/src"]
# No option has this among its possible values.
NO_VALUE = "?"


def hidden_names(repository: Path) -> set[str]:
    """Flags, commands and aliases that the help does not show. The sources only suggest them; probes decide."""
    names: set[str] = set()
    for path in (path for folder in SOURCES for path in (repository / folder).rglob("*.rs")):
        for settings, item in re.findall(r"#\[(?:arg|command)\((.*?)\)\]\s*(?:pub )?(\w*)", path.read_text(), re.DOTALL):
            names.update(f"-{letter}" for letter in re.findall(r"\bshort_alias = '(.)'", settings))
            words = re.findall(r'"([\w-]+)"', " ".join(re.findall(r'\balias(?:es)? = ("[^"]*"|\[[^]]*\])', settings)))
            if "hide = true" in settings:
                words.append(re.sub(r"_|(?<=[a-z])(?=[A-Z])", "-", item).lower())
                words += re.findall(r'\b(?:long|name) = "([\w-]+)"', settings)
            names.update(prefix + word for word in words for prefix in ["", "--"])
    return names


def entries(help_text: str, section: str) -> list[tuple[str, str]]:
    """Each entry of a section of the help: its names, and its description."""
    found = re.search(rf"^{section}:\n((?: .*\n)*)", help_text, re.MULTILINE)
    lines = re.split(r"^ {2,6}(?=\S)", found[1] if found else "", flags=re.MULTILINE)[1:]
    return [(head, " ".join(rest.split())) for head, rest in (re.split(r"  |\n", line, maxsplit=1) for line in lines)]


def options(help_text: str) -> list[tuple[str, str]]:
    """The entries of all sections that list flags, whatever their titles."""
    titles = re.findall(r"^(\S.*):\n {2,6}-", help_text, re.MULTILINE)
    return [entry for title in titles for entry in entries(help_text, re.escape(title))]


def notes(description: str, title: str) -> list[str]:
    """The items of a note such as `[possible values: a, b]`."""
    return [item for note in re.findall(rf"\[(?:{title}): ([^]]*)\]", description) for item in note.split(", ")]


class CommandLines:
    """Collects the facts of the programs in `folder`. Every probe ends with `-h`, so no command is carried out."""

    def __init__(self, folder: Path, hidden: set[str]) -> None:
        self.folder, self.hidden = folder, sorted(hidden)

    def facts(self, program: str) -> Facts:
        return set(self._command([program]))

    def _probe(self, *words: str) -> subprocess.CompletedProcess[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("DAOS_")}
        command = [str(self.folder / words[0]), *words[1:], "-h"]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def _command(self, words: list[str]) -> Iterator[str]:
        name, asked = " ".join(words), self._probe(*words)
        assert asked.returncode == 0, f"{name} -h: {asked.stderr}"
        below = [entry for entry in entries(asked.stdout, "Commands") if entry[0] != "help"]
        yield f"{name}: {'has commands' if below else 'is a command'}"
        yield from self._arguments(words, asked.stdout)
        for command, description in below:
            yield from (f"{name} {command}: alias {alias}" for alias in notes(description, "alias|aliases"))
            yield from self._command([*words, command])
        for word in (word for word in self.hidden if below and not word.startswith("-") and word not in dict(below)):
            # The usage line has the real name of an alias.
            real = re.search(rf"^Usage: {name} (?:<\w+> )*([a-z][\w-]*)", self._probe(*words, word).stdout, re.MULTILINE)
            if real and real[1] == word:
                yield from self._command([*words, word])
            elif real:
                yield f"{name} {real[1]}: alias {word}"

    def _arguments(self, words: list[str], help_text: str) -> Iterator[str]:
        name = " ".join(words)
        for place, (head, description) in enumerate(entries(help_text, "Arguments"), 1):
            yield from self._values(f"{name} argument {place}", description)
            yield f"{name}: argument {place}"
            if head.endswith("..."):
                yield f"{name}: argument {place} repeats"
            if head.startswith("<"):
                yield f"{name}: requires argument {place}{f' with {len(head.split())} values' * (' ' in head)}"
        # The usage line names the flags that must be given, alone or as `<--this|--that>`.
        usage = re.findall(r"^Usage: (.*)", help_text, re.MULTILINE)[0]
        for required in re.findall(r"<--\S+(?: <\w+>\S*)*>|--[\w-]+", usage):
            yield f"{name}: requires {' or '.join(re.findall(r'--[a-z0-9-]+', required))}"

        shown = set()
        for head, description in options(help_text):
            flags = re.findall(r"(?:^| )(--?[\w-]+)", head)
            aliases = flags[:-1] + notes(description, "alias|aliases|short aliases")
            shown.update(flags + aliases)
            for flag in [flags[-1], *aliases]:
                yield f"{name}: flag {flag}{' VALUE' * head.count('<')}"
            yield from (f"{name} {flags[-1]}: alias {alias}" for alias in aliases)
            if "<" in head:
                description += self._probe(*words, flags[-1], NO_VALUE).stderr
            yield from self._values(f"{name} {flags[-1]}", description)
        for flag in (flag for flag in self.hidden if flag.startswith("-") and flag not in shown):
            for count in range(3):
                probed = self._probe(*words, flag, *["1"] * count)
                if probed.returncode == 0:
                    yield f"{name}: flag {flag}{' VALUE' * count}"
                if probed.returncode == 0 or f"unexpected argument '{flag}'" in probed.stderr:
                    break

    def _values(self, subject: str, description: str) -> Iterator[str]:
        yield from (f"{subject}: possible value {value}" for value in notes(description, "possible values"))
        yield from (f"{subject}: variable {variable.rstrip('=')}" for variable in notes(description, "env"))
        # A default of several words is prose, which may be reworded.
        yield from (f"{subject}: default {value}" for value in re.findall(r"\[default: (\S+)\]", description))
