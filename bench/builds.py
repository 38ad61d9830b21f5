"""The programs of another commit, built from the project's history in target/against/COMMIT."""

import fcntl
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

REPOSITORY = Path(__file__).resolve().parent.parent
BENCHMARK_PROGRAMS = ("daos_perf", "daos_engine", "daos", "dmg")
# Every build selects all of these. Another choice would give their libraries other features, and compile them again.
PACKAGES = ("daos-engine", "daos-cli", "daos-bench", "dfuse")
LIBRARY = "libdaos_capi.so"


def fail(reason: str) -> NoReturn:
    sys.exit(f"{Path(sys.argv[0]).stem}: {reason}")


def run(*command: str | Path, folder: Path = REPOSITORY, **variables: str) -> str:
    """The output of a command. Its errors go to the terminal, and end this program."""
    done = subprocess.run(command, cwd=folder, env={**os.environ, **variables}, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        fail(f"`{' '.join(map(str, command))}` has failed")
    return done.stdout


def of_checkout(*packages: str) -> str:
    """The folder with the release build of this checkout, or the one that `DAOS_PROGRAMS` names."""
    return run("scripts/build.sh", "release", *packages).strip()


def check_out(commit: str, tree: Path, repository: Path = REPOSITORY) -> None:
    """Makes `tree` a clone at this commit. Several runs take turns."""
    tree.parent.mkdir(parents=True, exist_ok=True)
    with tree.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (tree / ".git").exists():
            run("git", "clone", "--quiet", "--shared", "--no-checkout", repository, tree)
        run("git", "checkout", "--quiet", "--detach", commit, folder=tree)


def tree_of(build: str) -> Path:
    """A clone at this commit, with the packages that it needs to build."""
    parse = ["git", "rev-parse", "--quiet", "--verify", "--end-of-options", f"{build}^{{commit}}"]
    commit = subprocess.run(parse, cwd=REPOSITORY, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        fail(f"{build!r} is neither a folder nor a commit of this clone")
    tree = REPOSITORY / "target/against" / commit[:12]
    check_out(commit, tree)
    run("scripts/install.sh", folder=tree)
    return tree


def build_in(tree: Path, *chosen: str) -> Path:
    """The folder with the release build of a clone. A newer compiler has lints that an old commit would deny."""
    flags = f"{os.environ.get('RUSTFLAGS', '')} --cap-lints=allow"
    run("cargo", "build", "--quiet", "--release", *chosen, folder=tree, CARGO_TARGET_DIR=str(tree / "target"), RUSTFLAGS=flags)
    return tree / "target/release"


def programs_of(build: str, names: Sequence[str] = BENCHMARK_PROGRAMS) -> Path:
    """A folder with these programs. `build` is that folder, or a commit of which only they are built."""
    if Path(build).is_dir():
        if missing := [name for name in names if not (Path(build) / name).is_file()]:
            fail(f"{build} lacks {', '.join(missing)}")
        return Path(build).resolve()
    tree = tree_of(build)
    print(f"building {tree.name} in {tree} (some minutes, once)", file=sys.stderr)
    chosen = [*(f"--package={package}" for package in PACKAGES), *(f"--bin={name}" for name in names if name != LIBRARY)]
    chosen += ["--package=daos-capi", "--lib"] * (LIBRARY in names)
    chosen += ["--package=daos-s3"] * ("daos_s3" in names)
    return build_in(tree, *chosen)
