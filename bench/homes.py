#!/usr/bin/env python3
"""Homes on demand (docs/homes.md): the time of a first access, and what an idle mounted home costs.

It needs root, but no autofs: it runs the command that autofs runs, and then reads a file as the home's owner.
The programs stand in /usr/sbin meanwhile, in a mount namespace of its own.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from builds import REPOSITORY, of_checkout

sys.path.insert(0, str(REPOSITORY / "tests"))

from cluster import Engine, wait_until

FIRST_UID = 70000
INSIDE = "HOMES_IN_NAMESPACE"


def make_home(engine: Engine, number: int, is_used: bool) -> None:
    name = f"user{number}"
    engine.run("daos", "container", "create", "homes", name, "--type", "POSIX")
    if is_used:
        engine.run("daos", "filesystem", "put", f"daos://homes/{name}/.profile", input="umask 077\n")
        engine.run("daos", "container", "update-acl", "--entry", "A::root@:rwta", "homes", name)
        engine.run("daos", "container", "set-owner", "--user", FIRST_UID + number, "homes", name)


def install_helper(folder: Path, programs: Path) -> None:
    """`mount` looks for its helper in /sbin, and gives it no PATH."""
    folder.mkdir()
    shutil.copy(REPOSITORY / "engine/package/mount.daos", folder)
    (folder / "dfuse").symlink_to(programs / "dfuse")
    subprocess.run(["mount", "-t", "overlay", "-o", f"lowerdir={folder}:/usr/sbin", "overlay", "/usr/sbin"], check=True)


def first_access(engine: Engine, name: str, place: Path, uid: int | None) -> float:
    """Milliseconds until the owner has read a file. Without an owner, until the mount has failed."""
    place.mkdir()
    begun = time.monotonic()
    options = f"multi-user,write-back,dir={engine.folder}"
    mounted = engine.run("mount", "-t", "daos", "-o", options, f"homes/{name}", place, check=uid is not None)
    if uid is None:
        assert mounted.returncode != 0
    else:
        engine.run("cat", place / ".profile", user=uid, cwd="/")
    return (time.monotonic() - begun) * 1000


def processes_below(folder: Path) -> list[Path]:
    """The folders in /proc of the mounts below `folder`."""

    def is_mount(process: Path) -> bool:
        try:
            return (process / "comm").read_text() == "dfuse\n" and bytes(folder) in (process / "cmdline").read_bytes()
        except OSError:
            return False

    return [process for process in Path("/proc").glob("[0-9]*") if is_mount(process)]


def memory_mib(process: Path, kind: str) -> float:
    [line] = [line for line in (process / "smaps_rollup").read_text().splitlines() if line.startswith(f"{kind}:")]
    return int(line.split()[1]) / 1024


def processor_seconds(processes: list[Path]) -> float:
    return sum(int(task.read_text().split()[0]) for process in processes for task in process.glob("task/*/schedstat")) / 1e9


def show(what: str, figures: list[float], unit: str) -> None:
    print(f"{what:<36} median {statistics.median(figures):7.1f}   most {max(figures):7.1f} {unit}", flush=True)


def measure(engine: Engine, home: Path, options: argparse.Namespace) -> None:
    engine.run("dmg", "pool", "create", "--size", "90%", "homes")
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda number: make_home(engine, number, number < options.mounted), range(options.homes)))
    names = {FIRST_UID + number: f"user{number}" for number in range(options.mounted)}
    print(f"{options.homes} homes, {options.mounted} of them mounted")
    show("first access (goal: 1000)", [first_access(engine, name, home / name, uid) for uid, name in names.items()], "ms")
    show("an unknown name fails", [first_access(engine, name, home / name, None) for name in "abcde"], "ms")
    processes = processes_below(home)
    assert len(processes) == options.mounted
    # A mount keeps its leases for some seconds.
    time.sleep(10)
    before = processor_seconds(processes)
    time.sleep(options.idle)
    share = (processor_seconds(processes) - before) / options.idle / options.mounted
    show("RSS of an idle mount (goal: 20)", [memory_mib(process, "Rss") for process in processes], "MiB")
    show("PSS: shared pages divided up", [memory_mib(process, "Pss") for process in processes], "MiB")
    show("anonymous memory", [memory_mib(process, "Anonymous") for process in processes], "MiB")
    print(f"an idle mount takes {share * 100:.3f} % of a core")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--homes", type=int, default=1000, help="default: 1000")
    parser.add_argument("--mounted", type=int, default=50, help="default: 50")
    parser.add_argument("--idle", type=float, default=30, metavar="SECONDS", help="how long idle mounts are watched; default: 30")
    parser.add_argument("--programs", type=Path, metavar="FOLDER", help="default: a release build of this checkout")
    options = parser.parse_args()
    if not 0 < options.mounted <= options.homes or options.idle <= 0:
        parser.error("--mounted must be 1 to --homes, and --idle above 0")
    if os.geteuid() != 0:
        parser.error("run this as root")
    if INSIDE not in os.environ:
        os.execvpe("unshare", ["unshare", "--mount", sys.executable, *sys.argv], {**os.environ, INSIDE: "1"})
    programs = Path(options.programs or of_checkout("daos-engine", "daos-cli", "dfuse")).resolve()
    with tempfile.TemporaryDirectory(prefix="daos-", dir="/var/tmp") as path:
        folder, home = Path(path), Path(path, "home")
        folder.chmod(0o755)
        home.mkdir()
        install_helper(folder / "sbin", programs)
        engine = Engine(folder / "engine", "--targets", "2", "--size", "4GiB", programs_folder=programs)
        try:
            engine.start()
            measure(engine, home, options)
        finally:
            for place in home.iterdir():
                engine.run("umount", "--lazy", place, check=False)
            wait_until("the mounts have ended", lambda: not processes_below(home))
            engine.stop()


if __name__ == "__main__":
    main()
