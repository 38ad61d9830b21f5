"""The order of the packages' systemd units."""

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


def test_a_mount_is_there_before_the_nfs_server():
    """After a boot the server exported the bare folder."""
    assert "nfs-server.service" in named("dfuse@", "Before")
