"""What a durable write costs on an NVMe drive with FUA."""

from test_power_loss import SERVER_FILE

WRITES = 1000


def test_a_durable_write_needs_no_flush_and_no_worker(machine):
    drive = machine.drive_path(0)
    machine.run(f"""mkdir -p folder home; echo '{SERVER_FILE.format(folder="/root/folder", drive=drive)}' >server.yml
        systemd-run --unit traced --service-type notify daos_engine --config /root/server.yml
        export DAOS_DIR=/root/folder/engine
        dmg storage format; dmg pool create --size 1GiB tank; daos container create tank home --type POSIX
        dfuse tank/home home""")
    events = "/sys/kernel/tracing/set_event"
    trace = machine.run(f"""test -e {events} || mount -t tracefs none /sys/kernel/tracing
        echo io_uring_queue_async_work nvme_setup_cmd >{events}
        dd if=/dev/urandom of=home/file bs=64 count={WRITES} status=none
        : >{events}; cat /sys/kernel/tracing/trace; umount home; systemctl stop traced""").stdout
    counts = {text: trace.count(text) for text in ["ctrl=0x4000", "nvme_cmd_flush", "io_uring_queue_async_work"]}
    print(counts)
    with_fua, flushes, handed_over = counts.values()
    # Checkpoints flush, and so do the files in the engine's folder.
    assert with_fua >= WRITES and flushes < WRITES / 10 and handed_over < WRITES / 10
