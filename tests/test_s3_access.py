"""Keys, limits, and the operation of a gateway."""

import base64
import contextlib
import hashlib
import http.client
import json
import os
import select
import signal
import socket
import time
import zlib
from xml.etree import ElementTree

import pytest
from cluster import frozen, wait_until
from gateways import MIB, Bucket, Gateway, client, new_key, refused
from urllib3 import encode_multipart_formdata

# How long a gateway relies on an access list.
CACHED_SECONDS = 0.5


def test_a_key_may_do_what_the_lists_allow_its_user(gateway, bucket):
    def change(*command):
        gateway.system.run(*command)
        time.sleep(CACHED_SECONDS)

    s3 = client(gateway.url, new_key(gateway.system, "nobody"))
    shared = Bucket(s3, bucket.name)
    bucket.put("file", b"secret")
    with refused("AccessDenied", "on the pool"):
        shared.get("file")
    change("dmg", "pool", "update-acl", "--entry", "A::nobody@:rc", "tank")
    own = Bucket(s3)
    own.put("mine")
    assert own.list_objects()["Contents"][0]["Owner"]["ID"] == "65534"
    assert [one["Name"] for one in s3.list_buckets()["Buckets"]] == [own.name]
    for attempt in [
        shared.listed,
        Bucket(gateway.s3, own.name).listed,
        lambda: own.copy_object("copy", CopySource=f"{bucket.name}/file"),
    ]:
        with refused("AccessDenied", "on the container"):
            attempt()
    change("daos", "container", "update-acl", "--entry", "A::nobody@:r", "tank", bucket.name)
    assert shared.get("file") == b"secret"
    for attempt in [
        lambda: shared.put("file"),
        lambda: shared.delete_object("file"),
        shared.delete_bucket,
        shared.delete_bucket_cors,
    ]:
        with refused("AccessDenied"):
            attempt()
    change("daos", "container", "set-prop", "tank", bucket.name, "--properties", "s3:off")
    with refused("NoSuchBucket", "s3:on"):
        shared.get("file")
    gateway.system.run("daos", "container", "update-acl", "--entry", "A:G:GROUP@:rwt", "tank", bucket.name)
    gateway.system.run("dmg", "container", "set-owner", "--user", "nobody", "tank", bucket.name)
    assert (
        "permission A"
        in gateway.system.run("daos", "container", "set-prop", "tank", bucket.name, "--properties", "s3:on", check=False).stderr
    )
    own.get("mine")
    gateway.system.run("dmg", "user", "revoke", "nobody")
    with refused("InvalidAccessKeyId"):
        own.get("mine")
    with refused("InvalidAccessKeyId"):
        client(gateway.url, new_key(gateway.system, "nobody", "--days", "0")).list_buckets()
    with refused("SignatureDoesNotMatch"):
        client(gateway.url, (gateway.key[0], "wrong")).list_buckets()


def test_a_presigned_url_does_only_what_was_signed(gateway, bucket):
    bucket.put("secret", b"secret")
    url, long = (
        gateway.s3.generate_presigned_url("put_object", {"Bucket": bucket.name, "Key": "k"}, time) for time in (60, 8 * 86400)
    )
    assert gateway.send("PUT", url, {}, b"mine")[0] == 200
    assert b"not signed" in gateway.send("PUT", url, {"x-amz-copy-source": f"{bucket.name}/secret"})[1]
    assert b"seven days" in gateway.send("PUT", long, {})[1]
    path = f"/{bucket.name}/k"
    assert b"not signed" in gateway.send("PUT", path, gateway.signed("PUT", path) | {"x-amz-meta-a": "b"})[1]
    assert b"not signed" in gateway.send("GET", path, {})[1]
    assert b"version 2" in gateway.send("GET", path, {"Authorization": f"AWS {gateway.key[0]}:abc"})[1]
    assert bucket.get("k") == b"mine"


def test_a_browser_posts_a_form(gateway, bucket):
    def post(fields, data):
        body, kind = encode_multipart_formdata(fields | {"file": ("photo.jpg", data)})
        return gateway.begin("POST", f"/{bucket.name}", {"Content-Type": kind, "Origin": "https://a.example"}, body).getresponse()

    bucket.put_bucket_cors(
        CORSConfiguration={"CORSRules": [{"AllowedOrigins": ["https://*.example"], "AllowedMethods": ["POST"]}]}
    )
    for origin, status in [("https://a.example", 200), ("https://a.test", 403)]:
        assert (
            gateway.send("OPTIONS", f"/{bucket.name}", {"Origin": origin, "Access-Control-Request-Method": "POST"})[0] == status
        )
    fields = gateway.s3.generate_presigned_post(bucket.name, "in/${filename}", Conditions=[["content-length-range", 1, MIB]])[
        "fields"
    ]
    data = os.urandom(MIB)
    assert post(fields, data).headers["Access-Control-Allow-Origin"] == "https://a.example"
    assert post(fields, data + b"!").status == post(fields | {"key": "elsewhere"}, b"x").status == 400
    assert post(fields | {"x-amz-server-side-encryption": "AES256"}, b"x").status == 501
    assert post({"key": "anonymous"}, b"x").status == 403
    assert (bucket.listed(), bucket.get("in/photo.jpg")) == (["in/photo.jpg"], data)


def test_a_bad_request_changes_nothing(gateway, bucket):
    bucket.put("k", b"old")
    unsigned, chunks = "UNSIGNED-PAYLOAD", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
    trailer = {"x-amz-decoded-content-length": "3", "x-amz-trailer": "x-amz-checksum-crc32"}
    for code, method, query, headers, payload, body in [
        ("EntityTooLarge", "PUT", "", {"Content-Length": str(6 << 30)}, unsigned, b""),
        ("MaxMessageLengthExceeded", "PUT", "?tagging", {"Content-Length": str(5 * MIB)}, unsigned, b""),
        ("MetadataTooLarge", "PUT", "", {"x-amz-meta-a": "a" * 9000}, unsigned, b""),
        ("InvalidArgument", "PUT", "", {"x-amz-meta-a": "=?UTF-8?Q?a=0D=0Ab?="}, unsigned, b""),
        ("InvalidArgument", "PUT", "", {"If-Match": ""}, unsigned, b""),
        ("BadDigest", "PUT", "", {"Content-MD5": "A" * 22 + "=="}, unsigned, bytes(MIB)),
        ("BadDigest", "PUT", "?tagging", {"Content-MD5": "A" * 22 + "=="}, unsigned, b"<Tagging><TagSet/></Tagging>"),
        ("XAmzContentSHA256Mismatch", "PUT", "", {}, hashlib.sha256(b"new").hexdigest(), b"now"),
        ("BadDigest", "PUT", "", trailer, chunks, b"3\r\nnew\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n"),
        ("IncompleteBody", "PUT", "", trailer, chunks, b"3\r\nnew\r\n0\r\n\r\n"),
        ("IncompleteBody", "PUT", "", trailer, chunks, b"2\r\nne\r\n"),
        (
            "InvalidRequest",
            "PUT",
            "",
            trailer,
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            b"ffffffff;chunk-signature=" + b"0" * 64 + b"\r\n",
        ),
        (
            "SignatureDoesNotMatch",
            "PUT",
            "",
            trailer,
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            b"3;chunk-signature=" + b"0" * 64 + b"\r\nnew\r\n",
        ),
        ("NotImplemented", "PUT", "", {"x-amz-server-side-encryption": "AES256"}, unsigned, b""),
        ("NotImplemented", "PUT", "", {"x-amz-object-lock-mode": "COMPLIANCE"}, unsigned, b""),
        ("NotImplemented", "PUT", "?renameObject", {}, unsigned, b""),
        ("NotImplemented", "PUT", "?partNumber=1", {}, unsigned, b""),
        ("NotImplemented", "DELETE", "?acl", {}, unsigned, b""),
    ]:
        path = f"/{bucket.name}/k{query}"
        assert f"<Code>{code}<" in gateway.send(method, path, gateway.signed(method, path, headers, payload), body)[1].decode()
    assert bucket.get("k") == b"old"
    data, path = os.urandom(9 * MIB), f"/{bucket.name}/k"
    body = b"%x\r\n%b\r\n0\r\nx-amz-checksum-crc32:%b\r\n\r\n" % (
        len(data),
        data,
        base64.b64encode(zlib.crc32(data).to_bytes(4, "big")),
    )
    gateway.send(
        "PUT", path, gateway.signed("PUT", path, trailer | {"x-amz-decoded-content-length": str(len(data))}, chunks), body
    )
    assert bucket.get("k") == data, "an unsigned chunk has no limit"


def test_silent_clients_lose_their_connections(gateway, bucket):
    path = f"/{bucket.name}/k"
    bucket.put("k", bytes(16 * MIB))
    with Gateway(gateway.system, "--client-timeout", 2, "--max-connections", 3, "--threads", 1, key=gateway.key) as strict:
        reader = strict.begin("GET", path, strict.signed("GET", path))
        writer = strict.begin("PUT", path, strict.signed("PUT", path, {"Content-Length": "9"}), b"a")
        idle, surplus = (socket.create_connection(reader.sock.getpeername()) for _ in range(2))
        assert b"SlowDown" in surplus.recv(1000)
        assert b"RequestTimeout" in writer.getresponse().read()
        assert idle.recv(1) == b""
        wait_until("the download is given up", lambda: "get_object" in strict.log.read_text())
        with pytest.raises(http.client.IncompleteRead):
            reader.getresponse().read()


def test_tls(gateway, bucket, folder):
    cert, key = folder / "cert.pem", folder / "key.pem"
    names = ["-subj", "/CN=gateway", "-addext", "subjectAltName=IP:127.0.0.1"]
    gateway.system.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", cert, *names)
    assert (
        "needs a private key" in gateway.system.run("daos_s3", "tank", "--tls-cert", key, "--tls-key", cert, check=False).stderr
    )
    gateway.system.run("openssl", "x509", "-in", cert, "-outform", "DER", "-out", der := folder / "cert.der")
    assert "x509 -inform DER" in gateway.system.run("daos_s3", "tank", "--tls-cert", der, "--tls-key", key, check=False).stderr
    cert.with_suffix(".typed").write_text("  " + cert.read_text().replace("\n", "\r\n  "), "utf-8-sig")
    with Gateway(gateway.system, "--tls-cert", cert.with_suffix(".typed"), "--tls-key", key, key=gateway.key) as secure:
        bucket, data = Bucket(client(secure.url, gateway.key, verify=str(cert)), bucket.name), os.urandom(9 * MIB)
        bucket.put("k", data)
        assert bucket.get("k") == data


def test_log_metrics_and_an_orderly_stop(gateway, bucket):
    assert "in use" in gateway.system.run("daos_s3", "tank", "--listen", gateway.address, check=False).stderr
    with Gateway(gateway.system, "--domain", "s3.example", key=gateway.key) as other:
        path = f"/{bucket.name}/k"
        upload = other.begin(
            "PUT", "/k", other.signed("PUT", "/k", {"Content-Length": "4", "Host": f"{bucket.name}.s3.example"}), b"la"
        )
        other.send("GET", other.s3.generate_presigned_url("get_object", {"Bucket": bucket.name, "Key": "k\x1b\n"}), {})
        wait_until("the line is written", other.log.read_text)
        metrics = http.client.HTTPConnection(other.metrics.removeprefix("http://"))
        metrics.request("GET", "/metrics")
        assert b'daos_s3_request_seconds_count{operation="get_object",status="404"} 1\n' in metrics.getresponse().read()
        other.process.terminate()
        wait_until("it takes no connection", lambda: socket.socket().connect_ex(upload.sock.getpeername()))
        upload.send(b"st")
        assert (upload.getresponse().status, other.process.wait(), bucket.get("k")) == (200, 0, b"last")
    lines = [(line["uid"], line["path"], line["status"]) for line in map(json.loads, other.log.read_text().splitlines())]
    assert lines == [(0, f"{path}%1B%0A", 404), (0, "/k", 200)]


def test_a_gateway_outlasts_a_crash_and_an_eviction(gateway, bucket):
    bucket.put("k", b"kept")
    gateway.system.stop(signal.SIGKILL)
    gateway.system.start()
    assert bucket.get("k") == b"kept"
    gateway.system.run("dmg", "pool", "evict", "tank")
    time.sleep(CACHED_SECONDS)
    assert bucket.get("k") == b"kept"


def test_a_killed_gateway_leaves_no_half_object(gateway, bucket):
    def stored():
        return gateway.system.json("daos", "container", "query", "tank", bucket.name)["space"]["data_bytes"]

    bucket.put("k", b"old")
    with Gateway(gateway.system, key=gateway.key) as other:
        path = f"/{bucket.name}/k"
        upload = other.begin("PUT", path, other.signed("PUT", path, {"Content-Length": str(9 * MIB)}), os.urandom(4 * MIB))
        wait_until("a part is stored", lambda: stored() > MIB)
    upload.close()
    assert (bucket.listed(), bucket.get("k")) == (["k"], b"old")


def test_a_client_without_a_key_keeps_no_container_open(gateway, bucket):
    def is_destroyed():
        asked = {"Origin": "https://a.example", "Access-Control-Request-Method": "GET"}
        assert gateway.send("OPTIONS", f"/{bucket.name}", asked)[0] == 200
        return gateway.system.run("daos", "container", "destroy", "tank", bucket.name, check=False).returncode == 0

    bucket.put_bucket_cors(CORSConfiguration={"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]})
    wait_until("the container is destroyed", is_destroyed)


@pytest.mark.parametrize(("source", "element"), [("k", "CopyObjectResult"), ("missing", "Error")])
def test_a_long_copy_keeps_its_client_waiting(gateway, bucket, source, element):
    def late_answer():
        # With the key in its cache, the gateway gets as far as the copy.
        other.s3.head_bucket(Bucket=bucket.name)
        with frozen(gateway.system.process):
            copy = other.begin("PUT", path, other.signed("PUT", path, {"x-amz-copy-source": f"{bucket.name}/{source}"}))
            return select.select([copy.sock], [], [], 3)[0] and copy.getresponse()

    path = f"/{bucket.name}/copy"
    bucket.put("k", b"data")
    with Gateway(gateway.system, "--client-timeout", 2, "--threads", 1, key=gateway.key) as other:
        assert ElementTree.fromstring(wait_until("the answer begins", late_answer).read()).tag.endswith(element)
    assert ("copy" in bucket.listed()) == (source == "k")


@pytest.mark.slow
def test_one_user_cannot_spend_the_audit_budget_of_the_gateway(gateway):
    gateway.system.run("dmg", "pool", "update-acl", "--entry", "A::daemon@:rc", "tank")
    gateway.system.run("daos", "container", "create", "tank", "taken")
    s3 = client(gateway.url, new_key(gateway.system, "daemon"))
    with refused("SlowDown", "too many buckets"):
        for _ in range(3000):
            with contextlib.suppress(s3.exceptions.BucketAlreadyExists):
                s3.create_bucket(Bucket="taken")
    Bucket(gateway.s3).put("another user")
