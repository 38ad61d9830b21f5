"""Nothing that a release offers to programs is gone or changed. surface/README.md explains the lists."""

import os
import re
from contextlib import closing

import pytest
from cluster import REPOSITORY, System, programs
from drives import Rack
from surface import c, commands, facts, python, s3, scenarios, server_file


def check(kind, found):
    broken = facts.breaks(facts.released(kind), found)
    assert not broken, f"programs written against the release can break (tests/surface/lists/{kind}.txt):\n" + "\n".join(broken)
    if os.environ.get("DAOS_RECORD_SURFACE"):
        facts.record(kind, found)
    assert facts.released(kind), f"the list {kind} is empty"


@pytest.mark.parametrize("program", commands.PROGRAMS)
def test_command_line(program):
    check(f"commands-{program}", commands.CommandLines(programs(), commands.hidden_names(REPOSITORY)).facts(program))


@pytest.mark.parametrize(
    "scenario", [scenarios.containers, scenarios.data, scenarios.backup, scenarios.tenants, scenarios.page, s3.s3]
)
@pytest.mark.parametrize("engine", [("--targets", "2", "--size", "2GiB", "--fabric", "local,tcp")], ids=["tcp"], indirect=True)
def test_answers_of_one_engine(engine, scenario):
    check(f"answers-{scenario.__name__}", scenario(engine))


@pytest.mark.parametrize(
    "scenario",
    [
        *(pytest.param(slow, marks=pytest.mark.slow) for slow in (scenarios.copies, scenarios.levels, scenarios.recovery)),
        scenarios.loss,
    ],
)
def test_answers_of_a_cluster(cluster, scenario):
    check(f"answers-{scenario.__name__}", scenario(cluster))


def test_answers_of_a_new_machine(folder):
    with closing(scenarios.Isolated(folder / "engine")) as system:
        check("answers-machine", scenarios.machine(system))


def test_answers_about_drives(folder):
    with Rack(folder) as rack:
        check("answers-drives", scenarios.drives(rack))


def test_every_released_command_has_a_recorded_answer():
    answers = {fact for path in facts.LISTS.glob("answers-*") for fact in facts.released(path.stem)}
    worked = [re.sub(r" (-j|\{target\})", "", fact) for fact in answers if fact.endswith(": exit 0") and " -j " in fact]
    lines = {fact for program in commands.PROGRAMS for fact in facts.released(f"commands-{program}")}
    names = {fact.removesuffix(": is a command") for fact in lines if fact.endswith(": is a command")}
    assert {name for name in names if not any(re.match(f"{name}[ :]", line) for line in worked)} == set(scenarios.WITHOUT_JSON)


def test_server_file(folder):
    with closing(scenarios.Isolated(folder / "engine")) as system:
        check("server-file", server_file.ServerFiles(system).facts())
        check("server-file-drives", server_file.ServerFiles(system, server_file.example_with_drives).facts())


def test_c(folder):
    System(folder).run(REPOSITORY / "scripts/install-sdk.sh", folder)
    check("c", c.installed(folder))


def test_python(python_site):
    check("python", python.package(python_site, "daos") | python.project(REPOSITORY / "client/python/pyproject.toml"))
