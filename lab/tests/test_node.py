"""One server, as `dmg system init` lays it out: an engine for each NUMA node, on NVMe drives and persistent memory, over verbs.

The tests follow each other on the same system, through the steps of docs/hardware.md and docs/drives.md.
"""

from conftest import AS_ENGINE, MOUNT, WORKLOAD, until


def test_init_finds_the_hardware(machine):
    assert "rxe0" in machine.run("dmg network scan").stdout
    machine.run("dmg system init --yes")
    server_file = machine.run("cat /etc/daos/server.yml").stdout
    assert server_file.count("pinned_numa_node") == 2 and "dcpm" in server_file and "verbs" in server_file
    machine.run("systemctl enable --now daos-engine@0 daos-engine@1; dmg storage format")
    until(machine, "dmg system check")
    until(machine, "dmg network test")
    machine.run(f"""dmg pool create --size 1GiB --properties rd_fac:1 tank
        daos container create tank home --type POSIX
        systemctl enable --now dfuse@tank-home
        {WORKLOAD} write {MOUNT} 0 12""")
    until(machine, "dmg system check")


def test_a_shutdown_stores_what_a_mount_has_gathered(lab, machine):
    """A service writes its last words as it stops, and syncs nothing."""
    unit = f"-p After=remote-fs.target -p RemainAfterExit=yes -p ExecStop='cp -r /usr/share/doc/daos-client {MOUNT}/last'"
    machine.run(f"systemd-run {unit} true")
    machine.shut_down()
    lab.start([machine])
    until(machine, "systemctl is-active dfuse@tank-home")
    machine.run(f"diff -r /usr/share/doc/daos-client {MOUNT}/last; {WORKLOAD} check {MOUNT} 0 12")


def test_a_drive_is_pulled_and_comes_back(machine):
    until(machine, "dmg system check")
    machine.unplug(2)
    machine.run(f"{WORKLOAD} write {MOUNT} 12 6")
    until(machine, "dmg storage query list-devices | grep faulty")
    assert machine.run("dmg system check", check=False).returncode == 1
    machine.plug(2)
    machine.run("systemctl restart daos-engine@1")
    until(machine, "dmg system check")
    machine.run(f"{WORKLOAD} check {MOUNT} 0 18")


def test_a_dead_drive_is_replaced(machine):
    machine.unplug(3)
    until(machine, "dmg storage query list-devices | grep faulty")
    uuid = machine.run("dmg storage query list-devices | awk '/faulty/ { uuid = $NF } END { print uuid }'").stdout.strip()
    machine.erase(3)
    machine.plug(3)
    machine.run(f"dmg storage replace --old-uuid {uuid}")
    until(machine, "dmg system check")
    machine.run(f"{WORKLOAD} check {MOUNT} 0 18")


def test_all_drives_of_the_engine_with_the_metadata_are_replaced(machine):
    machine.run("systemctl stop dfuse@tank-home daos-engine@0")
    machine.run(f"blkdiscard --force {machine.drive_path(0)}; blkdiscard --force {machine.drive_path(1)}")
    machine.run(
        f"find /mnt/pmem0 -name daos.drive -delete; {AS_ENGINE} --engine 0 --replace-drives; systemctl start daos-engine@0"
    )
    until(machine, "dmg system replace --force 0")
    until(machine, "dmg system check")
    machine.run(f"systemctl start dfuse@tank-home; {WORKLOAD} check {MOUNT} 0 18")


def test_a_lost_folder_is_restored(machine):
    machine.run(f"""systemctl stop daos-engine@1
        find /var/lib/daos/numa1 -mindepth 1 -delete
        {AS_ENGINE} --engine 1 --restore-folder
        systemctl start daos-engine@1""")
    until(machine, "dmg system check")
    machine.run(f"{WORKLOAD} check {MOUNT} 0 18; daos filesystem verify daos://tank/home")
