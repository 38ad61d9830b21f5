"""The names and signatures of a Python package. It is imported by a child process: python -m surface.python PACKAGE"""

import dis
import importlib
import inspect
import os
import pkgutil
import sys
import tomllib
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any

from .facts import Facts, output

# Python adds these to classes by itself, depending on its version.
IMPLICIT = {"abstractmethods", "annotations", "dict", "doc", "firstlineno", "module", "static_attributes", "weakref"}


def package(site: Path, name: str) -> Facts:
    """The facts of the package `name` in the folder `site`."""
    environment = {**os.environ, "PYTHONPATH": f"{site}:{Path(__file__).parent.parent}", "PYTHONDONTWRITEBYTECODE": "1"}
    return set(output(sys.executable, "-m", __name__, name, environment=environment).splitlines())


def project(pyproject: Path) -> Facts:
    """The name and the entry points that a wheel gets."""
    table = tomllib.loads(pyproject.read_text())["project"]
    points = {
        f"entry point {group}: {name} = {place}"
        for group, entries in table["entry-points"].items()
        for name, place in entries.items()
    }
    return points | {f"project: name {table['name']}", f"project: Python {table['requires-python']}"}


class AbsentTorch:
    """Imports any name of PyTorch as an empty class. Signatures do not need its gigabytes."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        loader: Any = self
        return ModuleSpec(name, loader, is_package=True) if name.split(".")[0] == "torch" else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = lambda name: type(name, (), {"__module__": module.__name__})


def is_public(name: str) -> bool:
    return not name.startswith("_") or (name.endswith("__") and name.strip("_") not in IMPLICIT)


def of_module(root: str, module: ModuleType) -> Iterator[str]:
    yield f"{module.__name__}: module"
    yield from (f"{module.__name__}: exports {name}" for name in getattr(module, "__all__", []))
    for name, thing in vars(module).items():
        path = f"{module.__name__}.{name}"
        is_listed = name in getattr(module, "__all__", [])
        is_imported = inspect.ismodule(thing) or getattr(thing, "__module__", module.__name__) != module.__name__
        if name.startswith("_") or (is_imported and not is_listed):
            continue
        if inspect.isclass(thing):
            yield from of_class(root, path, thing)
        elif callable(thing):
            yield from of_function(path, thing, is_method=False)
        else:
            yield f"{path}: {type(thing).__name__}"


def of_class(root: str, path: str, cls: type) -> Iterator[str]:
    yield f"{path}: class"
    yield from (f"{path}: derives from {base.__name__}" for base in cls.__mro__[1:-1] if is_public(base.__name__))
    own = [cls, *(base for base in cls.__mro__[1:] if base.__module__.split(".")[0] == root)]
    for name in filter(is_public, {name for base in own for name in vars(base)}):
        member = inspect.getattr_static(cls, name)
        if isinstance(member, staticmethod | classmethod):
            yield f"{path}.{name}: callable on the class"
            yield from of_function(f"{path}.{name}", getattr(cls, name), is_method=False)
        elif inspect.isroutine(member) and callable(member):
            yield from of_function(f"{path}.{name}", member, is_method=True)
        else:
            yield f"{path}.{name}: attribute"
            if isinstance(member, property) and member.fset:
                yield f"{path}.{name}: can be set"
        if name == "__init__" and inspect.isfunction(member):
            stored = (step.argval for step in dis.get_instructions(member) if step.opname == "STORE_ATTR")
            yield from (f"{path}.{attribute}: attribute" for attribute in filter(is_public, stored))


def of_function(path: str, function: Any, is_method: bool) -> Iterator[str]:
    yield f"{path}: {'async ' * inspect.iscoroutinefunction(function)}function"
    for place, parameter in enumerate(list(inspect.signature(function).parameters.values())[is_method:], 1):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{path}: takes any {parameter.kind.description.split()[1]} arguments"
            continue
        name = str(place) if parameter.kind == parameter.POSITIONAL_ONLY else parameter.name
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{path}: position {place}{f' is {name}' * (name == parameter.name)}"
        if name == parameter.name:
            yield f"{path}: keyword {name}"
        if parameter.default is parameter.empty:
            yield f"{path}: requires {name}"
        else:
            # The text of a marker object holds its address.
            yield f"{path}: default {name} = {repr(parameter.default).split(' at 0x')[0]}"


def main(root: str) -> None:
    sys.meta_path.insert(0, AbsentTorch())
    found = pkgutil.walk_packages(importlib.import_module(root).__path__, f"{root}.")
    for name in [root, *(module.name for module in found if "._" not in module.name)]:
        print("\n".join(of_module(root, importlib.import_module(name))))


if __name__ == "__main__":
    main(sys.argv[1])
