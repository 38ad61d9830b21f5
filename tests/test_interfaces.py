"""Random file calls through each interface give the answers and the tree of a local folder. tests/comparing has the parts.

| Variable | Meaning |
|---|---|
| `COMPARE_SEQUENCES` | the number of sequences in each test |
| `COMPARE_SEED` | a number, or `random`. The default is 0 |
| `COMPARE_REPORT` | a file. Tests go on after a difference, and append one shrunk sequence for each kind of difference |

To replay a sequence, paste it into `STORIES`.
"""

import os
import random
import subprocess
import tempfile
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
from cluster import REPOSITORY, Engine
from comparing import intended
from comparing.adapters import Launcher
from comparing.calls import Call
from comparing.interfaces import INTERFACES, LOCAL, LOCAL_FSSPEC, MOUNT
from comparing.search import search

# Each call of the command line starts a process, and mounts wait for each other's leases.
QUICK = {**dict.fromkeys(INTERFACES, 20), "daos": 8, "mount": 10}
LONG = {**dict.fromkeys(INTERFACES, 1000), "daos": 200}
STORIES = {
    "a protected folder is renamed over a link": [
        Call("mkdir", path="c"),
        Call("symlink", target="a", path="b"),
        Call("chattr", path="c", mode="i"),
        Call("rename", path="c", to="b"),
    ],
    "a folder that another caller has moved is renamed": [
        Call("mkdir", path="d"),
        Call("mkdir", path="d/d"),
        Call("rename", caller=1, path="d/d", to="a"),
        Call("rename", path="a", to="d/b"),
    ],
    "a write follows a chosen time at once": [
        Call("open", path="a", mode="w"),
        Call("write", offset=70_000, length=10),
        Call("utime", caller=1, path="a", value=7),
        Call("write", offset=70_000, length=10),
    ],
    "a close follows a time that another caller has chosen": [
        Call("open", path="a", mode="w"),
        Call("write", offset=70_000, length=10),
        Call("utime", caller=1, path="a", value=7),
        Call("close"),
    ],
    "a folder moves to another spelling of its path": [Call("mkdir", path="a"), Call("move", path="a", to="a/../a")],
    "a link moves onto another name of its file": [
        Call("write_file", path="a", length=10),
        Call("link", path="a", to="b"),
        Call("symlink", target="a", path="c"),
        Call("move", path="c", to="b"),
    ],
    "an append-only file is touched": [
        Call("write_file", path="a", length=10),
        Call("chattr", path="a", mode="a"),
        Call("touch", path="a"),
    ],
    "parents are made through a loop": [Call("symlink", target="a", path="a"), Call("makedirs", path="a/b")],
    "a file is copied onto itself": [Call("write_file", path="a", length=10), Call("copy", path="a", to="b/../a")],
    "two callers append to one file": [
        Call("open", path="log", mode="a"),
        Call("open", caller=1, slot=1, path="log", mode="a"),
        Call("append", length=10),
        Call("append", caller=1, slot=1, start=10, length=4097),
        Call("append", start=20, length=10),
    ],
}


@pytest.fixture(scope="module")
def launcher():
    """An engine in memory, where durable writes do not wait for a disk."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="daos-")))
        subprocess.check_call(["mount", "-t", "tmpfs", "-o", "mode=755", "comparing", folder])
        stack.callback(subprocess.check_call, ["umount", "--lazy", folder])
        engine = Engine(folder / "engine")
        stack.callback(engine.stop)
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "1GiB", "tank")
        yield Launcher(engine, folder / "adapters")


def check(launcher, interface, count, seed=0, **options):
    count, report = int(os.environ.get("COMPARE_SEQUENCES", count)), os.environ.get("COMPARE_REPORT")
    seed = os.environ.get("COMPARE_SEED", seed)
    seed = random.randrange(1 << 32) if seed == "random" else int(seed)
    found = []
    with closing(search(launcher, interface, count, seed, **options)) as findings:
        for finding in findings:
            found.append(finding)
            if not report:
                break
            with open(report, "a") as file:
                print(finding, file=file)
    if found:
        pytest.fail("\n".join([f"COMPARE_SEED={seed} COMPARE_SEQUENCES={count}\n", *map(str, found)]), pytrace=False)


@pytest.mark.parametrize("reference", [LOCAL, LOCAL_FSSPEC], ids=["posix", "filesystem"])
def test_a_reference_agrees_with_itself(launcher, reference):
    check(launcher, reference, 20)


@pytest.mark.parametrize("name", INTERFACES)
def test_quick_sequences(launcher, name):
    check(launcher, INTERFACES[name], QUICK[name], stories=STORIES.values())


@pytest.mark.parametrize("name", INTERFACES)
def test_quick_faults(launcher, name):
    check(launcher, INTERFACES[name], 1, seed=list(INTERFACES).index(name), has_faults=True)


@pytest.mark.slow
@pytest.mark.parametrize("name", INTERFACES)
def test_long_sequences(launcher, name):
    check(launcher, INTERFACES[name], LONG[name], seed=100)


@pytest.mark.slow
@pytest.mark.parametrize("name", INTERFACES)
def test_long_faults(launcher, name):
    check(launcher, INTERFACES[name], 30, seed=100, has_faults=True)


def first_finding(launcher, interface, bug, count, **options):
    with closing(search(launcher, replace(interface, adapter=f"planted:{bug}"), count, 0, **options)) as findings:
        return next(findings)


def test_a_planted_bug_that_ignores_the_umask_is_found(launcher):
    finding = first_finding(launcher, LOCAL, "IgnoredUmask", 99)
    assert "mode of a" in finding.difference.kind
    assert "umask" in [call.name for call in finding.calls] and len(finding.calls) <= 4


def test_a_planted_bug_that_appends_at_a_stale_offset_is_found(launcher):
    finding = first_finding(launcher, LOCAL, "StaleAppend", 99)
    assert finding.difference.kind == "after append: contents of a file"


def test_a_planted_bug_that_reports_an_outage_as_absent_is_found(launcher):
    finding = first_finding(launcher, MOUNT, "OutageAsAbsent", 50, has_faults=True, shrinking_seconds=0)
    assert "planted" in finding.difference.description


def test_the_table_of_intended_differences_is_short():
    assert len(intended.TABLE) <= 15
    assert all(set(row.interfaces.split()) <= set(INTERFACES) for row in intended.TABLE)
    assert not [row for row in intended.TABLE if "ENOENT" in row.errors]


def test_the_manual_lists_the_intended_differences():
    listed = (REPOSITORY / "docs/interfaces.md").read_text().partition("## Differences")[2]
    assert [line[2:] for line in listed.splitlines() if line.startswith("* ")] == [row.sentence for row in intended.TABLE]
