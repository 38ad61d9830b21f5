"""The packages' systemd units and hooks."""

import re
import subprocess

import pytest
from cluster import REPOSITORY


def named(unit, key):
    lines = (REPOSITORY / f"engine/package/{unit}.service").read_text().splitlines()
    return {name for line in lines if line.startswith(f"{key}=") for name in line.removeprefix(f"{key}=").split()}


@pytest.mark.parametrize("client", ["dfuse@", "daos-mirror@", "daos-account@", "daos-s3@"])
@pytest.mark.parametrize("engine", ["daos-engine", "daos-engine@"])
def test_a_client_stops_before_every_engine(client, engine):
    """The second engine stopped together with the mount. No unit can name all instances, so an active target must lie between."""
    assert named(engine, "Wants") & named(engine, "Before") & named(client, "After")


def test_a_mount_stops_before_the_agent():
    """The target between them is passive. On a node without an engine nothing else starts it."""
    assert named("daos-agent", "Wants") & named("daos-agent", "Before") & named("dfuse@", "After")


def test_nothing_turns_write_back_on():
    package = REPOSITORY / "engine/package"
    scripts = [*package.glob("*.service"), *package.glob("slurm/*"), package / "mount.daos"]
    scripts += [REPOSITORY / f"scripts/{name}.sh" for name in ("quickstart", "demo")]
    for script in scripts:
        assert not re.search(r"^[^#\n]*write-back", script.read_text(), re.MULTILINE), script
    for page in ("first-steps", "homes", "jobs"):
        blocks = (REPOSITORY / f"docs/{page}.md").read_text().split("```")[1::2]
        assert "write-back" not in "".join(blocks), page


def test_an_upgrade_restarts_no_client_and_outlasts_a_refused_handover(folder):
    """New clients open no container until all engines are upgraded."""
    for name, code in [("dfuse", 1), ("systemctl", 0)]:
        (folder / name).write_text(f'#!/bin/sh\necho {name} "$1"\nexit {code}\n')
        (folder / name).chmod(0o755)
    script = f"mount -t tmpfs none /run; mkdir -p /run/systemd/system; PATH={folder}:$PATH engine/package/after-upgrade"
    done = subprocess.run(["unshare", "--mount", "sh", "-ec", script], cwd=REPOSITORY, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["dfuse --upgrade", "systemctl is-active"]
    assert "run: dfuse --upgrade --all" in done.stderr and "run: systemctl try-restart 'daos-s3@*'" in done.stderr
    for hooks in ("scripts/package.sh", "engine/package/daos-rs.spec"):
        text = (REPOSITORY / hooks).read_text()
        assert set(re.findall(r"systemctl \S*restart '?([\w-]+)", text)) == {"daos-engine"} and "dfuse --upgrade" not in text


def test_a_mount_is_there_before_the_nfs_server():
    """After a boot the server exported the bare folder."""
    assert "nfs-server.service" in named("dfuse@", "Before")
