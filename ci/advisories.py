#!/usr/bin/env python3
"""Checks the locked crates against RustSec's advisories.

It fails for each advisory that ci/advisories.toml does not accept, and for each entry there that no longer applies.
Without --database it clones the database from GitHub. CI has no such network, so run this before each release.
"""

import argparse
import operator
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
DATABASE_URL = "https://github.com/rustsec/advisory-db.git"
CLONE_SECONDS = 300
COMPARATOR = re.compile(r"(>=|<=|>|<|=|\^|~)?\s*(\d+(?:\.\d+){0,2})(?:-([\w.-]+))?(?:\+[\w.-]+)?")
ORDERS = {">=": operator.ge, "<=": operator.le, ">": operator.gt, "<": operator.lt, "=": operator.eq}

# Three numbers, whether it is a release, and the parts of a pre-release. Such tuples sort as semantic versions do.
Version = tuple[tuple[int, ...], bool, list[tuple[bool, int, str]]]


@dataclass(frozen=True, order=True)
class Finding:
    """An advisory that applies to a locked crate."""

    id: str
    crate: str
    version: str
    # `vulnerability`, `unsound`, `unmaintained` or `notice`.
    kind: str
    title: str
    patched: tuple[str, ...]

    def __str__(self) -> str:
        remedy = f"patched in {' or '.join(self.patched)}" if self.patched else "no patched version"
        return f"{self.id} {self.crate} {self.version} ({self.kind}; {remedy}): {self.title}"


def parse(text: str) -> tuple[str, Version]:
    """The operator and the version of a comparator such as `>= 1.2`. No operator means `^`, as in Cargo."""
    found = COMPARATOR.fullmatch(text.strip())
    if not found:
        raise ValueError(f"{text!r} is no version or comparator")
    parts = [(False, int(part), "") if part.isdigit() else (True, 0, part) for part in found[3].split(".")] if found[3] else []
    return found[1] or "^", (tuple(map(int, found[2].split("."))), not parts, parts)


def satisfies(version: str, requirement: str) -> bool:
    """Whether a version meets all comparators of a requirement. Pre-releases count by their order, as in RustSec."""
    return requirement.strip() == "*" or all(_meets(parse(version)[1], *parse(text)) for text in requirement.split(","))


def _meets(version: Version, sign: str, bound: Version) -> bool:
    numbers = bound[0]
    if sign in ORDERS:
        # A bound such as 1.2 stands for all its versions.
        return bool(ORDERS[sign](version, bound) if len(numbers) == 3 else ORDERS[sign](version[0][: len(numbers)], numbers))
    first_nonzero = next((place for place, number in enumerate(numbers) if number), len(numbers) - 1)
    fixed = numbers[: 2 if sign == "~" else first_nonzero + 1]
    return version[0][: len(fixed)] == fixed and _meets(version, ">=", bound)


def locked(lock: Path) -> set[tuple[str, str]]:
    """The names and versions of the crates that come from elsewhere."""
    return {(crate["name"], crate["version"]) for crate in tomllib.loads(lock.read_text())["package"] if "source" in crate}


def findings(database: Path, crate: str, version: str) -> Iterator[Finding]:
    for file in (database / "crates" / crate).glob("*.md"):
        try:
            head, _, text = file.read_text(encoding="utf-8").removeprefix("```toml").partition("\n```")
            entry = tomllib.loads(head)
            advisory, patched = entry["advisory"], entry["versions"].get("patched", [])
            is_safe = any(satisfies(version, safe) for safe in patched + entry["versions"].get("unaffected", []))
            if not is_safe and "withdrawn" not in advisory:
                title = text.strip().partition("\n")[0].removeprefix("# ")
                kind = advisory.get("informational", "vulnerability")
                yield Finding(advisory["id"], crate, version, kind, title, tuple(patched))
        except (KeyError, ValueError) as error:
            sys.exit(f"advisories: {file} cannot be read, so {crate} is not checked: {error!r}")


def check(database: Path, locks: list[Path], accepted_file: Path) -> bool:
    """Prints the findings, and returns whether they are exactly the accepted ones."""
    ids = sorted(file.stem for file in database.glob("crates/*/*.md"))
    if not ids:
        sys.exit(f"advisories: {database} holds no advisories; name a checkout of {DATABASE_URL}")
    accepted = tomllib.loads(accepted_file.read_text())
    crates = {crate for lock in locks for crate in locked(lock)}
    found = sorted(finding for crate in crates for finding in findings(database, *crate))
    faults = 0
    for finding in found:
        entry = accepted.get(finding.id, {})
        # A reason holds for the versions that were examined.
        is_accepted = f"{finding.crate} {finding.version}" in entry.get("crates", []) and entry.get("reason", "").strip()
        print("accepted" if is_accepted else "NEW     ", finding)
        faults += not is_accepted
    for unused in sorted(accepted.keys() - {finding.id for finding in found}):
        print(f"UNUSED   {unused} applies to no locked crate; remove it from {accepted_file.name}, or use a newer database")
        faults += 1
    print(f"{len(crates)} crates against {len(ids)} advisories, of which {ids[-1]} is the newest")
    if faults:
        print(
            f"advisories: update or replace each NEW crate, or give the reason to keep it in {accepted_file.name}",
            file=sys.stderr,
        )
    return not faults


def clone(url: str, folder: Path) -> None:
    try:
        subprocess.run(["git", "clone", "--quiet", "--depth=1", "--", url, folder], timeout=CLONE_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError):
        sys.exit(f"advisories: {url} cannot be cloned, so nothing was checked; name a checkout with --database")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--database", default=DATABASE_URL, metavar="FOLDER|URL", help="a checkout, or what to clone")
    parser.add_argument("--accepted", type=Path, default=REPOSITORY / "ci/advisories.toml", metavar="FILE")
    locks = [REPOSITORY / "Cargo.lock", REPOSITORY / "fuzz/Cargo.lock"]
    parser.add_argument("locks", type=Path, nargs="*", default=locks, metavar="LOCK", help="default: those of the repository")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        database = Path(scratch if "://" in options.database else options.database)
        if "://" in options.database:
            clone(options.database, database)
        try:
            sys.exit(0 if check(database, options.locks, options.accepted) else 1)
        except (OSError, tomllib.TOMLDecodeError) as error:
            sys.exit(f"advisories: a lock file or {options.accepted} cannot be read: {error}")


if __name__ == "__main__":
    main()
