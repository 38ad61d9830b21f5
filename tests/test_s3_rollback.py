"""A rollback keeps the settings of a bucket. It once revived a removed expiry rule, and turned versioning off."""

import os
import time

import pytest
from gateways import refused

RULES = {"Rules": [{"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}


def roll_back(system, name):
    system.run("daos", "container", "rollback", "tank", name, "--snap", "before", "--force")


def test_a_removed_rule_stays_removed_and_versioning_stays_on(gateway, bucket):
    bucket.put("kept", b"old")
    bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration=RULES)
    gateway.system.run("daos", "container", "create-snap", "tank", bucket.name, "--snap", "before")
    bucket.delete_bucket_lifecycle()
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    bucket.put("kept", b"new")
    roll_back(gateway.system, bucket.name)
    # A change of a setting returns when the gateway has read all of them again.
    bucket.delete_bucket_cors()
    assert bucket.get("kept") == b"old"
    assert bucket.get_bucket_versioning()["Status"] == "Enabled"
    with refused("NoSuchLifecycleConfiguration"):
        bucket.get_bucket_lifecycle_configuration()


OLD, NEW = {"user.s3.lifecycle": b"old", "user.note": b"old"}, {"user.s3.versioning": b"new"}


@pytest.mark.parametrize(
    ("then", "now", "after"),
    [
        (None, NEW, NEW),
        (None, {}, None),
        ({}, NEW, NEW),
        (OLD, None, {"user.note": b"old"}),
        (OLD, NEW, {"user.note": b"old", **NEW}),
    ],
)
def test_the_folder_of_the_settings_may_be_missing_in_either_state(shared_engine, then, now, after):
    def attributes(folder):
        return {name: os.getxattr(folder, name) for name in os.listxattr(folder)} if folder.exists() else None

    def make(state):
        with shared_engine.mounted(f"tank/{name}") as root:
            # Only the folder at the root has settings.
            for folder in root / ".daos-s3", root / "copy/.daos-s3":
                if folder.exists():
                    folder.rmdir()
                if state is not None:
                    folder.mkdir(0o700, parents=True)
                    for attribute in state.items():
                        os.setxattr(folder, *attribute)

    name = f"states-{time.monotonic_ns()}"
    shared_engine.run("daos", "container", "create", "tank", name, "--type", "POSIX")
    make(then)
    shared_engine.run("daos", "container", "create-snap", "tank", name, "--snap", "before")
    make(now)
    roll_back(shared_engine, name)
    with shared_engine.mounted(f"tank/{name}") as root:
        assert (attributes(root / ".daos-s3"), attributes(root / "copy/.daos-s3")) == (after, then)
