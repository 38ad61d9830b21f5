"""Multipart uploads, versions, expiry and snapshots."""

import base64
import os
import random
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from cluster import Engine, wait_until
from gateways import MIB, Bucket, Gateway, refused

PART = 5 * MIB


class Upload:
    def __init__(self, bucket, key="joined", **options):
        self.bucket, self.key, self.etags = bucket, key, {}
        self.id = bucket.create_multipart_upload(key, **options)["UploadId"]

    def send(self, number, data, **options):
        self.etags[number] = self.bucket.upload_part(self.key, UploadId=self.id, PartNumber=number, Body=data, **options)["ETag"]

    def complete(self, **options):
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in sorted(self.etags.items())]
        return self.bucket.complete_multipart_upload(self.key, UploadId=self.id, MultipartUpload={"Parts": parts}, **options)


def version_ids(bucket, size=1000):
    pages = bucket.pages("list_object_versions", size)
    return sorted(
        (one["Key"], one["VersionId"]) for page in pages for kind in ["Versions", "DeleteMarkers"] for one in page.get(kind, [])
    )


def set_versioning(bucket, status="Enabled"):
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": status})


def test_equal_parts_through_two_gateways_are_not_copied(gateway, bucket):
    data, upload = os.urandom(2 * PART + 9), Upload(bucket, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    upload.send(1, data[:PART])
    with refused("BadDigest"):
        upload.send(3, b"\xff" * PART, ChecksumCRC32="AAAAAA==")
    with Gateway(gateway.system, key=gateway.key) as other, gateway.system.mounted(f"tank/{bucket.name}") as root:
        upload.bucket = Bucket(other.s3, bucket.name)
        upload.send(3, data[2 * PART :])
        upload.send(2, data[PART : 2 * PART])
        (staged,) = (file.stat().st_ino for file in root.glob(".daos-s3/uploads/joined/*/data"))
        crc = base64.b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()
        assert upload.complete(ChecksumCRC32=crc)["ETag"] == upload.complete()["ETag"] == bucket.head_object("joined")["ETag"]
        assert (root / "joined").stat().st_ino == staged
        assert bucket.get("joined") == data
        os.truncate(root / "joined", 3 * PART)
        assert not any((root / "joined").read_bytes()[len(data) :]), "the refused part has left bytes"


def test_uneven_missing_and_repeated_parts(bucket):
    upload, parts = Upload(bucket), {}
    for number, size in [(1, PART), (4, PART + 1), (9, 3), (1, PART)]:
        parts[number] = os.urandom(size)
        upload.send(number, parts[number])
    with refused("BadDigest"):
        upload.send(9, b"bad", ChecksumCRC32="AAAAAA==")
    bucket.put("joined")
    with refused("PreconditionFailed"):
        upload.complete(IfNoneMatch="*")
    upload.complete()
    assert bucket.get("joined") == b"".join(parts.values())
    assert bucket.get("joined", PartNumber=2) == parts[4]


def test_a_stalled_part_cannot_write_into_the_object(gateway, bucket):
    upload, data = Upload(bucket), os.urandom(PART)
    upload.send(1, data)
    path = f"/{bucket.name}/joined?partNumber=2&uploadId={upload.id}"
    stalled = gateway.begin("PUT", path, gateway.signed("PUT", path, {"Content-Length": "4"}), b"la")
    with gateway.system.mounted(f"tank/{bucket.name}") as root:
        wait_until("it has its slot", lambda: list(root.glob(".daos-s3/uploads/joined/*/00002.slot")))
    etag = upload.complete()["ETag"]
    stalled.send(b"te")
    assert stalled.getresponse().status == 404
    assert (bucket.head_object("joined")["ETag"], bucket.get("joined")) == (etag, data)


@pytest.mark.slow
def test_versions_agree_with_a_model(bucket):
    rng, model = random.Random(1), {key: [] for key in ["a", "a.b", "d/e/f"]}
    for status in ["Enabled", "Suspended", "Enabled"]:
        set_versioning(bucket, status)
        for _ in range(35):
            key, data = rng.choice(list(model)), rng.choice([None, rng.randbytes(9), rng.randbytes(70_000)])
            if model[key] and rng.random() < 0.4:
                bucket.delete_object(key, VersionId=model[key].pop(rng.choice([0, -1, -1]))[0])
            else:
                version = (bucket.put(key, data) if data else bucket.delete_object(key)).get("VersionId", "null")
                model[key] = [old for old in model[key] if old[0] != version] + [(version, data)]
            current = {key: versions[-1][1] for key, versions in model.items() if versions and versions[-1][1]}
            assert {key: bucket.get(key) for key in bucket.listed()} == current
        assert version_ids(bucket, 2) == sorted((key, version) for key in model for version, _ in model[key])
        assert all(bucket.get(key, VersionId=version) == data for key in model for version, data in model[key] if data)


def test_racing_writers_lose_no_version(bucket):
    set_versioning(bucket)
    with ThreadPoolExecutor(8) as pool:
        made = list(pool.map(lambda number: (bucket.put if number % 3 else bucket.delete_object)("d/k")["VersionId"], range(48)))
        assert version_ids(bucket) == sorted(("d/k", version) for version in made)
        with refused("BucketNotEmpty"):
            bucket.delete_bucket()
        list(pool.map(lambda version: bucket.delete_object("d/k", VersionId=version), made))
    bucket.delete_bucket()


def test_a_snapshot_is_a_read_only_bucket(gateway, bucket):
    data = os.urandom(100_000)
    bucket.put("file", data)
    epoch = gateway.system.json("daos", "container", "create-snap", "tank", bucket.name, "--snap", "monday")["epoch"]
    bucket.delete_object("file")
    for name in ["monday", epoch]:
        past = Bucket(gateway.s3, f"{bucket.name}--{name}")
        assert (past.listed(), past.get("file")) == (["file"], data)
    for change in [lambda: past.put("file"), past.delete_bucket]:
        with refused("AccessDenied", "read-only"):
            change()
    with refused("BucketNotEmpty", "snapshots"):
        bucket.delete_bucket()


def test_expiry_takes_only_what_a_rule_names(gateway, bucket):
    set_versioning(bucket)
    rules = [
        {"Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
        {
            "Filter": {"Tag": {"Key": "keep", "Value": "two"}},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 1},
        },
        {"Filter": {"Prefix": "copied"}, "Expiration": {"Days": 1000}},
        {"Filter": {}, "Expiration": {"Days": 1}, "Status": "Disabled"},
    ]
    bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [{"Status": "Enabled", **rule} for rule in rules]})
    with gateway.system.mounted(f"tank/{bucket.name}") as root:
        (root / "copied").touch()
        os.utime(root / "copied", (1, 1))
    for key in ["tmp.txt", "tmp.txt"]:
        bucket.put(key)
    kept = version_ids(bucket) + [("model", bucket.put("model", Tagging="keep=two")["VersionId"]) for _ in range(4)][2:]
    bucket.put("tmp/a/b")
    Upload(bucket).send(1, b"abandoned")
    assert bucket.list_multipart_uploads()["Uploads"]
    with Gateway(gateway.system, "--day-seconds", 1, key=gateway.key):
        wait_until(
            "all has expired", lambda: "Uploads" not in bucket.list_multipart_uploads() and len(version_ids(bucket)) <= len(kept)
        )
    assert version_ids(bucket) == sorted(kept)


@pytest.mark.parametrize("rule", [{"Expiration": {"Days": 1}}, {"Filter": {}, "Expiration": {"Days": 0}}, {"Filter": {}}])
def test_an_unclear_rule_is_refused(bucket, rule):
    with refused("InvalidArgument", "rule 1"):
        bucket.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [{"Status": "Enabled", **rule}]})


def test_a_mount_neither_changes_nor_repeats_an_id(gateway, bucket):
    set_versioning(bucket)
    first = bucket.put("k", b"first")["VersionId"]
    with gateway.system.mounted(f"tank/{bucket.name}") as root:
        (root / "k").touch()
        os.link(root / "k", root / "link")
        bucket.put("k", b"second")
        (root / "link").rename(root / "k")
    bucket.put("k", b"third")
    assert bucket.get("k", VersionId=first) == b"first"
    assert len(set(version_ids(bucket, 1))) == 3


def is_stored(bucket, key, data):
    try:
        return bucket.put(key, data)
    except ClientError:
        return False


@pytest.fixture
def small_pool(folder, targets):
    """An engine and a versioned bucket."""
    engine = Engine(folder / "engine", "--targets", str(targets), "--size", "1GiB")
    engine.start()
    try:
        engine.run("dmg", "pool", "create", "--size", f"{32 * targets}MiB", "tank")
        with Gateway(engine) as gateway:
            bucket = Bucket(gateway.s3)
            bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
            yield engine, bucket
    finally:
        engine.stop()


# With one target, all parts of a transaction are charged together.
@pytest.mark.parametrize("targets", [1])
def test_small_versions_stay_within_a_quota(small_pool):
    engine, bucket = small_pool
    versions = [bucket.put("k")["VersionId"]]
    engine.run("daos", "container", "set-prop", "tank", bucket.name, "--properties", "quota:1MiB")
    with refused("InsufficientStorage"):
        while len(versions) < 100:
            versions.append(bucket.put("k", os.urandom(60_000), IfMatch="*")["VersionId"])
    versions.append(bucket.delete_object("k")["VersionId"])
    for version in versions[::-1]:
        bucket.delete_object("k", VersionId=version)
    wait_until("there is room", lambda: is_stored(bucket, "k", os.urandom(60_000)))


@pytest.mark.slow
@pytest.mark.parametrize("targets", [3])
def test_a_full_pool_lets_versions_go(small_pool):
    _, bucket = small_pool
    versions = [(key, bucket.put(key)["VersionId"]) for key in ["deep/" * 20 + "alone", *"abcdefgh" * 3]]
    markers = [(key, bucket.delete_object(key)["VersionId"]) for key in "abcdwxyz"]
    for size in (MIB, 40_000):
        while is_stored(bucket, os.urandom(8).hex(), os.urandom(size)):
            pass
    for key, version in markers[4:] + versions + markers[:4]:
        while is_stored(bucket, os.urandom(8).hex(), os.urandom(3000)):
            pass
        bucket.delete_object(key, VersionId=version)


def long_key():
    return "/".join(os.urandom(125).hex() for _ in range(4))


def fill(bucket):
    """Stores objects until the pool takes no name any more."""
    for size in (MIB, 40_000, 3000):
        while is_stored(bucket, os.urandom(8).hex(), os.urandom(size)):
            pass
    while any(is_stored(bucket, long_key(), b"") for _ in range(3)):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("targets", [3])
def test_a_full_pool_takes_delete_markers(small_pool):
    engine, bucket = small_pool
    keys = [long_key() for _ in range(12)]
    versions = [bucket.put(key)["VersionId"] for key in keys]
    with Gateway(engine) as other:
        for key in keys:
            # Room comes back as history ages.
            fill(bucket)
            assert Bucket(other.s3, bucket.name).delete_object(key)["DeleteMarker"]
    for key, version in zip(keys, versions, strict=True):
        with refused("NoSuchKey"):
            bucket.get(key)
        bucket.get(key, VersionId=version)


@pytest.mark.slow
@pytest.mark.parametrize("targets", [1])
def test_delete_markers_leave_room_for_removals(small_pool):
    _, bucket = small_pool
    versions = {key: bucket.put(key)["VersionId"] for key in (long_key() for _ in range(400))}
    fill(bucket)
    marked = []
    with refused("InsufficientStorage"):
        for key in versions:
            marked.append(bucket.delete_object(key))
    assert len(marked) > 10
    for key, version in list(versions.items())[::10]:
        bucket.delete_object(key, VersionId=version)


def test_a_promoted_mirror_takes_writes_at_a_busy_gateway(gateway, bucket):
    copy, run = Bucket(gateway.s3, f"{bucket.name}-copy"), gateway.system.run
    bucket.put("k", b"mirrored")
    run("daos", "container", "mirror", "tank", bucket.name, "--to", f"{gateway.system.folder}/daos.json:tank/{copy.name}")
    run("daos", "container", "set-prop", "tank", copy.name, "--properties", "s3:on")
    with refused("AccessDenied", "read-only"):
        copy.put("new")
    run("daos", "container", "promote", "tank", copy.name)
    wait_until("it takes writes", lambda: is_stored(copy, "new", b""))
    assert copy.get("k") == b"mirrored"


def test_no_bucket_gets_a_name_that_cannot_be_served(gateway, bucket):
    for name in ("Bad_X", "data--monday"):
        with refused("InvalidBucketName", "BUCKET--"):
            gateway.s3.create_bucket(Bucket=name)
        rename = ["daos", "container", "set-prop", "tank", bucket.name, "--properties", f"label:{name}"]
        assert "cannot name a bucket" in gateway.system.run(*rename, check=False).stderr


def test_a_delete_marker_has_not_the_etag_of_its_object(bucket):
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    etag = bucket.put("k")["ETag"]
    bucket.delete_object("k", IfMatch=etag)
    with refused("PreconditionFailed"):
        bucket.delete_object("k", IfMatch=etag)
