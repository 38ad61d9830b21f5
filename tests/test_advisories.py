"""ci/advisories.py on a small made-up database. The real one needs a network, which CI does not have."""

import runpy
import subprocess
import tomllib

import pytest
from cluster import REPOSITORY

SCRIPT = REPOSITORY / "ci/advisories.py"
FUNCTIONS = runpy.run_path(str(SCRIPT))
ACCEPTED = '[TEST-1]\ncrates = ["parser 1.2.0"]\nreason = "never called"\n'


def advise(folder, number, crate, versions, more=""):
    file = folder / f"database/crates/{crate}/TEST-{number}.md"
    file.parent.mkdir(parents=True, exist_ok=True)
    head = f'[advisory]\nid = "TEST-{number}"\npackage = "{crate}"\n{more}\n[versions]\n{versions}'
    file.write_text(f"```toml\n{head}\n```\n\n# Fault {number}\n\n```rust\nlet example = 1;\n```\n")


def check(folder, accepted="", parser="1.2.0", database=None):
    crates = [("parser", parser), ("hasher", "0.2.1"), ("hasher", "0.3.0")]
    lock = "".join(f'[[package]]\nname = "{name}"\nversion = "{version}"\nsource = "registry"\n' for name, version in crates)
    (folder / "Cargo.lock").write_text(f'{lock}[[package]]\nname = "ours"\nversion = "1.0.0"\n')
    (folder / "accepted.toml").write_text(accepted)
    options = ["--database", database or folder / "database", "--accepted", folder / "accepted.toml"]
    done = subprocess.run([SCRIPT, *options, folder / "Cargo.lock"], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def test_each_advisory_that_applies_is_named(tmp_path):
    advise(tmp_path, 1, "parser", 'patched = [">= 1.2.1"]')
    advise(tmp_path, 2, "parser", 'patched = [">= 2.0.0"]\nunaffected = ["< 1.3.0"]')
    advise(tmp_path, 3, "parser", "patched = []", 'withdrawn = "2020-01-01"')
    advise(tmp_path, 4, "hasher", 'patched = ["^0.3.0"]', 'informational = "unsound"')
    advise(tmp_path, 5, "ours", "patched = []")
    code, said = check(tmp_path)
    assert code == 1
    assert [line.split(maxsplit=1)[1] for line in said.splitlines() if line.startswith("NEW")] == [
        "TEST-1 parser 1.2.0 (vulnerability; patched in >= 1.2.1): Fault 1",
        "TEST-4 hasher 0.2.1 (unsound; patched in ^0.3.0): Fault 4",
    ]


def test_an_advisory_is_accepted_for_one_version_with_a_reason(tmp_path):
    advise(tmp_path, 1, "parser", 'patched = [">= 1.3.0"]')
    assert check(tmp_path, ACCEPTED)[0] == check(tmp_path, parser="1.3.0")[0] == 0
    for (code, said), sign in [
        (check(tmp_path, ACCEPTED, parser="1.2.1"), "NEW"),
        (check(tmp_path, ACCEPTED.replace("never called", " ")), "NEW"),
        (check(tmp_path, ACCEPTED, parser="1.3.0"), "UNUSED"),
    ]:
        assert code == 1 and said.startswith(sign), said


def test_a_database_is_cloned(tmp_path):
    advise(tmp_path, 1, "parser", "patched = []")
    for command in ("init", "add .", "-c user.name=test -c user.email=test@localhost commit -m first"):
        subprocess.run(["git", *command.split()], cwd=tmp_path / "database", capture_output=True, check=True)
    code, said = check(tmp_path, ACCEPTED, database=(tmp_path / "database").as_uri())
    assert code == 0 and "accepted TEST-1" in said, said


def test_a_check_that_cannot_run_fails(tmp_path):
    absent, not_cloned = check(tmp_path), check(tmp_path, database=(tmp_path / "absent").as_uri())
    advise(tmp_path, 1, "parser", 'patched = ["soon"]')
    for (code, said), sign in [(absent, "no advisories"), (not_cloned, "nothing was checked"), (check(tmp_path), "not checked")]:
        assert code == 1 and sign in said and "Traceback" not in said, said


@pytest.mark.parametrize(
    ("requirement", "inside", "outside"),
    [
        (">= 1.2.3, < 1.10.0", "1.2.3 1.9.0+build 1.10.0-rc.1", "1.2.2 1.2.3-rc.1 1.10.0"),
        ("^1.2.3", "1.2.3 1.9.0", "1.2.2 2.0.0"),
        ("0.2.3", "0.2.3 0.2.9", "0.2.2 0.3.0"),
        ("^0.0.3", "0.0.3", "0.0.4"),
        ("~1.2.3", "1.2.9", "1.3.0"),
        ("> 1.2", "1.3.0", "1.2.9"),
        ("<= 1.2", "1.2.9", "1.3.0"),
        ("= 1.2.3", "1.2.3", "1.2.4"),
        (">= 1.0.0-alpha.9", "1.0.0-alpha.10 1.0.0-beta 1.0.0", "1.0.0-alpha 1.0.0-alpha.8 1.0.0-9"),
    ],
)
def test_requirements(requirement, inside, outside):
    assert [
        version for version in f"{inside} {outside}".split() if FUNCTIONS["satisfies"](version, requirement)
    ] == inside.split()


def test_the_accepted_crates_are_still_locked():
    """An update of such a crate needs a new look at its reason."""
    locked = {" ".join(crate) for lock in ("Cargo.lock", "fuzz/Cargo.lock") for crate in FUNCTIONS["locked"](REPOSITORY / lock)}
    for name, entry in tomllib.loads((REPOSITORY / "ci/advisories.toml").read_text()).items():
        assert entry["reason"] and entry["crates"] and set(entry["crates"]) <= locked, f"update {name} in ci/advisories.toml"
