"""The requests that calls cost through a real mount of default settings, against tests/mount-costs.txt. WRITE_GOLDEN=1 writes that table."""

import os
import statistics
import time
from contextlib import ExitStack
from pathlib import Path

from mounts import Home

TABLE = Path(__file__).with_name("mount-costs.txt")
HEADER = "# Requests of one call, the lookup of its name included. tests/test_mount_costs.py compares them.\n"
CALLS, ROUNDS = 16, 5
DATA = b"x" * 47_008


def requests(engine):
    # The end of a use follows a close.
    time.sleep(0.05)
    lines = engine.run("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count").stdout.splitlines()
    return sum(int(line.split()[-1]) for line in lines if 'module="object"' in line)


def cost(engine, folder, call):
    """Renewals of leases add less than one request to each call."""
    counts = []
    for attempt in range(ROUNDS):
        before = requests(engine)
        for number in range(CALLS):
            call(folder / f"{attempt}-{number}")
        counts.append((requests(engine) - before) // CALLS)
    return statistics.median(counts)


def test_no_call_costs_more_than_its_row(engine):
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back=False)
        (home.mount() / "folder").mkdir()
        # Each call gets a new mount, which has cached nothing.
        calls = {
            "create, write 47 KB, close": lambda path: path.write_bytes(DATA),
            "chmod": lambda path: path.chmod(0o600),
            "setxattr": lambda path: os.setxattr(path, "user.key", b"value"),
        }
        found = {}
        for name, call in calls.items():
            home.unmount(next(reversed(home.processes)))
            found[name] = cost(engine, home.mount() / "folder", call)
        last = home.mount() / "folder/0-0"
        assert (last.read_bytes(), last.stat().st_mode & 0o777, os.getxattr(last, "user.key")) == (DATA, 0o600, b"value")
    if os.environ.get("WRITE_GOLDEN"):
        TABLE.write_text(HEADER + "".join(f"{name:28}| {count}\n" for name, count in found.items()))
    rows = (line.split("|") for line in TABLE.read_text().splitlines()[1:])
    assert found == {name.strip(): int(count) for name, count in rows}
