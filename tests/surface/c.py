"""The C interface as scripts/install-sdk.sh installs it: files, symbols, prototypes, values and layouts."""

import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .facts import Facts, output

Node = dict[str, Any]
MARK = "surface_headers_begin"


def library(path: Path) -> Facts:
    """The name under which programs ask for a shared library, and its symbols."""
    facts = {f"library: soname {name}" for name in re.findall(r"soname: \[(.*)\]", output("readelf", "--dynamic", path))}
    symbols = output("nm", "--dynamic", "--defined-only", "--format=just-symbols", path).split()
    return facts | {f"{symbol}: exported" for symbol in symbols}


def installed(prefix: Path) -> Facts:
    """All facts of an installed SDK."""
    files = {f"{path.relative_to(prefix)}: installed" for path in prefix.rglob("*")}
    return files | library(prefix / "lib64/libdaos.so") | Headers(prefix / "include").facts()


class Headers:
    """Clang lists the declarations. A generated program prints their values, sizes and offsets."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.texts = {str(path.relative_to(folder)): path.read_text() for path in sorted(folder.rglob("*.h"))}
        self.includes = {name: re.findall(r'^#\s*include [<"](.*)[>"]', text, re.MULTILINE) for name, text in self.texts.items()}
        foreign = sorted({name for names in self.includes.values() for name in names} - set(self.texts))
        # Headers of the system come first, so everything after the mark is ours.
        lines = [f"#include <{name}>" for name in ["stddef.h", "stdio.h", *foreign]]
        self.source = "\n".join([*lines, f"int {MARK};", *(f"#include <{name}>" for name in self.texts), ""])
        self.statements: list[str] = []
        self.records: dict[str, Node] = {}

    def facts(self) -> Facts:
        expanded = self._clang("-E", "-dD").split(MARK)[1]
        facts = {fact for name in self.texts for fact in self._included(name, name)} | set(self._macros(expanded))
        nodes = json.loads(self._clang("-fsyntax-only", "-Xclang", "-ast-dump=json"))["inner"]
        for node in nodes[[node.get("name") for node in nodes].index(MARK) + 1 :]:
            facts.update(self._declaration(node, expanded))
        with tempfile.TemporaryDirectory() as folder:
            self._clang("-w", "-o", f"{folder}/print", more="int main(void) {\n" + "\n".join(self.statements) + "\n}\n")
            facts.update(output(f"{folder}/print").splitlines())

        # A name first appears in the header that declares it.
        homes: dict[str, str] = {}
        for path, text in re.findall(r'^# \d+ "(.*)".*\n((?:(?!# \d).*\n)*)', expanded, re.MULTILINE):
            for word in re.findall(r"\w+", text):
                homes.setdefault(word, path.removeprefix(f"{self.folder}/"))
        names = {fact.split(": ")[0] for fact in facts}
        return facts | {f"{name}: in {homes[name]}" for name in names if name in homes}

    def _clang(self, *options: str, more: str = "") -> str:
        return output("clang", "-I", self.folder, *options, "-x", "c", "-", text=self.source + more)

    def _included(self, header: str, through: str, seen: tuple[str, ...] = ()) -> Iterator[str]:
        for name in self.includes.get(through, []):
            if name in self.texts and name not in seen:
                yield f"{header}: includes {name}"
                yield from self._included(header, name, (*seen, name))

    def _print(self, fact: str, *numbers: str) -> None:
        self.statements.append(f'printf("{fact}\\n", {", ".join(f"(long long)({number})" for number in numbers)});')

    def _macros(self, expanded: str) -> Iterator[str]:
        """Macros of numbers count by value, and all others by text. Include guards have no text."""
        for name, parameters, body in re.findall(r"^#define (\w+)(\(.*?\))? (.*\S)", expanded, re.MULTILINE):
            if not parameters and re.fullmatch(r"(?:\d\w*|[-+*~|<>() ])+", body):
                self._print(f"{name}: value %lld", name)
            else:
                yield f"{name}: macro{parameters} {body}"

    def _declaration(self, node: Node, expanded: str) -> Iterator[str]:
        name = node.get("name", "")
        match node["kind"]:
            case "FunctionDecl" | "VarDecl":
                yield f"{name}: {node['type']['qualType']}"
                if node.get("inline"):
                    # Built programs hold the old body, and so depend on what it assumes.
                    body = re.findall(rf"\b{name}\([^{{]*(\{{.*?^\}})", expanded, re.DOTALL | re.MULTILINE)[0]
                    yield f"{name}: inline {' '.join(body.split())}"
            case "EnumDecl":
                if name:
                    self._print(f"enum {name}: size %lld", f"sizeof(enum {name})")
                for constant in (child["name"] for child in node["inner"] if child["kind"] == "EnumConstantDecl"):
                    self._print(f"{constant}: value %lld", constant)
            case "RecordDecl" if node.get("completeDefinition"):
                self.records[node["id"]] = node
                if name:
                    self._layout(f"{node['tagUsed']} {name}", node)
            case "TypedefDecl":
                record = self.records.get(node["inner"][0].get("ownedTagDecl", {}).get("id"))
                if record and not record.get("name"):
                    self._layout(name, record)
                else:
                    yield f"{name}: typedef {node['type']['qualType']}"

    def _layout(self, name: str, record: Node) -> None:
        self._print(f"{name}: size %lld, alignment %lld", f"sizeof({name})", f"_Alignof({name})")
        self._fields(name, record, "")

    def _fields(self, name: str, record: Node, prefix: str) -> None:
        nested = record
        for child in record["inner"]:
            if child["kind"] == "RecordDecl":
                nested = child
            elif child["kind"] == "FieldDecl":
                field, written = prefix + child.get("name", ""), child["type"]["qualType"]
                if re.search(r"\((unnamed|anonymous)", written):
                    self._fields(name, nested, f"{field}." if child.get("name") else prefix)
                else:
                    self._print(f"{name}: field {field} at %lld, {written}", f"offsetof({name}, {field})")
