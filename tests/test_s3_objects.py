"""Objects through boto3 and rclone, beside a mount."""

import hashlib
import os
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import wait_until
from gateways import MIB, Bucket, refused


@pytest.fixture
def root(gateway, bucket):
    with gateway.system.mounted(f"tank/{bucket.name}", "--write-back") as point:
        yield point


def test_objects_are_the_files_of_a_mount(bucket, root):
    for size in [0, 1, 4096, 4097, 65536, 65537, 3 * MIB + 5, 7]:
        data = os.urandom(size)
        etag = bucket.put("a/b/file", data, ContentType="text/x-a", Metadata={"run": "7"}, Tagging="k=v")["ETag"]
        assert etag == f'"{hashlib.md5(data).hexdigest()}"' == bucket.head_object("a/b/file")["ETag"]
        assert bucket.get("a/b/file") == data == (root / "a/b/file").read_bytes()
        assert size == 0 or bucket.get("a/b/file", Range=f"bytes={size // 3}-") == data[size // 3 :]
    bucket.copy_object("copy", CopySource=f"{bucket.name}/a/b/file")
    copy = bucket.get_object("copy")
    assert (copy["Body"].read(), copy["ContentType"], copy["Metadata"], copy["TagCount"]) == (data, "text/x-a", {"run": "7"}, 1)
    (root / "a/result").write_bytes(b"computed")
    assert bucket.get("a/result") == b"computed"
    bucket.delete_objects(Delete={"Objects": [{"Key": key} for key in bucket.listed()]})
    assert not list(root.iterdir())


def test_conditions_see_the_writes_of_a_mount(bucket, root):
    etag = bucket.put("table", b"one", IfNoneMatch="*")["ETag"]
    (root / "table").write_bytes(b"two")
    (root / "lock").touch()
    for key, condition in [("table", {"IfMatch": etag}), ("lock", {"IfNoneMatch": "*"})]:
        with refused("PreconditionFailed"):
            bucket.put(key, b"lost", **condition)
    with refused("PreconditionFailed"):
        bucket.delete_object("table", IfMatch=etag)
    bucket.put("table", b"three", IfMatch=bucket.head_object("table")["ETag"])
    assert (root / "table").read_bytes() == b"three"


def test_a_download_keeps_its_bytes_or_fails(bucket, root):
    data = os.urandom(24 * MIB)
    bucket.put("large", data)
    download = bucket.get_object("large")["Body"]
    bucket.put("large", data[::-1])
    assert download.read() == data
    os.removexattr(root / "large", "user.s3")
    download = bucket.get_object("large")["Body"]
    with open(root / "large", "r+b") as file:
        file.write(b"in place")
    with pytest.raises(Exception, match="IncompleteRead"):
        download.read()


@pytest.mark.parametrize("folders", ["S1", "SX"])
def test_listings_agree_with_a_sorted_list(gateway, folders):
    rng, bucket = random.Random(folders), Bucket(gateway.s3, f"sorted-{folders.lower()}")
    gateway.system.run(
        "daos", "container", "create", "tank", bucket.name, "--type", "POSIX", "--dir-oclass", folders, "--properties", "s3:on"
    )
    names = ["a", "a.b", "a-", "a b", "a0", "a-.", "+", "é", "<&>"]
    keys = {"/".join(rng.choices(names, k=rng.randint(1, 3))) + rng.choice(["", "", "/"]) for _ in range(70)}
    keys = sorted(key for key in keys if not any(other.startswith(key + "/") for other in keys))
    for key in keys:
        bucket.put(key)
    for _ in range(40):
        prefix, after = (rng.choice(keys)[: rng.randrange(length)] for length in (4, 9))
        delimiter = rng.choice(["", "/", "/", "-", "a/"])
        rests = [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]
        expected = {prefix + ("".join(rest.partition(delimiter)[:2]) if delimiter else rest) for rest in rests}
        operation, marker = rng.choice(
            [("list_objects", "Marker"), ("list_objects_v2", "StartAfter"), ("list_object_versions", "KeyMarker")]
        )
        found = []
        for page in bucket.pages(operation, rng.choice([3, 7, 1000]), Prefix=prefix, Delimiter=delimiter, **{marker: after}):
            found += sorted(
                one.get("Key") or one["Prefix"]
                for kind in ["Contents", "Versions", "CommonPrefixes"]
                for one in page.get(kind, [])
            )
        assert found == sorted(one for one in expected if one > after), (operation, prefix, delimiter, after)


@pytest.mark.slow
def test_a_folder_that_has_spread_is_listed_in_order(gateway, bucket, folder):
    names = [f"{number * 7919 % 10007:05}" for number in range(6000)]
    for name in names:
        (folder / name).touch()
    gateway.system.run("daos", "filesystem", "copy", "--src", folder, "--dst", f"daos://tank/{bucket.name}/many")
    keys = bucket.listed()
    assert [key.rpartition("/")[2] for key in keys] == sorted(names)
    for key in keys[::600]:
        with refused("PreconditionFailed"):
            bucket.put(key, IfNoneMatch="*")


def test_a_put_survives_the_removal_of_its_folders(bucket):
    def churn(name):
        for _ in range(15):
            bucket.put(f"a/b/{name}", b"x")
            assert bucket.get(f"a/b/{name}") == b"x"
            bucket.delete_object(f"a/b/{name}")

    with ThreadPoolExecutor() as pool:
        list(pool.map(churn, "xyz"))
    bucket.put("a", b"now a file")


def test_a_key_that_cannot_be_a_path_is_told_why(bucket):
    for key, why in [
        ("a//b", "two in a row"),
        ("a/../b", ". or .."),
        ("x" * 256, "255 bytes"),
        ("a\0b", "NUL"),
        (".daos-s3/x", "its own"),
    ]:
        with refused("InvalidArgument", why):
            bucket.put(key)
    bucket.put("a/b")
    for key in ["a", "a/b/c", "a/b/"]:
        with refused("KeyConflict"):
            bucket.put(key)
    for key in [" a/b", "a/b "]:
        bucket.put(key)
        bucket.delete_objects(Delete={"Objects": [{"Key": key}]})
    assert bucket.listed() == ["a/b"]


def test_links_are_not_followed_and_flags_are_kept(gateway, bucket, root):
    bucket.put("real/file", b"x")
    (root / "link").symlink_to("real")
    (root / "outside").symlink_to("/etc/passwd")
    assert bucket.listed() == ["real/file"]
    for key in ["link/file", "outside"]:
        with refused("NoSuchKey"):
            bucket.get(key)
        with refused("KeyConflict"):
            bucket.put(key)
    os.chown(root / "real", 0, 77)
    (root / "real").chmod(0o2775)
    bucket.put("real/large", bytes(100_000))
    assert (root / "real/large").stat().st_gid == 77
    gateway.system.run("chattr", "+i", root / "real/file")
    for change in [bucket.put, bucket.delete_object]:
        with refused("AccessDenied", "immutable"):
            change("real/file")


@pytest.mark.slow
def test_only_a_bucket_without_any_file_is_deleted(gateway, bucket):
    with gateway.system.mounted(f"tank/{bucket.name}") as root:
        (root / "link").symlink_to("somewhere")
        with refused("BucketNotEmpty"):
            bucket.delete_bucket()
        (root / "link").unlink()
        (root / "empty/too").mkdir(parents=True)
        with refused("OperationAborted", "mounted"):
            bucket.delete_bucket()
    bucket.put("large", bytes(16 * MIB))
    forgotten = bucket.get_object("large")["Body"]
    bucket.delete_object("large")
    bucket.delete_bucket()
    forgotten.close()
    with refused("NoSuchBucket"):
        bucket.put("late")


def test_rclone_syncs_both_ways(gateway, bucket, root, folder):
    (folder / "up/a b").mkdir(parents=True)
    for name, size in [("empty", 0), ("a b/ü+%20", 5000), ("large", 11 * MIB)]:
        (folder / "up" / name).write_bytes(os.urandom(size))
    settings = {
        "PROVIDER": "Other",
        "ENDPOINT": gateway.url,
        "ACCESS_KEY_ID": gateway.key[0],
        "SECRET_ACCESS_KEY": gateway.key[1],
        "UPLOAD_CUTOFF": "5M",
    }
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder)} | {
        f"RCLONE_S3_{name}": value for name, value in settings.items()
    }
    gateway.system.run("rclone", "sync", folder / "up", f":s3:{bucket.name}", env=environment)
    (root / "result").write_bytes(os.urandom(MIB))
    gateway.system.run("rclone", "sync", f":s3:{bucket.name}", folder / "down", env=environment)
    gateway.system.run("diff", "-r", "--exclude=.daos-s3", root, folder / "down")
    gateway.system.run("diff", "-r", "--exclude=result", folder / "up", folder / "down")
    wait_until("the upload has left no file", lambda: not list((root / ".daos-s3").iterdir()))


def test_s3_widens_no_mode(bucket, root):
    bucket.put("private/file")
    (root / "private").chmod(0o700)
    (root / "private/file").chmod(0o600)
    bucket.put("private/file", bytes(100_000))
    assert (root / "private/file").stat().st_mode & 0o777 == 0o600
    bucket.delete_object("private/file")
    assert (root / "private").stat().st_mode & 0o777 == 0o700


def test_a_copy_onto_itself_undoes_no_write(gateway, bucket):
    bucket.put("k", bytes(30 * MIB))
    path = f"/{bucket.name}/k"
    copy = gateway.begin(
        "PUT", path, gateway.signed("PUT", path, {"x-amz-copy-source": path, "x-amz-metadata-directive": "REPLACE"})
    )
    bucket.head_object("k")
    bucket.put("k", b"newer")
    assert copy.getresponse().status in (200, 412)
    assert bucket.get("k", Range="bytes=0-9") == b"newer"


def test_a_deletion_of_nothing_leaves_the_time_of_the_folder(bucket, root):
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    version = bucket.put("a/other")["VersionId"]
    os.utime(root / "a", (1, 1))
    bucket.delete_object("a/absent", VersionId=version)
    assert (root / "a").stat().st_mtime == 1
