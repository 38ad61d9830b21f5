"""An engine's folder and drive are recorded with dm-log-writes, and opened on the host as a power loss would have left them."""

import os
import subprocess
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import dropwhile
from statistics import mean

import pytest
import workload
from cluster import System, wait_until
from conftest import WORKLOAD
from write_log import replay

MIB = 1 << 20
FOLDER_BYTES, DRIVE_BYTES = 128 * MIB, 384 * MIB
WRITERS, FILES = 3, 18
STATES = 100
# After a crash an engine mostly waits, for the leases of its former clients.
STATES_AT_ONCE = 8
SERVER_FILE = """telemetry_port: 0
engines:
- targets: 1
  storage:
  - {{class: ram, scm_mount: {folder}/engine, scm_size: 1}}
  - {{class: kdev, bdev_list: [{drive}]}}
"""


def record(machine, drops_flushes, has_fua=True):
    """Drive 0 holds folder and drive, and drive 2 the log. Each acknowledged file leaves a mark."""
    disk, log = machine.drive_path(0), machine.drive_path(2)
    folder, drive = FOLDER_BYTES // 512, DRIVE_BYTES // 512
    writers = " ".join(
        f"{WORKLOAD} write home {n * FILES} {FILES} dmsetup message logged 0 mark & all+=($!);" for n in range(WRITERS)
    )
    cache = "write through" if drops_flushes else "write back"
    # An engine that cannot see the NVMe drive below does not trust FUA.
    blind = "" if has_fua else "-p InaccessiblePaths=/sys/block/$(basename $(realpath /dev/mapper/drive))/slaves"
    machine.run(f"""blkdiscard --force {disk}; blkdiscard --force {log}; mkdir -p folder home
        dmsetup create logged --table "0 {folder + drive} log-writes {disk} {log}"
        dmsetup create folder --table "0 {folder} linear /dev/mapper/logged 0"
        dmsetup create drive --table "0 {drive} linear /dev/mapper/logged {folder}"
        mkfs.ext4 -q /dev/mapper/folder; mount /dev/mapper/folder folder
        echo '{SERVER_FILE.format(folder="/root/folder", drive="/dev/mapper/drive")}' >server.yml
        systemd-run --unit recorded --service-type notify {blind} daos_engine --config /root/server.yml
        export DAOS_DIR=/root/folder/engine
        dmg storage format; dmg pool create --size 256MiB tank; daos container create tank home --type POSIX
        dfuse tank/home home
        echo '{cache}' >/sys/block/$(basename $(realpath /dev/mapper/drive))/queue/write_cache
        dmsetup message logged 0 mark ready
        {writers}
        for writer in "${{all[@]}}"; do wait $writer; done
        umount home; systemctl stop recorded; umount folder; udevadm settle
        dmsetup remove --retry folder drive logged; sync""")


@pytest.fixture(scope="module")
def programs(lab):
    """Those of the packages."""
    return lab.folder / "debian/usr/bin"


def lost_files(acknowledged, programs, scratch):
    """Starts an engine on the copy of the disk in `scratch`, and reads these files."""
    copy, mounted = scratch / "copy", scratch / "folder"
    system = System(mounted / "engine", programs)
    with ExitStack() as stack:
        stack.callback(copy.unlink)

        def device(offset, size):
            name = system.run("losetup", "--find", "--show", "--offset", offset, "--sizelimit", size, copy).stdout.strip()
            stack.callback(system.run, "losetup", "--detach", name)
            return name

        folder, drive = device(0, FOLDER_BYTES), device(FOLDER_BYTES, DRIVE_BYTES)
        mounted.mkdir(exist_ok=True)
        system.run("mount", folder, mounted)
        stack.callback(system.run, "umount", mounted)
        (scratch / "server.yml").write_text(SERVER_FILE.format(folder=mounted, drive=drive))
        environment = {name: value for name, value in system.environment.items() if name != "DAOS_DIR"}
        # An engine refuses to start beside a copy of its drive, so it sees no other device. All have the same port.
        number = os.stat(drive).st_rdev
        alone = f"""ip link set lo up; mount -t tmpfs none /dev; mkdir /dev/shm; mknod /dev/null c 1 3; mknod /dev/urandom c 1 9
            mknod {drive} b {os.major(number)} {os.minor(number)}; exec daos_engine --config {scratch}/server.yml"""
        engine = stack.enter_context(subprocess.Popen(["unshare", "--mount", "--net", "sh", "-ec", alone], env=environment))
        stack.callback(engine.kill)

        def has_answered():
            return engine.poll() is not None or system.run("dmg", "system", "query", check=False).returncode == 0

        wait_until("the engine serves or has ended", has_answered)
        if engine.poll() is not None or system.run("daos", "filesystem", "ls", "daos://tank/home/", check=False).returncode:
            return ["all"]
        with system.mounted("tank/home", "--read-only") as root:
            return workload.wrong(root, acknowledged)


def part_of_flushes(machine):
    """How many of the recorded durable steps are flushes, from 0 to 1."""
    with machine.drive_file(2).open("rb") as log, open(os.devnull, "wb") as nowhere:
        steps = dropwhile(lambda step: step.mark != "ready", replay(log, nowhere))
        return mean(step.is_flush for step in steps if step.is_durable)


def states(machine, scratch, count):
    """Yields the disk, and the files that had been acknowledged by then: at each mark, and at so many evenly spread flushes."""
    with machine.drive_file(2).open("rb") as log, open(os.devnull, "wb") as nowhere:
        steps = list(replay(log, nowhere))
    begun = next(number for number, step in enumerate(steps) if step.mark == "ready")
    flushes = [number for number, step in enumerate(steps) if number > begun and step.is_durable]
    chosen, acknowledged = set(flushes[:: max(len(flushes) // count, 1)]), []
    with machine.drive_file(2).open("rb") as log, (scratch / "disk").open("wb") as disk:
        disk.truncate(FOLDER_BYTES + DRIVE_BYTES)
        for number, step in enumerate(replay(log, disk)):
            is_file = step.mark is not None and step.mark.isdigit()
            if is_file:
                acknowledged.append(int(step.mark))
            if is_file or number in chosen:
                yield scratch / "disk", acknowledged, step.is_durable
    assert len(acknowledged) == WRITERS * FILES


def losses(machine, programs, scratch, count=STATES):
    """Yields for each state which files it lacks, and whether it is that of a flush."""
    under_way = deque()
    with ThreadPoolExecutor(STATES_AT_ONCE) as threads:
        for number, (disk, acknowledged, is_flush) in enumerate(states(machine, scratch, count)):
            (own := scratch / str(number)).mkdir()
            subprocess.run(["cp", "--sparse=always", disk, own / "copy"], check=True)
            under_way.append((threads.submit(lost_files, list(acknowledged), programs, own), is_flush))
            if len(under_way) == STATES_AT_ONCE:
                lost, was_flush = under_way.popleft()
                yield lost.result(), was_flush
        yield from ((lost.result(), is_flush) for lost, is_flush in under_way)


def test_all_that_was_acknowledged_is_there_at_each_flush(machine, programs, tmp_path_factory):
    record(machine, drops_flushes=False)
    assert part_of_flushes(machine) < 0.5
    flushes = 0
    for lost, is_flush in losses(machine, programs, tmp_path_factory.mktemp("all")):
        assert lost == [], f"after {flushes} flushes"
        flushes += is_flush
    assert flushes >= STATES


def test_all_that_was_acknowledged_is_there_without_fua(machine, programs, tmp_path_factory):
    record(machine, drops_flushes=False, has_fua=False)
    assert part_of_flushes(machine) > 0.5
    assert not any(lost for lost, _ in losses(machine, programs, tmp_path_factory.mktemp("flushed"), count=1))


def test_skipped_flushes_are_noticed(machine, programs, tmp_path_factory):
    """The kernel drops the engine's flushes if it takes the drive to have no cache."""
    record(machine, drops_flushes=True)
    # An engine that does not start could be a fault of this test.
    assert any(lost not in ([], ["all"]) for lost, _ in losses(machine, programs, tmp_path_factory.mktemp("skipped")))
