"""Runs rustdoc on single crates of the workspace, against the libraries that the build has left.

`cargo doc` would check every dependency again, and wait for the lock of the build. This module compiles nothing and takes no lock.
"""

import hashlib
import json
import os
import re
import tempfile
from pathlib import Path
from typing import Any

from .facts import output

Json = dict[str, Any]
# JSON output is an unstable option. Cargo never sees this variable, because build scripts would run again.
UNSTABLE = {**os.environ, "RUSTC_BOOTSTRAP": "1"}


def document(name: str, source: Path, *options: str) -> Json:
    """The JSON that rustdoc makes of one crate."""
    with tempfile.TemporaryDirectory() as folder:
        fixed = ["-Zunstable-options", "--output-format=json", "--cap-lints=allow", "--crate-type=lib", f"--crate-name={name}"]
        output("rustdoc", *fixed, "-o", folder, *options, source, environment=UNSTABLE)
        result: Json = json.loads(Path(folder, f"{name}.json").read_text())
    return result


class Workspace:
    """The crates that `roots` depend on, as they were built into the folder `programs`."""

    def __init__(self, repository: Path, programs: Path, roots: list[str]) -> None:
        self.built = programs / "deps"
        self.cache = Path(os.environ.get("CARGO_TARGET_DIR", repository / "target")) / "surface"
        question = ["metadata", "--locked", "--format-version=1", "--filter-platform=host-tuple"]
        metadata = json.loads(output("cargo", *question, folder=repository))
        self.packages = {package["id"]: package for package in metadata["packages"]}
        self.dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
        members = [self.packages[member] for member in metadata["workspace_members"]]
        self.members = {library(package)["name"]: package for package in members if library(package)}

        # The workspace's build has features that users of the roots do not get.
        chosen = [f"--package={self.members[root]['name']}" for root in roots]
        tree = output(
            "cargo", "tree", "--locked", "--edges=normal", "--prefix=none", "--format={lib} {f}", *chosen, folder=repository
        )
        self.features = {name: features.split(",") for name, features in re.findall(r"^(\w+) ([\w,-]+)", tree, re.MULTILINE)}

        self.libraries = {root: programs / f"lib{root}.rlib" for root in roots}
        for path in list(self.libraries.values()):
            assert path.exists(), f"{path} is missing; run cargo build --workspace --lib --bins"
            for name, files in self._linked(path).items():
                self.libraries.setdefault(name, files[0])

    def document(self, name: str) -> Json:
        """The JSON of a member. It is cached until the member's library or sources change."""
        package, built = self.members[name], self.libraries[name]
        source = Path(library(package)["src_path"])
        inputs = [(path, path.stat().st_mtime_ns) for path in [built, Path(__file__), *sorted(source.parent.rglob("*.rs"))]]
        key = hashlib.sha256(repr((inputs, self.features.get(name))).encode()).hexdigest()
        cached = self.cache / f"{name}.json"
        result: Json = json.loads(cached.read_text()) if cached.exists() else {}
        if result.get("cache_key") != key:
            options = [f"--edition={package['edition']}", f"-Ldependency={self.built}", *self._externs(package, built)]
            options += [f'--cfg=feature="{feature}"' for feature in self.features.get(name, [])]
            result = {**document(name, source, *options), "cache_key": key}
            self.cache.mkdir(parents=True, exist_ok=True)
            draft = cached.with_suffix(f".{os.getpid()}")
            draft.write_text(json.dumps(result))
            draft.replace(cached)
        return result

    def _linked(self, built: Path) -> dict[str, list[Path]]:
        """The libraries that a library was compiled against, by name. One name can have several versions."""
        found: dict[str, list[Path]] = {}
        for name, suffix in re.findall(
            r"^\d+ (\w+)(-\w+) hash", output("rustc", "-Zls=root", built, environment=UNSTABLE), re.MULTILINE
        ):
            files = (self.built / f"lib{name}{suffix}.{kind}" for kind in ["rlib", "so"])
            for file in filter(Path.exists, files):
                found.setdefault(name, []).append(file)
        return found

    def _externs(self, package: Json, built: Path) -> list[str]:
        linked, options = self._linked(built), []
        for dependency in self.dependencies[package["id"]]:
            target = library(self.packages[dependency["pkg"]])
            files = linked.get(target["name"], [])
            if len(files) > 1:
                # The dependency file of a library names its sources, and so its version.
                version = "/".join(Path(target["src_path"]).parts[-3:])
                files = [file for file in files if version in (self.built / f"{file.stem[3:]}.d").read_text()]
            if any(use["kind"] is None for use in dependency["dep_kinds"]):
                options += [f"--extern={dependency['name']}={file}" for file in files[:1]]
        return options


def library(package: Json) -> Json:
    """The library target of a package, or nothing."""
    return next((target for target in package["targets"] if {"lib", "rlib", "proc-macro"} & set(target["kind"])), {})
