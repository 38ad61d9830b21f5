"""An engine that began in a folder moves to NVMe drives, as docs/drives.md says."""

import re

from conftest import AS_ENGINE, MOUNT, WORKLOAD, until


def test_pools_move_from_a_folder_to_drives(machine):
    machine.run(f"""dmg system init --yes --drives none --size 2GiB --targets 1 --provider tcp
        systemctl start daos-engine; dmg storage format
        dmg pool create --size 256MiB tank; daos container create tank home --type POSIX
        systemctl start dfuse@tank-home; {WORKLOAD} write {MOUNT} 0 6
        systemctl stop dfuse@tank-home daos-engine""")
    tier = f"- {{class: kdev, bdev_list: [{machine.drive_path(0)}, {machine.drive_path(1)}]}}"
    server_file, tiers = re.subn(r"- class: file.*(\n +(bdev_|#).*)*", tier, machine.run("cat /etc/daos/server.yml").stdout)
    assert tiers == 1, server_file
    (machine.shared / "server.yml").write_text(server_file)
    machine.run(f"cp /lab/server.yml /etc/daos/; {AS_ENGINE} --move-to-drives; systemctl start daos-engine")
    until(machine, "dmg system check | grep 'drives in use: 2'")
    machine.run(f"systemctl start dfuse@tank-home; {WORKLOAD} check {MOUNT} 0 6")
