"""Makes or checks an image of stored data. Run it as root from tests/: `python -m images.run --help`."""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from cluster import REPOSITORY, lay_out_python_package, programs

from images.engines import ROOT

FOLDER = Path(__file__).resolve().parent
TIMEOUT_SECONDS = 900
# Engines store their addresses, and server files name folders. In namespaces of its own each run has the same ones.
# The shell is process 1 there: it reaps orphans, and its end ends all engines and mounts.
UNSHARE = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
ENTER = f'ip link set lo up && mount -t tmpfs run {ROOT.parent} && mkdir {ROOT} && mount --bind "$0" {ROOT} && "$@"; exit $?'
# These belong to a run, and not to the stored data.
LEFT_OUT = ["./engines/*.log", "./engines/programs", "./mount-*", "./s3-*", "./site", "*/daos.sock"]


def images() -> list[Path]:
    return sorted(FOLDER.glob("*.tar.xz"))


def make(image: Path, kind: str, programs_folder: Path, base: Path | None = None) -> None:
    """Stores data with these programs, on top of a `base` image if there is one, and packs the folders of the killed engines."""
    if image.exists():
        raise FileExistsError(f"{image} exists, and an image is never made again; choose another name")
    with tempfile.TemporaryDirectory(prefix="daos-image-") as scratch:
        if base:
            _unpack(base, scratch)
        _run_isolated(Path(scratch), programs_folder, "images.make", kind)
        # tar looks for zeros only in files that have holes, and drives are allocated in full.
        for drive in Path(scratch).glob("engines/*/daos.drive"):
            subprocess.run(["fallocate", "--dig-holes", drive], check=True)
        pack = ["tar", "--create", "--sparse", "--hole-detection=raw", "--sort=name", "--numeric-owner", "-I", "xz -9"]
        subprocess.run([*pack, *(f"--exclude={name}" for name in LEFT_OUT), "-f", image.resolve(), "."], cwd=scratch, check=True)


def check(image: Path, scenario: str, programs_folder: Path) -> None:
    """Unpacks the image, and runs a scenario of `check.py` on it with these programs."""
    with tempfile.TemporaryDirectory(prefix="daos-image-") as scratch:
        _unpack(image, scratch)
        _run_isolated(Path(scratch), programs_folder, "images.check", scenario)


def _unpack(image: Path, folder: str) -> None:
    subprocess.run(["tar", "--extract", "--numeric-owner", "-f", image, "-C", folder], check=True)


def _run_isolated(scratch: Path, programs_folder: Path, module: str, argument: str) -> None:
    if os.geteuid() != 0:
        raise PermissionError("the data in images belongs to root, and needs namespaces and mounts; run this as root")
    lay_out_python_package(scratch / "site", programs_folder)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DAOS_")}
    environment |= {"DAOS_PROGRAMS": str(programs_folder.resolve()), "PYTHONPATH": f"{REPOSITORY}/tests:{ROOT}/site"}
    command = [*UNSHARE, "bash", "-c", ENTER, str(scratch), sys.executable, "-m", module, argument]
    try:
        subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, timeout=TIMEOUT_SECONDS, check=True)
    except subprocess.SubprocessError:
        for log in sorted(scratch.glob("engines/*.log")):
            print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-30:], sep="\n")
        raise


def main() -> None:
    parser = argparse.ArgumentParser(description="Make or check an image of stored data.")
    parser.add_argument("--programs", type=Path, default=programs(), help="the folder of the programs to use")
    commands = parser.add_subparsers(dest="command", required=True)
    making, checking = commands.add_parser("make"), commands.add_parser("check")
    making.add_argument("image", type=Path)
    making.add_argument("kind", choices=["one-engine", "drives", "five-engines", "undo-log", "carry-on"])
    making.add_argument("base", type=Path, nargs="?", help="for carry-on: an earlier image of five engines")
    checking.add_argument("image", type=Path)
    checking.add_argument(
        "scenario", choices=["upgrade", "moves", "crashes", "resize", "canary", "tenants-canary", "revert", "resync"]
    )
    arguments = parser.parse_args()
    if arguments.command == "make":
        make(arguments.image, arguments.kind, arguments.programs, arguments.base)
    else:
        check(arguments.image, arguments.scenario, arguments.programs)


if __name__ == "__main__":
    main()
