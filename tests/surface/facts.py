"""The lists of facts, and the rule that compares them.

A fact is one line, `SUBJECT: STATEMENT`. An offer may be added but not removed.
A requirement, `SUBJECT: requires ...`, may be removed but not added to a released subject.
"""

import subprocess
from pathlib import Path

LISTS = Path(__file__).parent / "lists"
REQUIRES = ": requires "

Facts = set[str]


def released(kind: str) -> Facts:
    """The recorded facts of one kind."""
    return set((LISTS / f"{kind}.txt").read_text().splitlines())


def record(kind: str, facts: Facts) -> None:
    """Replaces the list of one kind."""
    assert all(": " in fact and "\n" not in fact for fact in facts)
    (LISTS / f"{kind}.txt").write_text("".join(f"{fact}\n" for fact in sorted(facts)))


def breaks(old: Facts, new: Facts) -> list[str]:
    """The differences that can break a program written against `old`."""
    subjects = {fact.split(": ")[0] for fact in old}
    gone = [f"gone or changed: {fact}" for fact in old - new if REQUIRES not in fact]
    required = [f"new requirement: {fact}" for fact in new - old if REQUIRES in fact and fact.split(": ")[0] in subjects]
    return sorted(gone + required)


def output(*command: str | Path, environment: dict[str, str] | None = None, folder: Path | None = None, text: str = "") -> str:
    """What a tool prints when it reads `text`. A failure raises an error with the tool's message."""
    done = subprocess.run(command, env=environment, cwd=folder, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout
