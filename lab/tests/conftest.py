"""Machines for the lab's tests. `scripts/lab.sh test` has built their image."""

import os
import re
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest
from machine import DRIVES, Settings, wait_for
from room import MACHINES_MAX, Lab

REPOSITORY = Path(__file__).resolve().parents[2]
WORKLOAD = "python3 /lab/workload.py"
MOUNT = "/mnt/daos/tank/home"
AS_ENGINE = "runuser -u daos -g daos -G disk -- daos_engine --config /etc/daos/server.yml"
# Emulated machines on a busy host are slow. No test measures time with it.
PATIENCE_SECONDS = 600
WIPE = """systemctl disable --now autofs; rm -f /etc/auto.master.d/homes.autofs
    umount --all --lazy --types nfs4,fuse.dfuse; umount --lazy --quiet /home || true
    pkill -KILL -x 'dfuse|dfuse-server|daos_engine' || true
    systemctl stop nfs-server 'dfuse@*' 'daos-engine*' 'daos-agent*'; systemctl reset-failed
    systemctl disable nfs-server; rm -f /etc/{exports.d/daos.exports,nfs.conf.d/daos.conf,sysctl.d/daos-nfs.conf}
    sysctl --quiet fs.leases-enable=1
    rm -rf /etc/daos /etc/systemd/system/*.wants/{daos-,dfuse}* /mnt/pmem0/* /root/* /home/alice/*
    find /var/lib/daos -mindepth 1 -delete
    for drive in /dev/nvme*n1; do blkdiscard --force $drive; done"""


@pytest.fixture(scope="session")
def lab():
    lab = Lab(Path(os.environ["DAOS_LAB"]))
    try:
        lab.create(Settings(MACHINES_MAX, kvm=bool(os.environ.get("DAOS_LAB_KVM")), cpus=2, memory_mib=3072))
        shutil.copy(REPOSITORY / "lab/guest/workload.py", lab.shared)
        yield lab
    finally:
        lab.destroy()


@contextmanager
def blank_machines(lab, count):
    """Machines without a system. They stay on afterwards, because a boot takes long in emulation."""
    machines = lab.machines()[:count]
    lab.start(machines)
    try:
        yield machines
    finally:
        running = [machine for machine in machines if machine.pid()]
        on_all(running, "journalctl --no-pager >/lab/$HOSTNAME.journal")
        for machine in running:
            machine.set_link(True)
            for drive in DRIVES:
                machine.plug(drive)
        on_all(running, WIPE)


@pytest.fixture(scope="module")
def machine(lab):
    with blank_machines(lab, 1) as (machine,):
        yield machine


def guide(page):
    """The blocks of commands on a page of the manual."""
    return re.findall(r"^```sh\n(.*?)^```$", (REPOSITORY / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)


def on_all(machines, script):
    """Runs a script on these machines at the same time."""
    for machine, number in [(machine, machine.spawn(script)) for machine in machines]:
        done = machine.outcome(number, PATIENCE_SECONDS)
        assert done.returncode == 0, f"{machine.name}: {done.stdout}{done.stderr}"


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
