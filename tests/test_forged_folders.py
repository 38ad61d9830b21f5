"""A writer of a container stores a second entry of a folder through the object interface. Walks used to follow it without end."""

import errno
import importlib
import re
import struct

import pytest
from botocore.exceptions import ClientError
from cluster import wait_until
from gateways import Bucket, Gateway, refused

SECOND_ENTRY = "second entry"


def forged_bucket(gateway, daos, records=None):
    """A bucket with only the folder `a`, which has the key `again`: with these records, or else with the entry of `a`."""
    bucket = Bucket(gateway.s3)
    bucket.put("a/file")
    root = re.search(r"\b[0-9a-f]+\.0\.1\b", gateway.system.run("daos", "object", "list", "tank", bucket.name).stdout)[0]
    with daos.connect(gateway.system.folder).pool("tank") as pool, pool.open(bucket.name) as container:
        entry = container.document(root).get("a")
        folder = "{:x}.{:x}.{:x}".format(*struct.unpack_from("<3Q", entry[b"attributes"], 48))
        container.document(folder).update("again", records or entry)
    bucket.delete_object("a/file")
    return bucket


def test_a_cycle_fails_only_its_own_bucket(gateway, daos):
    forged, sound = forged_bucket(gateway, daos), [Bucket(gateway.s3) for _ in range(2)]
    for walk in [forged.listed, forged.list_object_versions, forged.delete_bucket]:
        with refused("InternalError", SECOND_ENTRY):
            walk()
    with pytest.raises(ClientError, match=f"KeyConflict|{SECOND_ENTRY}"):
        forged.put("a")
    for bucket in [forged, *sound]:
        bucket.put("old")
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
        bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [rule]})
    with Gateway(gateway.system, "--day-seconds", 2, key=gateway.key) as other:
        wait_until("the others expire", lambda: not any(bucket.listed() for bucket in sound))
        wait_until("it is reported", lambda: f"bucket {forged.name} is incomplete" in other.log.with_suffix(".err").read_text())


def test_a_key_that_is_no_entry_keeps_its_folder(gateway, daos):
    """The removal of the folder listed that key again and again."""
    with refused("KeyConflict"):
        forged_bucket(gateway, daos, {"other": b"1"}).put("a")


def test_fsspec_and_commands_stop_at_a_cycle(gateway, daos):
    name, run = forged_bucket(gateway, daos).name, gateway.system.run
    fs = importlib.import_module("daos.filesystem").DaosFileSystem(system=str(gateway.system.folder))
    for walk in [fs.find, fs.du, lambda path: fs.rm(path, recursive=True)]:
        with pytest.raises(OSError, match=SECOND_ENTRY) as error:
            walk(f"tank/{name}/a")
        assert error.value.errno == errno.EUCLEAN
    # A diff walks the folders that have moved.
    run("daos", "container", "create-snap", "tank", name, "--snap", "before")
    fs.mv(f"tank/{name}/a", f"tank/{name}/b")
    assert SECOND_ENTRY in run("daos", "filesystem", "diff", f"daos://tank/{name}", "before", check=False).stderr
