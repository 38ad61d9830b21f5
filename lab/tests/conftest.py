"""Machines for the lab's tests. `scripts/lab.sh test` has built their image."""

import os
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest
from machine import Settings, wait_for
from room import Lab

REPOSITORY = Path(__file__).resolve().parents[2]
WORKLOAD = "python3 /lab/workload.py"
# Emulated machines on a busy host are slow. No test measures time with it.
PATIENCE_SECONDS = 600


@pytest.fixture(scope="session")
def lab():
    return Lab(Path(os.environ["DAOS_LAB"]))


@contextmanager
def new_machines(lab, count):
    try:
        machines = lab.create(Settings(count, kvm=bool(os.environ.get("DAOS_LAB_KVM")), cpus=2, memory_mib=3072))
        shutil.copy(REPOSITORY / "lab/guest/workload.py", lab.shared)
        lab.start(machines)
        yield machines
    finally:
        for machine in filter(lambda machine: machine.pid(), lab.machines()):
            machine.run(f"journalctl --no-pager >/lab/{machine.name}.journal", check=False, seconds=120)
        lab.destroy()


@pytest.fixture(scope="module")
def machine(lab):
    with new_machines(lab, 1) as (machine,):
        yield machine


def until(machine, script, user="root"):
    """Repeats a script until it succeeds."""
    said = []

    def succeeds():
        done = machine.run(script, user, check=False)
        said[:] = [done.stdout, done.stderr]
        return done.returncode == 0

    try:
        wait_for(f"this succeeds on {machine.name}: {script}", succeeds, PATIENCE_SECONDS)
    except TimeoutError as error:
        raise AssertionError(f"{error}\n{''.join(said)}") from None
