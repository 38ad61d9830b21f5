"""Writes the types, bounds and signatures of rustdoc's JSON as Rust. An unknown form raises an error."""

from collections.abc import Callable, Iterable
from typing import Any

from .rustdoc import Json


def tagged(value: Json | str) -> tuple[str, Any]:
    """The name and the content of an enum value in serde's form."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Syntax:
    """`name_of` gives the path of an item from its number in the crate's JSON."""

    def __init__(self, name_of: Callable[[int], str]) -> None:
        self.name_of = name_of

    def type(self, value: Json | str) -> str:
        kind, inner = tagged(value)
        match kind:
            case "generic" | "primitive":
                return str(inner)
            case "resolved_path":
                return self.path(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {' + '.join(self.bounds(inner))}"
            case "dyn_trait":
                traits = sorted(self.path(trait["trait"]) for trait in inner["traits"])
                return f"dyn {' + '.join(traits + [inner['lifetime']] * bool(inner['lifetime']))}"
            case "function_pointer":
                return f"{'unsafe ' * inner['header']['is_unsafe']}fn{self.call(inner['sig'])}"
            case "qualified_path":
                owner = self.type(inner["self_type"])
                if inner["trait"]:
                    owner = f"<{owner} as {self.path(inner['trait'])}>"
                return f"{owner}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"unknown form of a type: {value}")

    def path(self, path: Json) -> str:
        return self.name_of(path["id"]) + self.arguments(path["args"])

    def arguments(self, value: Json | None) -> str:
        if value is None:
            return ""
        kind, inner = tagged(value)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, inner['inputs']))}){self.result(inner['output'])}"
        parts = [self.term(argument) for argument in inner["args"]]
        for constraint in inner["constraints"]:
            how, what = tagged(constraint["binding"])
            parts.append(
                constraint["name"] + (f" = {self.term(what)}" if how == "equality" else f":{'+'.join(self.bounds(what))}")
            )
        return angled(parts)

    def term(self, value: Json) -> str:
        kind, inner = tagged(value)
        return self.type(inner) if kind == "type" else str(inner if kind == "lifetime" else inner["expr"])

    def bounds(self, bounds: list[Json]) -> list[str]:
        def one(kind: str, inner: Any) -> str:
            if kind == "trait_bound":
                return "?" * int(inner["modifier"] == "maybe") + self.path(inner["trait"])
            return f"use<{', '.join(tagged(captured)[1] for captured in inner)}>" if kind == "use" else str(inner)

        return sorted(one(*tagged(bound)) for bound in bounds)

    def parameters(self, generics: Json) -> str:
        """The generic parameters with their defaults. `predicates` has their bounds."""
        parts = []
        for parameter in generics["params"]:
            kind, inner = tagged(parameter["kind"])
            if kind == "const":
                parts.append(f"const {parameter['name']} {self.type(inner['type'])}")
            elif not inner.get("is_synthetic"):
                parts.append(parameter["name"] + (f" = {self.type(inner['default'])}" if inner.get("default") else ""))
        return angled(parts)

    def predicates(self, generics: Json) -> list[str]:
        """One text for each bound, whether it stands at its parameter or in a `where` clause."""
        found = []
        for parameter in generics["params"]:
            inner = tagged(parameter["kind"])[1]
            if not inner.get("is_synthetic"):
                found += [
                    f"{parameter['name']}: {bound}" for bound in self.bounds(inner.get("bounds", [])) + inner.get("outlives", [])
                ]
        for kind, inner in map(tagged, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                found += [f"{inner['lifetime']}: {bound}" for bound in inner["outlives"]]
            # Derive macros add bounds on the types of fields. Without a parameter in them they always hold.
            elif "'generic':" in repr(inner):
                found += [f"{self.type(inner['type'])}: {bound}" for bound in self.bounds(inner["bounds"])]
        return sorted(set(found))

    def call(self, signature: Json) -> str:
        """Parameters and result. Callers see no names of parameters but `self`."""
        inputs = ("self " * (name == "self") + self.type(value) for name, value in signature["inputs"])
        return f"({', '.join(inputs)}){self.result(signature['output'])}"

    def result(self, value: Json | None) -> str:
        return f" -> {self.type(value)}" if value else ""
