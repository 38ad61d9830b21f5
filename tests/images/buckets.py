"""Buckets, keys, objects, versions and unfinished uploads: how an image gets them, and how they are used afterwards."""

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from gateways import MIB, Gateway, client, new_key, refused

from images.engines import Engines
from images.manifest import POOL, S3, Manifest, Value, joined
from images.writer import create_container, enter_container, new_value

# The first one is a container with `s3:on`, in which `nobody` may write. The second one was made through S3, and has versions.
PLAIN, VERSIONED = "plain", "versioned"
PART_BYTES = 5 * MIB
DESCRIPTION = {"ContentType": "text/plain", "CacheControl": "no-cache", "Metadata": {"mtime": "1500000000.5", "color": "red"}}
# Without this rule an upload expires after a week, and images get older than that.
KEEP_UPLOADS = {
    "ID": "uploads",
    "Status": "Enabled",
    "Filter": {},
    "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 36_500},
}


@contextmanager
def serving(engines: Engines, stored: S3) -> Iterator[Gateway]:
    key_id, secret = stored["keys"]["root"]
    with Gateway(engines, "--threads", 1, key=(key_id, secret)) as gateway:
        yield gateway


def ask(s3: Any, operation: str, arguments: dict[str, Any]) -> tuple[Any, bytes]:
    """The response to a request of boto3 as a JSON value, and its body."""
    response = getattr(s3, operation)(**arguments)
    del response["ResponseMetadata"]
    body = response.pop("Body").read() if "Body" in response else b""
    return json.loads(json.dumps(response, default=str)), body


class Buckets:
    """Changes buckets, and records what the gateway then answers."""

    def __init__(self, manifest: Manifest, gateway: Gateway) -> None:
        self.manifest, self.stored, self.s3 = manifest, manifest["s3"], gateway.s3

    def record(self, operation: str, body: list[Value] | None = None, **arguments: Any) -> Any:
        response, found = ask(self.s3, operation, arguments)
        assert found == joined(body or []), f"{operation} {arguments} has wrong bytes"
        self.stored["answers"].append({"operation": operation, "arguments": arguments, "response": response, "body": body or []})
        return response

    def record_object(self, body: list[Value], **place: Any) -> Any:
        self.record("get_object_tagging", None, **place)
        return self.record("get_object", body, ChecksumMode="ENABLED", **place)

    def put(self, bucket: str, key: str, length: int, algorithm: str = "CRC32", **options: Any) -> None:
        """Stores an object, and records it under its version if it has one."""
        body = [new_value(self.manifest, length)]
        made = self.s3.put_object(Bucket=bucket, Key=key, Body=joined(body), ChecksumAlgorithm=algorithm, **options)
        version = {"VersionId": made["VersionId"]} if "VersionId" in made else {}
        found = self.record_object(body, Bucket=bucket, Key=key, **version)
        assert found["ETag"] == _etag(body) and found[f"Checksum{algorithm}"] and found["Metadata"] == options.get("Metadata", {})

    def begin_upload(self, key: str, lengths: list[int], **options: Any) -> None:
        """Leaves an upload to the versioned bucket open, after these parts."""
        made = self.s3.create_multipart_upload(Bucket=VERSIONED, Key=key, ChecksumAlgorithm="CRC32", **DESCRIPTION, **options)
        self.stored["uploads"][key] = {"id": made["UploadId"], "parts": []}
        for length in lengths:
            self.add_part(key, length)

    def add_part(self, key: str, length: int) -> None:
        upload = self.stored["uploads"][key]
        # The uploads share their first part, which keeps the image small.
        equal = [part for other in self.stored["uploads"].values() for part in other["parts"] if part[1] == length]
        upload["parts"].append(equal[0] if equal and not upload["parts"] else new_value(self.manifest, length))
        place = {"Bucket": VERSIONED, "Key": key, "UploadId": upload["id"], "PartNumber": len(upload["parts"])}
        self.s3.upload_part(Body=joined(upload["parts"][-1:]), ChecksumAlgorithm="CRC32", **place)

    def complete_upload(self, key: str) -> None:
        upload, place = self.stored["uploads"].pop(key), {"Bucket": VERSIONED, "Key": key}
        listed = self.s3.list_parts(UploadId=upload["id"], **place)["Parts"]
        assert [part["ETag"] for part in listed] == [_etag([part]) for part in upload["parts"]]
        parts = [{name: part[name] for name in ("PartNumber", "ETag", "ChecksumCRC32")} for part in listed]
        self.s3.complete_multipart_upload(UploadId=upload["id"], MultipartUpload={"Parts": parts}, **place)
        found = self.record_object(upload["parts"], **place)
        sums = b"".join(hashlib.md5(joined([part])).digest() for part in upload["parts"])
        assert found["ETag"] == f'"{hashlib.md5(sums).hexdigest()}-{len(parts)}"', found
        assert found["ChecksumCRC32"] and found["Metadata"] == DESCRIPTION["Metadata"], found
        self.record("get_object_attributes", None, ObjectAttributes=["ETag", "Checksum", "ObjectParts", "ObjectSize"], **place)


def store_buckets(engines: Engines, manifest: Manifest) -> None:
    create_container(engines, manifest, PLAIN, "--type", "POSIX")
    engines.run("daos", "container", "set-prop", POOL, PLAIN, "--properties", "s3:on")
    engines.run("dmg", "pool", "update-acl", POOL, "--entry", "A::nobody@:r")
    engines.run("daos", "container", "update-acl", POOL, PLAIN, "--entry", "A::nobody@:rw")
    keys = {name: list(new_key(engines, user)) for name, user in {"root": "root", "valid": "nobody", "revoked": "nobody"}.items()}
    engines.run("dmg", "user", "s3-key", "nobody", "--revoke", keys["revoked"][0])
    manifest["s3"] = {"keys": keys, "answers": [], "uploads": {}, "edited": {}}
    with serving(engines, manifest["s3"]) as gateway:
        buckets = Buckets(manifest, gateway)
        _store_objects(engines, buckets)
        _store_versions(buckets)
        enter_container(manifest, VERSIONED)
        buckets.record("list_buckets")


def _store_objects(engines: Engines, buckets: Buckets) -> None:
    s3, manifest = buckets.s3, buckets.manifest
    buckets.put(PLAIN, "kept/small", 700, "CRC32", Tagging="kind=text", **DESCRIPTION)
    buckets.put(PLAIN, "kept/deep/large", 200_000, "SHA256", **DESCRIPTION)
    buckets.put(PLAIN, "kept/empty", 0, "SHA1")
    buckets.put(PLAIN, "kept/naïve 名前", 5)
    s3.put_object(Bucket=PLAIN, Key="kept/folder/")
    body = [new_value(manifest, 3000)]
    for key in ("kept/tagged later", "kept/new mode", "replaced", "edited"):
        s3.put_object(Bucket=PLAIN, Key=key, Body=joined(body), ChecksumAlgorithm="CRC32", **DESCRIPTION)
    s3.copy_object(Bucket=PLAIN, Key="kept/copy", CopySource=f"{PLAIN}/replaced")
    s3.put_object_tagging(Bucket=PLAIN, Key="kept/tagged later", Tagging={"TagSet": [{"Key": "kind", "Value": "late"}]})
    other = [new_value(manifest, 3000)]
    with engines.mounted(f"{POOL}/{PLAIN}") as root:
        (root / "kept/new mode").chmod(0o600)
        with open(root / "edited", "r+b") as file:
            file.write(joined(other))
    buckets.stored["edited"]["edited"] = {"body": other, "former_etag": _etag(body)}
    # Their bytes have not changed.
    for key in ("kept/tagged later", "kept/new mode", "kept/copy", "replaced"):
        assert buckets.record_object(body, Bucket=PLAIN, Key=key)["ETag"] == _etag(body)
    assert len(buckets.record("list_objects_v2", Bucket=PLAIN, Prefix="kept/")["Contents"]) == 8


def _store_versions(buckets: Buckets) -> None:
    s3, bucket = buckets.s3, {"Bucket": VERSIONED}
    s3.create_bucket(**bucket)
    before = [new_value(buckets.manifest, 100)]
    s3.put_object(Key="kept/history", Body=joined(before), **bucket)
    s3.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"}, **bucket)
    s3.put_bucket_lifecycle_configuration(LifecycleConfiguration={"Rules": [KEEP_UPLOADS]}, **bucket)
    s3.put_bucket_cors(CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}, **bucket)
    s3.put_bucket_tagging(Tagging={"TagSet": [{"Key": "site", "Value": "basement"}]}, **bucket)
    for setting in ("versioning", "lifecycle_configuration", "cors", "tagging"):
        buckets.record(f"get_bucket_{setting}", None, **bucket)
    for key, length in [("kept/history", 70_000), ("kept/history", 200), ("kept/deleted", 300), ("deleted", 400)]:
        buckets.put(VERSIONED, key, length, "SHA256", **DESCRIPTION)
    buckets.record_object(before, Key="kept/history", VersionId="null", **bucket)
    for key in ("kept/deleted", "deleted"):
        s3.delete_object(Key=key, **bucket)
    # The completion of the first open upload renames its data, and that of the second copies its uneven parts.
    buckets.begin_upload("open/even", [PART_BYTES], ChecksumType="FULL_OBJECT")
    buckets.begin_upload("open/uneven", [PART_BYTES, PART_BYTES + 1])
    buckets.begin_upload("kept/joined", [PART_BYTES, 1000])
    buckets.complete_upload("kept/joined")
    listed = buckets.record("list_object_versions", None, Prefix="kept/", **bucket)
    assert (len(listed["Versions"]), len(listed["DeleteMarkers"])) == (5, 1), listed


def use_buckets(engines: Engines, manifest: Manifest) -> None:
    """Old keys, ETags and versions work as they did. The open uploads are finished."""
    stored = manifest["s3"]
    with serving(engines, stored) as gateway:
        buckets, s3 = Buckets(manifest, gateway), gateway.s3
        valid, revoked = (
            client(gateway.url, (stored["keys"][name][0], stored["keys"][name][1])) for name in ("valid", "revoked")
        )
        valid.put_object(Bucket=PLAIN, Key="by nobody", Body=b"text")
        with refused("AccessDenied"):
            valid.list_objects_v2(Bucket=VERSIONED)
        with refused("InvalidAccessKeyId"):
            revoked.list_objects_v2(Bucket=PLAIN)

        with refused("PreconditionFailed"):
            s3.put_object(Bucket=PLAIN, Key="edited", IfMatch=stored["edited"]["edited"]["former_etag"])
        replaced = [answer for answer in stored["answers"] if answer["arguments"].get("Key") == "replaced"]
        stored["answers"] = [answer for answer in stored["answers"] if answer not in replaced]
        buckets.put(PLAIN, "replaced", 4000, IfMatch=replaced[-1]["response"]["ETag"])

        [marker] = s3.list_object_versions(Bucket=VERSIONED, Prefix="deleted")["DeleteMarkers"]
        s3.delete_object(Bucket=VERSIONED, Key="deleted", VersionId=marker["VersionId"])
        assert s3.head_object(Bucket=VERSIONED, Key="deleted")["ContentLength"] == 400
        buckets.put(VERSIONED, "deleted", 500)

        for key in list(stored["uploads"]):
            buckets.add_part(key, 2000)
            buckets.complete_upload(key)


def _etag(body: list[Value]) -> str:
    return f'"{hashlib.md5(joined(body)).hexdigest()}"'
