"""LUKS below the drives and the engine's folder, with the commands of docs/encryption-at-rest.md."""

import os

import pytest
from conftest import guide, until

MARK = "plain-text-mark"
FOLDER, DRIVES = 2, [0, 1]
# A small file lies with its metadata, and a large one on the block tier. Label and names have the mark, too.
FILES = {f"{MARK}-small": f"echo {MARK}", f"{MARK}-large": f"seq -f {MARK}%g 100000"}
UNDO = """systemctl stop daos-engine; umount --quiet /var/lib/daos || true; systemctl stop 'systemd-cryptsetup@*'
    sed -i '/daos[0-9]/d' /etc/crypttab /etc/fstab
    rm -rf /etc/cryptsetup-keys.d /etc/systemd/system/daos-engine*.service.d; systemctl daemon-reload
    mountpoint --quiet /mnt/pmem0 || mount -o dax /dev/pmem0 /mnt/pmem0"""


@pytest.fixture(scope="module")
def encrypted(machine):
    try:
        machine.run("umount /mnt/pmem0")
        drives = " ".join(map(machine.drive_path, DRIVES))
        machine.run(f"folder={machine.drive_path(FOLDER)} drives='{drives}'\n{guide('encryption-at-rest.md')[0]}", seconds=1800)
        yield machine
    finally:
        machine.run(UNDO)


def written_parts(path):
    """The parts of a sparse file that are no holes."""
    with path.open("rb") as file:
        end = 0
        while True:
            try:
                start = os.lseek(file.fileno(), end, os.SEEK_DATA)
            except OSError:
                return
            end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
            yield os.pread(file.fileno(), end - start, start)


def has_mark(machine, drive):
    return any(MARK.encode() in part for part in written_parts(machine.drive_file(drive)))


def test_no_drive_holds_plain_text_and_the_engine_returns(lab, encrypted):
    machine = encrypted
    until(machine, "dmg pool list")
    machine.run(f"dmg pool create --size 512MiB tank; daos container create tank {MARK} --type POSIX")
    for name, content in FILES.items():
        machine.run(f"{content} | daos filesystem put daos://tank/{MARK}/{name}")
    # The search must find the mark on a drive without LUKS.
    machine.run(f"grep -rq {MARK} /var/lib/daos/audit; echo {MARK} | dd of={machine.drive_path(3)} conv=fsync")
    machine.shut_down()
    try:
        assert [drive for drive in range(4) if has_mark(machine, drive)] == [3]
    finally:
        lab.start([machine])
    until(machine, "daos container list tank")
    for name, content in FILES.items():
        machine.run(f"{content} | cmp - <(daos filesystem cat daos://tank/{MARK}/{name})")
