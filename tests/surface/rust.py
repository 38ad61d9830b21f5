"""The public items of Rust crates, and every item of the workspace that their signatures lead to.

An item is named by a public path. If it has several, the name in the released list is kept.
So neither a move between private modules nor another re-export changes a fact.
"""

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from .facts import Facts
from .rust_syntax import Syntax, tagged
from .rustdoc import Json

STANDARD = {"std", "core", "alloc"}
PRELUDE = {"Option", "Result", "Vec", "String", "Box", "Future"}
PRELUDE |= {"Send", "Sync", "Sized", "Unpin", "Clone", "Copy", "Default", "Drop", "From", "Into", "AsRef"}
# Stable Rust cannot name these traits.
UNSTABLE_TRAITS = {"marker::Freeze", "marker::UnsafeUnpin", "clone::TrivialClone"}


class Key(NamedTuple):
    """An item by the place of its definition, which is the same in the JSON of all crates."""

    path: tuple[str, ...]
    kind: str


class Crate:
    """The JSON of one crate."""

    def __init__(self, document: Json) -> None:
        self.index = {int(number): item for number, item in document["index"].items()}
        self.keys = {int(number): Key(tuple(entry["path"]), entry["kind"]) for number, entry in document["paths"].items()}
        self.items = {key: self.index[number] for number, key in self.keys.items() if number in self.index}
        self.root: Json = self.index[document["root"]]
        self.impls = [item["inner"]["impl"] for item in self.index.values() if "impl" in item["inner"] and item["crate_id"] == 0]


class Api:
    """Collects the facts of `roots`. `document` gives the JSON of a crate in `members`."""

    def __init__(self, roots: list[str], members: Collection[str], document: Callable[[str], Json], released: Facts) -> None:
        self.roots, self.members, self.document = roots, members, document
        self.released_names = {fact.split(": ")[0] for fact in released if ": is a public " in fact}
        self.crates: dict[str, Crate] = {}
        self.paths: dict[Key, set[str]] = {}
        self.reached: set[Key] = set()

    def facts(self) -> Facts:
        facts: Facts = set()
        for root in self.roots:
            self._crate(root)
        self.reached = {key for key, paths in self.paths.items() if any(map(self._is_offered, paths))}
        for key in self.reached:
            aliases = filter(self._is_offered, self.paths[key] - {self._name(key)})
            facts |= {f"{alias}: is {self._name(key)}" for alias in aliases}
        described: set[Key] = set()
        while pending := self.reached - described:
            described |= pending
            for key in pending:
                if key.path[0] in self.members:
                    facts.update(self._item(key))
            for crate in list(self.crates.values()):
                for impl in crate.impls:
                    facts.update(self._impl(crate, impl))
        return facts

    def _is_offered(self, path: str) -> bool:
        return path.split("::")[0] in self.roots

    def _crate(self, name: str) -> Crate:
        if name not in self.crates:
            crate = self.crates[name] = Crate(self.document(name))
            for path, key in self._exports(crate, crate.root, name):
                self.paths.setdefault(key, set()).add(path)
        return self.crates[name]

    def _exports(self, crate: Crate, module: Json, prefix: str) -> Iterator[tuple[str, Key]]:
        """Every public path below a module, through re-exports of other crates too."""
        for item in (crate.index[number] for number in module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            if item["visibility"] != "public":
                continue
            number, name = (use["id"], use["name"]) if use else (item["id"], item["name"])
            path = prefix if use and use["is_glob"] else f"{prefix}::{name}"
            if "module" in crate.index.get(number, {}).get("inner", {}):
                yield from self._exports(crate, crate.index[number], path)
            elif (key := crate.keys[number]).kind == "module" and key.path[0] in self.members:
                other = self._crate(key.path[0])
                yield from self._exports(other, other.items[key], path)
            else:
                yield path, key

    def _name(self, key: Key) -> str:
        origin, last = key.path[0], key.path[-1]
        if origin in STANDARD:
            return last if last in PRELUDE and key.path[1] not in {"io", "fmt"} else f"{key.path[1]}::{last}"
        if origin not in self.members:
            return f"{origin.replace('serde_core', 'serde')}::{last}"
        self._crate(origin)
        unnameable, paths = f"{origin}::_::{last}", self.paths.get(key, set())
        # Which other crates are loaded depends on the order of the walk, so their re-exports must not count.
        own = {path for path in paths if self._is_offered(path) or path.startswith(f"{origin}::")}
        kept = (own | {unnameable}) & self.released_names
        return min(kept or own or {unnameable}, key=lambda path: (not self._is_offered(path), path.count("::"), path))

    def _syntax(self, crate: Crate) -> Syntax:
        """Writes Rust, and marks each item that it names as reached."""

        def name_of(number: int) -> str:
            self.reached.add(crate.keys[number])
            return self._name(crate.keys[number])

        return Syntax(name_of)

    def _item(self, key: Key) -> Iterator[str]:
        crate = self._crate(key.path[0])
        name, item, syntax = self._name(key), crate.items[key], self._syntax(crate)
        kind, inner = tagged(item["inner"])
        if kind == "function":
            yield f"{name}: is a public function"
            yield from self._member(crate, name, item)
            return
        generics = inner.get("generics") if isinstance(inner, dict) else None
        yield f"{name}: is a public {kind.replace('_', ' ')}{syntax.parameters(generics) if generics else ''}"
        yield from bounds(name, syntax.predicates(generics) if generics else [])
        for attribute, value in map(tagged, item["attrs"]):
            if attribute == "repr":
                yield f"{name}: repr {' '.join(f'{part}={text}' for part, text in value.items() if text)}"
        match kind:
            case "struct":
                yield from self._fields(crate, name, item)
            case "enum":
                yield from self._variants(crate, name, item)
            case "trait":
                yield from self._trait(crate, name, inner)
            case "type_alias" | "static":
                yield f"{name}: type {syntax.type(inner['type'])}"
            case "constant":
                yield f"{name}: type {syntax.type(inner['type'])}"
                if inner["const"]["value"]:
                    yield f"{name}: value {inner['const']['value']}"
            case _:
                assert kind == "macro", f"{name} is an item of an unknown kind: {kind}"

    def _fields(self, crate: Crate, name: str, item: Json) -> Iterator[str]:
        """The fields of a struct or a variant."""
        form, inner = tagged(tagged(item["inner"])[1]["kind"])
        numbers = inner if form == "tuple" else inner["fields"] if inner else []
        has_private = None in numbers if form == "tuple" else bool(inner and inner["has_stripped_fields"])
        is_literal = not has_private and "non_exhaustive" not in item["attrs"]
        if is_literal:
            yield f"{name}: has a literal {'(..)' if form == 'tuple' else '{..}' if inner else 'without fields'}"
        for field in (crate.index[number] for number in numbers if number is not None):
            yield f"{name}: field {field['name']} {self._syntax(crate).type(field['inner']['struct_field'])}"
            if is_literal:
                yield f"{name}: requires field {field['name']} in literals"

    def _variants(self, crate: Crate, name: str, item: Json) -> Iterator[str]:
        inner = item["inner"]["enum"]
        variants = [crate.index[number] for number in inner["variants"]]
        is_exhaustive = not inner["has_stripped_variants"] and "non_exhaustive" not in item["attrs"]
        can_be_cast = all(variant["inner"]["variant"]["kind"] == "plain" for variant in variants)
        if is_exhaustive:
            yield f"{name}: is exhaustive"
        value = -1
        for variant in variants:
            explicit = variant["inner"]["variant"]["discriminant"]
            value = int(explicit["value"]) if explicit else value + 1
            yield f"{name}: variant {variant['name']}{f' = {value}' * can_be_cast}"
            yield from self._fields(crate, f"{name}::{variant['name']}", variant)
            if is_exhaustive:
                yield f"{name}: requires an arm for {variant['name']}"

    def _trait(self, crate: Crate, name: str, inner: Json) -> Iterator[str]:
        if inner["is_dyn_compatible"]:
            yield f"{name}: is dyn compatible"
        if inner["is_unsafe"]:
            yield f"{name}: requires unsafe impl"
        for supertrait in self._syntax(crate).bounds(inner["bounds"]):
            yield from (f"{name}: implies {supertrait}", f"{name}: requires {supertrait}")
        for member in (crate.index[number] for number in inner["items"]):
            kind, content = tagged(member["inner"])
            facts = list(self._member(crate, f"{name}::{member['name']}", member))
            yield from facts
            # Implementations repeat the bounds of a member, so a bound must not go either.
            yield from (fact.replace(": requires ", ": declares ", 1) for fact in facts)
            if not content[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]:
                yield f"{name}: requires member {member['name']}"

    def _member(self, crate: Crate, name: str, item: Json) -> Iterator[str]:
        """A function, or an associated constant or type."""
        syntax = self._syntax(crate)
        kind, inner = tagged(item["inner"])
        if kind == "assoc_const":
            yield f"{name}: const {syntax.type(inner['type'])}"
            if (inner["value"] or "_")[0].isdigit():
                yield f"{name}: value {inner['value']}"
            return
        yield from bounds(name, syntax.predicates(inner["generics"]))
        if kind == "assoc_type":
            yield f"{name}: type{syntax.parameters(inner['generics'])}{' = ' + syntax.type(inner['type']) if inner['type'] else ''}"
            yield from (f"{name}: requires {bound}" for bound in syntax.bounds(inner["bounds"]))
            return
        header = inner["header"]
        yield f"{name}: {'async ' * header['is_async']}fn{syntax.parameters(inner['generics'])}{syntax.call(inner['sig'])}"
        if header["is_const"]:
            yield f"{name}: is const"
        if header["is_unsafe"]:
            yield f"{name}: requires unsafe"

    def _impl(self, crate: Crate, impl: Json) -> Iterator[str]:
        """An impl counts once all items of the workspace in its header are reached."""
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        header: list[Key] = []

        def note(number: int) -> str:
            header.append(crate.keys[number])
            return ""

        Syntax(note).type(impl["for"])
        if impl["trait"]:
            Syntax(note).path(impl["trait"])
        ours = {key for key in header if key.path[0] in self.members}
        if not ours or not ours <= self.reached:
            return
        syntax = self._syntax(crate)
        owner, members = syntax.type(impl["for"]), [crate.index[number] for number in impl["items"]]
        if impl["trait"]:
            trait = syntax.path(impl["trait"])
            if trait in UNSTABLE_TRAITS:
                return
            subject = f"{owner} as {trait}"
            yield f"{subject}: is implemented"
            yield from bounds(subject, syntax.predicates(impl["generics"]))
            for member in members:
                if "assoc_type" in member["inner"]:
                    yield from self._member(crate, f"<{subject}>::{member['name']}", member)
            return
        for member in members:
            if member["visibility"] == "public":
                yield from self._member(crate, f"{owner}::{member['name']}", member)
                yield from bounds(f"{owner}::{member['name']}", syntax.predicates(impl["generics"]))


def bounds(subject: str, predicates: list[str]) -> Iterator[str]:
    """`?Sized` is the one bound that offers something."""
    return (f"{subject}: {'allows' if ': ?' in predicate else 'requires'} {predicate}" for predicate in predicates)
