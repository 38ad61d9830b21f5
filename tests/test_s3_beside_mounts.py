"""What S3 says about a file is true after any change on a mount."""

import base64
import itertools
import json
import os
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest
from gateways import MIB, Bucket, refused

NOBODY = 65534
DESCRIPTION = {"Metadata": {"mtime": "7"}, "ContentEncoding": "gzip", "Tagging": "k=v", "ChecksumAlgorithm": "CRC32"}


@pytest.fixture
def root(gateway, bucket):
    with gateway.system.mounted(f"tank/{bucket.name}") as point:
        yield point


def edit_and_keep_time(path, offset):
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(os.urandom(8))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def described(bucket, key, **options):
    head = bucket.head_object(key, ChecksumMode="ENABLED", **options)
    return head["ETag"], head["Metadata"], head.get("ContentEncoding"), head.get("ChecksumCRC32")


def crc32(data):
    return base64.b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()


def copy_onto_itself(bucket, key, **options):
    return bucket.copy_object(key, CopySource={"Bucket": bucket.name, "Key": key}, **options)


@pytest.mark.parametrize("options", [[], ["--write-back"]])
def test_an_edit_ends_etag_and_metadata_whatever_the_time(gateway, bucket, options):
    """Disk encryption and tag editors put the time back. The old ETag then let a conditional PUT overwrite their change."""
    with gateway.system.mounted(f"tank/{bucket.name}", *options) as root:
        for key, size in [("small", 100), ("large", 200_000)]:
            etags = [bucket.put(key, bytes(size), **DESCRIPTION)["ETag"]]
            for offset in (size - 8, 0):
                edit_and_keep_time(root / key, offset)
                etag, *rest = described(bucket, key)
                assert (etag not in etags, rest) == (True, [{}, None, None])
                assert bucket.get(key, IfNoneMatch=etags[-1]) == (root / key).read_bytes()
                with refused("PreconditionFailed"):
                    bucket.put(key, IfMatch=etags[-1])
                etags.append(etag)
            assert bucket.get_object_tagging(key)["TagSet"] == [{"Key": "k", "Value": "v"}]


def test_other_changes_keep_etag_and_metadata(bucket, root):
    bucket.put("stored", bytes(100_000), **DESCRIPTION)
    (root / "made").write_bytes(bytes(100_000))
    for key in ["stored", "made"]:
        before = described(bucket, key)
        (root / key).chmod(0o600)
        (root / key).touch()
        os.utime(root / key, (5, 5))
        os.setxattr(root / key, "user.note", b"1")
        os.link(root / key, root / f"{key}.link")
        (root / key).rename(root / f"{key}.moved")
        assert described(bucket, f"{key}.moved") == described(bucket, f"{key}.link") == before


def test_a_copy_with_attributes_keeps_the_metadata(gateway, bucket, root):
    etag = bucket.put("original", bytes(100_000), **DESCRIPTION)["ETag"]
    gateway.system.run("cp", "-a", root / "original", root / "copy")
    assert described(bucket, "copy")[1:] == ({"mtime": "7"}, "gzip", None)
    assert described(bucket, "copy")[0] != etag, "nothing proves that it has the same bytes"


def test_an_edited_copy_that_replaces_its_original_has_another_etag(gateway, bucket, folder):
    """The import of a small file stores its time with its bytes, as write-back does. It once passed for the original."""
    etag, local = bucket.put("small", bytes(100), **DESCRIPTION)["ETag"], folder / "small"
    stored = f"daos://tank/{bucket.name}/small"
    gateway.system.run("daos", "filesystem", "copy", stored, local)
    edit_and_keep_time(local, 0)
    gateway.system.run("daos", "filesystem", "copy", local, stored)
    assert bucket.get("small") == local.read_bytes()
    new, *_, checksum = described(bucket, "small")
    assert (new != etag, checksum) == (True, None)
    with refused("PreconditionFailed"):
        bucket.put("small", IfMatch=etag)


def test_a_record_that_names_no_file_holds_until_the_bytes_change(bucket, root):
    """Earlier releases have stored such records."""
    (root / "old").write_bytes(b"old bytes")
    record = {"of": [9, (root / "old").stat().st_mtime_ns], "etag": "ab", "metadata": {"md5chksum": "x"}}
    os.setxattr(root / "old", "user.s3", json.dumps(record).encode())
    (root / "old").chmod(0o600)
    assert described(bucket, "old")[:2] == ('"ab"', {"md5chksum": "x"})
    edit_and_keep_time(root / "old", 0)
    etag, metadata, *_ = described(bucket, "old")
    assert (etag.endswith('-1"'), metadata) == (True, {})


def test_rclone_fetches_an_edit(gateway, bucket, root, folder):
    """It believed the time that it had stored as metadata, and kept the old bytes."""
    settings = {
        "PROVIDER": "Other",
        "ENDPOINT": gateway.url,
        "ACCESS_KEY_ID": gateway.key[0],
        "SECRET_ACCESS_KEY": gateway.key[1],
    }
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "AWS_EC2_METADATA_DISABLED": "true"}
    environment |= {f"RCLONE_S3_{name}": value for name, value in settings.items()}
    (folder / "file").write_text("one")
    os.utime(folder / "file", (1000, 1000))
    gateway.system.run("rclone", "sync", folder, f":s3:{bucket.name}", env=environment)
    (root / "file").write_text("two")
    gateway.system.run("rclone", "sync", f":s3:{bucket.name}", folder, env=environment)
    assert (folder / "file").read_text() == "two"


def test_a_download_of_a_file_that_is_written_has_one_moment(gateway, bucket, root):
    """It once ended with 200, and had pieces of many rounds of the writer."""
    pieces, ended, has_lapped = 16, threading.Event(), threading.Semaphore(0)

    def rewrite(file):
        for number in itertools.takewhile(lambda _: not ended.is_set(), itertools.count(1)):
            for piece in range(pieces):
                os.pwrite(file.fileno(), bytes([number % 256]), piece * MIB + 5000)
            has_lapped.release()

    with (
        (root / "state").open("wb") as file,
        gateway.system.mounted(f"tank/{bucket.name}") as other,
        ThreadPoolExecutor() as pool,
    ):
        file.truncate(pieces * MIB)
        # A second writer keeps the first from taking a lease, under which it would store a whole state for each reader.
        with (other / "state").open("r+b", buffering=0) as second:
            os.pwrite(second.fileno(), b"x", 9000)
            bucket.head_object("state")
            os.pwrite(second.fileno(), b"x", 9000)
            writer = pool.submit(rewrite, file)
            try:
                assert has_lapped.acquire(timeout=60)
                download = bucket.get_object("state")
                while has_lapped.acquire(blocking=False):
                    pass
                assert all(has_lapped.acquire(timeout=60) for _ in range(3))
                rounds = [number for number, _ in itertools.groupby(download["Body"].read()[5000::MIB])]
                assert bucket.head_object("state")["ETag"] != download["ETag"]
                with refused("PreconditionFailed", "is writing"):
                    bucket.copy_object("copy", CopySource=f"{bucket.name}/state")
            finally:
                ended.set()
            writer.result()
    assert rounds in ([rounds[0]], [rounds[0], (rounds[0] - 1) % 256])


def test_a_download_fails_after_an_edit_that_keeps_the_time(bucket, root):
    bucket.put("large", bytes(24 * MIB))
    download = bucket.get_object("large")["Body"]
    edit_and_keep_time(root / "large", 23 * MIB)
    with pytest.raises(Exception, match="IncompleteRead"):
        download.read()


@pytest.mark.parametrize("versioning", [None, "Enabled", "Suspended"])
def test_a_copy_onto_itself_changes_only_the_metadata(bucket, root, versioning):
    """It once replaced the file: that split hard links, dropped attributes, and filled holes."""
    if versioning:
        bucket.put_bucket_versioning(VersioningConfiguration={"Status": versioning})
    data = b"start".ljust(2 * MIB, b"\0")
    (root / "image").write_bytes(b"start")
    os.truncate(root / "image", len(data))
    os.link(root / "image", root / "second")
    os.setxattr(root / "image", "user.origin", b"run 7")
    before, first = (root / "image").stat(), bucket.head_object("image")

    answer = copy_onto_itself(bucket, "image", MetadataDirective="REPLACE", Metadata={"run": "7"})
    assert answer["CopyObjectResult"]["ETag"] == first["ETag"]
    assert copy_onto_itself(bucket, "image", ChecksumAlgorithm="CRC32")["CopyObjectResult"]["ChecksumCRC32"] == crc32(data)
    assert described(bucket, "image") == (first["ETag"], {"run": "7"}, None, crc32(data))
    after = (root / "image").stat()
    assert (after.st_ino, after.st_nlink, after.st_blocks, after.st_mtime_ns) == (
        before.st_ino,
        2,
        before.st_blocks,
        before.st_mtime_ns,
    )
    assert os.getxattr(root / "image", "user.origin") == b"run 7"
    versions = bucket.list_object_versions(Prefix="image")["Versions"]
    assert len({one["VersionId"] for one in versions}) == len(versions) == {None: 1, "Enabled": 3, "Suspended": 2}[versioning]

    edit_and_keep_time(root / "image", MIB)
    assert described(bucket, "image")[1:] == ({}, None, None)
    if versioning:
        assert described(bucket, "image", VersionId=first["VersionId"]) == (first["ETag"], {}, None, None)
        assert bucket.get("image", VersionId=first["VersionId"]) == data


@pytest.mark.parametrize("is_versioned", [False, True])
def test_folders_of_a_mount_leave_s3_with_their_last_object(bucket, root, is_versioned):
    """Each recursive deletion once brought new keys to light: the folders that it had emptied."""
    if is_versioned:
        bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    keys = [f"set/year=1/month={month}/part" for month in (1, 2)]
    for key in keys:
        (root / key).parent.mkdir(parents=True)
        (root / key).touch()
    (root / "spare").mkdir()
    bucket.delete_object("spare/absent")
    bucket.delete_object(keys[0])
    with refused("KeyConflict"):
        bucket.put("set")
    assert (bucket.listed(), (root / keys[0]).parent.is_dir()) == ([keys[1], "spare/"], True)
    bucket.delete_object(keys[1])
    assert bucket.listed() == ["spare/"]
    with refused("404"):
        bucket.head_object("set/")

    (root / keys[0]).touch()
    assert bucket.listed() == [keys[0], "spare/"]
    bucket.delete_object(keys[0])
    bucket.put("set", b"now a file")
    assert (root / "set").read_bytes() == b"now a file"


def test_a_folder_with_tags_outlives_its_last_object(bucket, root):
    """It was hidden, and lost its tags."""
    (root / "set").mkdir()
    (root / "set/part").touch()
    tags = [{"Key": "project", "Value": "moon"}]
    bucket.put_object_tagging("set/", Tagging={"TagSet": tags})
    bucket.delete_object("set/part")
    assert (bucket.listed(), bucket.get_object_tagging("set/")["TagSet"]) == (["set/"], tags)


def test_names_with_control_characters_are_keys(gateway, bucket, root):
    """They were left out of listings, so a backup through S3 lacked them."""
    names = ["Icon\r", "a\x01/b\n", "tab\t\x7f"]
    for name in names:
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text("text")
    assert [one["Key"] for page in bucket.pages("list_objects_v2", 1) for one in page["Contents"]] == names
    assert [bucket.get(name) for name in names] == [b"text"] * 3
    path = f"/{bucket.name}?list-type=2&prefix=Icon%0D"
    plain = ElementTree.fromstring(gateway.send("GET", path, gateway.signed("GET", path))[1])
    assert [key.text for key in plain.iterfind(".//{*}Key")] == ["Icon\r"]
    bucket.copy_object("copy\x1b", CopySource={"Bucket": bucket.name, "Key": names[1]})
    assert bucket.delete_objects(Delete={"Objects": [{"Key": "Icon\r"}]})["Deleted"] == [{"Key": "Icon\r"}]
    for name in names[1:]:
        bucket.delete_object(name)
    assert bucket.listed() == ["copy\x1b"]


def test_a_refused_range_tells_the_size(gateway, bucket):
    for size in (0, 5):
        bucket.put("k", bytes(size))
        path = f"/{bucket.name}/k"
        status, body = gateway.send("GET", path, gateway.signed("GET", path, {"Range": f"bytes={size}-99"}))
        assert (status, ElementTree.fromstring(body).findtext("ActualObjectSize")) == (416, str(size))


def test_the_owner_of_a_home_can_read_all_of_it(gateway):
    """`du` and `tar` failed at the gateway's folder."""
    run, bucket = gateway.system.run, Bucket(gateway.s3, "home-of-nobody")
    run("daos", "container", "create", "tank", bucket.name, "--type", "POSIX", "--properties", "s3:on")
    run("daos", "container", "update-acl", "tank", bucket.name, "--entry", "A::root@:rwdtTaAo")
    run("daos", "container", "set-owner", "--user", "nobody", "tank", bucket.name)
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    bucket.put("k", b"older")
    bucket.delete_object("k")
    upload = bucket.create_multipart_upload("k")["UploadId"]
    bucket.upload_part("k", UploadId=upload, PartNumber=1, Body=b"part")
    with gateway.system.mounted(f"tank/{bucket.name}", "--multi-user") as root:

        def status(user, script):
            return run("sh", "-ec", script, check=False, cwd=root, user=user, group=user, extra_groups=[]).returncode

        assert status(NOBODY, "du -s .; { tar -cf - . || kill $$; } | wc -c") == 0
        assert status(NOBODY, "touch .daos-s3/planted") != 0
        assert status(4001, "ls .daos-s3") != 0


def test_a_file_that_was_being_written_has_one_etag_in_a_snapshot(gateway, bucket, daos):
    """Clients download in ranges with If-Match. With another ETag in each answer, they could never get that file."""
    data = os.urandom(200_000)
    with (
        daos.connect(gateway.system.folder).pool("tank") as pool,
        pool.open(bucket.name) as container,
        container.mount().open("/log", "wb") as file,
    ):
        file.write(0, data)
        assert bucket.head_object("log")["ETag"] != bucket.head_object("log")["ETag"]
        gateway.system.run("daos", "container", "create-snap", "tank", bucket.name, "--snap", "monday")
    past = Bucket(gateway.s3, f"{bucket.name}--monday")
    (listed,) = past.list_objects_v2()["Contents"]
    assert past.get("log", IfMatch=listed["ETag"]) == data
