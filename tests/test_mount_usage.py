"""A mount's own view: `daos filesystem stats` and `log`."""

import json
import os
import re
import subprocess
import sys
from contextlib import suppress

from cluster import TIMEOUT_SECONDS, wait_until

USER = 54321
SAMPLE = re.compile(r'(daos_mount_\w+)\{((?:\w+="(?:[^"\\\n]|\\["\\n])*",?)+)\} [\d.]+')


def test_calls_errors_and_engines_are_counted_also_for_prometheus(home, folder):
    root = home.mount()
    (root / "file").write_bytes(bytes(100_000))
    (root / "folder").mkdir()
    (root / "folder/inner").touch()
    with suppress(OSError):
        (root / "folder").rmdir()
    assert not (root / "absent").exists()
    (mount,) = home.engine.json("daos", "filesystem", "stats", root)["mounts"]
    totals = {name: call["totals"] for name, call in mount["calls"].items()}
    assert (totals["write"]["bytes"], totals["rmdir"]["errors"], totals["lookup"]["errors"]) == (100_000, 1, 0)
    assert mount["engines"]["0"]["totals"]["count"] > 0 and totals["mkdir"]["max_ns"] > 0
    assert re.search(r"^write .*\n(.*\n)*Engine ", home.engine.run("daos", "filesystem", "stats", root).stdout, re.MULTILINE)
    odd = folder / 'a"b\\c\nd\x1b'
    odd.mkdir()
    home.engine.run("mount", "--bind", root, odd)
    try:
        text = home.engine.run("daos", "filesystem", "stats", "--all", "--prometheus").stdout
    finally:
        home.engine.run("umount", "--lazy", odd)
    samples = [line for line in text.splitlines() if not line.startswith("#")]
    assert all(SAMPLE.fullmatch(line) for line in samples) and "\x1b" not in text and 'a\\"b' in text
    assert f'daos_mount_call_bytes_total{{mountpoint="{root}",container="tank/{home.label}",call="write"}} 100000' in samples


def test_the_log_has_each_call_with_its_job_and_is_not_for_other_users(home):
    root = home.mount("--multi-user")
    root.chmod(0o1777)
    command, pipes = ["daos", "-j", "filesystem", "log", root], {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(["timeout", str(TIMEOUT_SECONDS), *command], env=home.engine.environment, **pipes) as reader:
        try:
            assert b"following" in reader.stderr.readline()
            # A job is known a moment after the first call of its process.
            job = "env DAOS_JOBID=7 sh -c 'for _ in $(seq 600); do echo text >file; [ -e stop ] && break; sleep 0.1; done' &"
            subprocess.Popen(["sh", "-c", job], cwd=root, user=USER, group=USER, extra_groups=[]).wait()
            lines = (json.loads(text)["response"] for text in reader.stdout)
            line = next(line for line in lines if line.get("call") == "write" and line["job"])
            assert (line["uid"], line["job"], line["path"], line["bytes"], line["errno"]) == (USER, "7", "/file", 5, 0)
        finally:
            (root / "stop").touch()
            reader.terminate()
    read = f"import os, sys; os.setuid({USER}); os.getxattr(sys.argv[1], 'user.daos.mount.log.1')"
    assert "Permission denied" in home.engine.run(sys.executable, "-c", read, root, check=False).stderr


def test_a_caller_that_waits_in_a_page_fault_holds_nobody_up(home):
    """Its environment can be read only when the fault has its answer, because another thread waits to change the mappings."""
    root = home.mount(old_kernel=True)
    (root / "file").write_bytes(os.urandom(8 << 20))
    program = """import mmap, os, sys, threading
def remap():
    while True: mmap.mmap(-1, 4096).close()
threading.Thread(target=remap, daemon=True).start()
for _ in range(20):
    with open(sys.argv[1], "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
            # A new thread is a new caller, and the kernel faults while Python's lock is free.
            copier = threading.Thread(target=lambda: os.write(os.memfd_create("copy"), mapped))
            copier.start()
            copier.join()
"""
    home.engine.run(sys.executable, "-c", program, root / "file")
    totals = wait_until("it answers", lambda: home.engine.json("daos", "filesystem", "stats", root)["mounts"])[0]["calls"]["read"]
    assert totals["totals"]["bytes"] >= 8 << 20 and totals["totals"]["errors"] == 0
