"""Every choice of programs selects the same features below the client, so Cargo compiles the client crates once (client/features)."""

import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
CLIENT_CRATES = ("daos", "daos-program")
QUICKSTART = "daos-engine daos-cli daos-bench dfuse"


def features_below_client(packages):
    """The features of each library that a client crate depends on, as these packages select them."""
    command = ["cargo", "tree", "--edges=normal,build", "--no-dedupe", "--prefix=depth", "--format={p}|{f}"]
    choice = [f"--package={package}" for package in packages.split()]
    tree = subprocess.run([*command, *choice], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    found, client_depth = {}, None
    for depth, name, version, features in re.findall(r"^(\d+)(\S+) (\S+).*\|(.*)$", tree, re.MULTILINE):
        if client_depth is None or int(depth) <= client_depth:
            client_depth = int(depth) if name in CLIENT_CRATES else None
        if client_depth is not None:
            found.setdefault(f"{name} {version}", set()).add(features)
    return found


@pytest.mark.parametrize(
    "packages", ["daos-s3", "daos-capi", "daos-python", "daos-engine daos-cli dfuse daos-ddb daos-capi daos-s3"]
)
def test_a_later_build_compiles_no_client_crate_again(packages):
    first, later = features_below_client(QUICKSTART), features_below_client(packages)
    assert any(name.startswith("serde ") for name in later)
    differing = {name: (first.get(name), features) for name, features in later.items() if first.get(name) != features}
    assert not differing, "client/features/Cargo.toml must name the union of these"
