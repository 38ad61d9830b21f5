"""Requests that a gateway used to misread, or that let one user harm the others."""

import base64
import contextlib
import email.utils
import hashlib
import re
import select
import time
import zlib
from xml.etree import ElementTree

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cluster import TIMEOUT_SECONDS, frozen, wait_until
from gateways import MIB, Bucket, Gateway, client, new_key, refused
from urllib3 import encode_multipart_formdata

DAY = 86_400
# How long a gateway relies on an access list.
CACHED_SECONDS = 0.5


def ask(gateway, method, path, body=None):
    status, answer = gateway.send(method, path, gateway.signed(method, path), body and body.encode())
    return status, answer.decode()


def rule(selection, days="1"):
    action = f"<Expiration><Days>{days}</Days></Expiration>"
    return f"<LifecycleConfiguration><Rule><Status>Enabled</Status>{selection}{action}</Rule></LifecycleConfiguration>"


@pytest.mark.parametrize(
    ("document", "words"),
    [
        (rule("<Filter><Prefix><![CDATA[tmp/]]></Prefix></Filter>"), "CDATA"),
        (rule("<Filter>tmp/</Filter>"), "no text"),
        (rule("<Filter><And>&#116;</And></Filter>"), "no text"),
        (rule("<Prefix/>tmp/"), "no text"),
        (rule('<Filter Prefix="tmp/"/>'), "no attributes"),
        (rule("<Filter/>", "1,000"), "whole number"),
        ('<!DOCTYPE a [<!ATTLIST Filter Prefix CDATA "tmp/">]>' + rule("<Filter/>"), "DOCTYPE"),
        (rule("<Filter><Prefix>&tmp;</Prefix></Filter>"), "well-formed"),
    ],
)
def test_a_rule_never_loses_a_part(gateway, bucket, document, words):
    """The parser dropped these parts, and the rule then expired the whole bucket after a day."""
    status, answer = ask(gateway, "PUT", f"/{bucket.name}?lifecycle", document)
    assert (status, "MalformedXML" in answer, words in answer) == (400, True, True), answer
    with refused("NoSuchLifecycleConfiguration"):
        bucket.get_bucket_lifecycle_configuration()


def test_xml_keeps_its_meaning(gateway, bucket):
    document = rule("\n <Filter>\n <Prefix>t<!-- <![CDATA[ -->m<?pi?>p&amp;&#47;</Prefix> </Filter>")
    assert ask(gateway, "PUT", f"/{bucket.name}?lifecycle", f'\ufeff<?xml version="1.0"?>\n{document}\n')[0] == 200
    assert bucket.get_bucket_lifecycle_configuration()["Rules"][0]["Filter"] == {"Prefix": "tmp&/"}
    # Such a parameter is ignored, and the body is an object's.
    assert ask(gateway, "PUT", f"/{bucket.name}/k?x-note=1", "<![CDATA[")[0] == 200
    deletion = f"<Delete>{' ' * 100_000}<Object><Key>k<![CDATA[.old]]></Key></Object></Delete>"
    assert "CDATA" in ask(gateway, "POST", f"/{bucket.name}?delete", deletion)[1]
    assert bucket.get("k") == b"<![CDATA["


def ask_in_chunks(gateway, method, path, body, is_signed, **wrong):
    """Sends a body as `aws-chunked`, in chunks of five bytes. `wrong` replaces headers, or the `checksum` of the trailer."""
    data, checksum = body.encode(), wrong.pop("checksum", None)
    pieces = [data[start : start + 5] for start in range(0, len(data), 5)] + [b""]
    headers = {"Content-Encoding": "aws-chunked", "x-amz-decoded-content-length": str(len(data))} | wrong
    if is_signed:
        headers, chunks = gateway.signed(method, path, headers, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"), b""
        request, signature = AWSRequest(), headers["Authorization"][-64:]
        request.context["timestamp"] = headers["X-Amz-Date"]
        signer = S3SigV4Auth(Credentials(*gateway.key), "s3", "us-east-1")
        for piece in pieces:
            sums = [hashlib.sha256(part).hexdigest() for part in (b"", piece)]
            lines = ["AWS4-HMAC-SHA256-PAYLOAD", headers["X-Amz-Date"], signer.credential_scope(request), signature, *sums]
            signature = checksum or signer.signature("\n".join(lines), request)
            chunks += b"%x;chunk-signature=%b\r\n%b\r\n" % (len(piece), signature.encode(), piece)
    else:
        headers |= {"x-amz-trailer": "x-amz-checksum-crc32"}
        headers = gateway.signed(method, path, headers, "STREAMING-UNSIGNED-PAYLOAD-TRAILER")
        checksum = checksum or base64.b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()
        chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces[:-1])
        chunks += f"0\r\nx-amz-checksum-crc32:{checksum}\r\n\r\n".encode()
    status, answer = gateway.send(method, path, headers, chunks)
    return status, answer.decode()


@pytest.mark.parametrize("is_signed", [False, True])
def test_an_empty_body_may_come_in_chunks(gateway, bucket, is_signed):
    """The check for CDATA took the last chunk for text. Release 0.3.0 accepted it."""
    assert ask_in_chunks(gateway, "PUT", f"/{bucket.name}-new", "", is_signed) == (200, "")
    # Such a parameter is ignored, and the body is an object's.
    assert ask_in_chunks(gateway, "PUT", f"/{bucket.name}/k?x-id=PutObject&xnote=1", "<![CDATA[", is_signed) == (200, "")
    assert bucket.get("k") == b"<![CDATA["


@pytest.mark.parametrize("is_signed", [False, True])
def test_xml_may_come_in_chunks(gateway, bucket, is_signed):
    def put(prefix, **wrong):
        document = rule(f"<Filter><Prefix>{prefix}</Prefix></Filter>")
        md5 = {"Content-MD5": base64.b64encode(hashlib.md5(document.encode()).digest()).decode()}
        return ask_in_chunks(gateway, "PUT", f"/{bucket.name}?lifecycle", document, is_signed, **md5 | wrong)

    assert put("tmp/")[0] == 200
    assert "CDATA" in put("<![CDATA[a/]]>")[1]
    assert "BadDigest" in put("b/", **{"Content-MD5": "A" * 22 + "=="})[1]
    assert "IncompleteBody" in put("c/", **{"x-amz-decoded-content-length": "1000"})[1]
    code, checksum = ("SignatureDoesNotMatch", "0" * 64) if is_signed else ("BadDigest", "AAAAAA==")
    assert code in put("d/", checksum=checksum)[1]
    with Gateway(gateway.system, key=(gateway.key[0], "wrong")) as stranger:
        assert ask_in_chunks(stranger, "PUT", f"/{bucket.name}?lifecycle", rule("<Filter/>"), is_signed)[0] == 403
    assert bucket.get_bucket_lifecycle_configuration()["Rules"][0]["Filter"] == {"Prefix": "tmp/"}


def test_a_new_bucket_is_private(gateway):
    def change(*command):
        gateway.system.run(*command)
        time.sleep(CACHED_SECONDS)

    change("dmg", "pool", "update-acl", "--entry", "A::daemon@:rc", "tank")
    owner = Bucket(client(gateway.url, new_key(gateway.system, "daemon")))
    owner.put("k", b"private")
    # It now belongs to the group of the second user.
    change("dmg", "container", "set-owner", "--group", "65534", "tank", owner.name)
    change("dmg", "pool", "update-acl", "--entry", "A::nobody@:rc", "tank")
    other = Bucket(client(gateway.url, new_key(gateway.system, "nobody")), owner.name)
    with refused("AccessDenied"):
        other.get("k")
    with refused("BucketAlreadyExists"):
        other.create_bucket()
    owner.create_bucket()

    shared = Bucket(other.s3, Bucket(gateway.s3).name)
    change("daos", "container", "update-acl", "--entry", "A::EVERYONE@:rw", "tank", shared.name)
    with refused("BucketAlreadyExists"):
        shared.create_bucket()
    change("dmg", "pool", "update-acl", "--entry", "A::nobody@:r", "tank")
    shared.create_bucket()


def begin_form(gateway, bucket, fields, size, withheld=0):
    body, kind = encode_multipart_formdata(fields | {"file": ("name", bytes(size))})
    headers = {"Content-Type": kind, "Content-Length": str(len(body) + withheld)}
    return gateway.begin("POST", f"/{bucket.name}", headers, body[:-100] if withheld else body)


def test_a_form_without_a_key_holds_no_memory(gateway, bucket):
    """Two such forms that stalled kept all others out for ten minutes."""
    form = begin_form(gateway, bucket, {"key": "k"}, 200_000, withheld=MIB)
    form.sock.settimeout(20)
    assert b"not signed" in form.getresponse().read()


@pytest.mark.slow
def test_two_users_cannot_take_the_memory_for_documents(gateway, bucket):
    def put_tags(name):
        return ask(own, "PUT", f"/{name}?tagging", f"<Tagging>{' ' * 3 * MIB}<TagSet/></Tagging>")[0]

    def stall(name):
        path = f"/{name}?tagging"
        return own.begin("PUT", path, own.signed("PUT", path, {"Content-Length": str(4 * MIB)}), b" " * (4 * MIB - 1))

    def become(user):
        gateway.system.run("dmg", "pool", "update-acl", "--entry", f"A::{user}@:rc", "tank")
        own.key = new_key(gateway.system, user)
        time.sleep(CACHED_SECONDS)
        return Bucket(client(own.url, own.key)).name

    def take_all(name):
        # A question can come before the end of a stalled request, which is then refused in its place.
        while put_tags(name) != 503:
            assert len(stalled) < 40
            with contextlib.suppress(ConnectionError):
                stalled.append(stall(name))

    with Gateway(gateway.system, "--threads", 1, key=gateway.key) as own:
        stalled = []
        take_all(bucket.name)
        take_all(become("bin"))
        assert put_tags(become("sys")) < 300
        for connection in stalled:
            connection.close()
        own.key = gateway.key
        wait_until("the share is back", lambda: put_tags(bucket.name) < 300)


def test_an_empty_put_that_expects_to_continue_ends_its_connection(gateway, bucket):
    """It gets no "100 Continue". Older versions of botocore then hang in their next PUT on that connection."""
    path = f"/{bucket.name}/k"
    for headers, ending in [({"Expect": "100-continue"}, "close"), ({}, None)]:
        answer = gateway.begin("PUT", path, gateway.signed("PUT", path) | headers).getresponse()
        assert (answer.status, answer.headers["Connection"]) == (200, ending)


@pytest.mark.parametrize("region", ["US", ""])
def test_a_refused_region_is_told_a_right_one(gateway, bucket, region):
    def answer(region):
        request = AWSRequest("GET", f"{gateway.url}/{bucket.name}")
        S3SigV4Auth(Credentials(*gateway.key), "s3", region).add_auth(request)
        return gateway.send("GET", request.url, dict(request.headers))

    status, body = answer(region)
    error = ElementTree.fromstring(body)
    assert (status, error.findtext("Code")) == (400, "AuthorizationHeaderMalformed")
    assert answer(error.findtext("Region"))[0] == answer("elsewhere-1")[0] == 200
    url = gateway.s3.generate_presigned_url("list_objects", {"Bucket": bucket.name}).replace("us-east-1", region)
    assert b"AuthorizationQueryParametersError" in gateway.send("GET", url, {})[1]


def test_the_refusal_of_version_2_names_the_settings(gateway, bucket):
    answer = gateway.send("GET", f"/{bucket.name}/k?AWSAccessKeyId=a&Signature=b&Expires=1", {})[1].decode()
    assert "Config(signature_version=" in answer
    assert "aws configure set default.s3.signature_version s3v4" in answer


def test_versions_and_markers_are_listed_in_one_order(gateway, bucket):
    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    made = []
    for key in ["b<Size>", "a</Version>"]:
        for kind in ["Version", "DeleteMarker"] * 2:
            made.append((kind, key, (bucket.put if kind == "Version" else bucket.delete_object)(key)["VersionId"]))
    page = ElementTree.fromstring(re.sub(' xmlns="[^"]*"', "", ask(gateway, "GET", f"/{bucket.name}?versions")[1]))
    assert [(one.tag, one.findtext("Key"), one.findtext("VersionId")) for one in page.findall("*[Key]")] == made[::-1]


@pytest.mark.parametrize("operation", ["copy", "completion"])
def test_a_late_answer_names_its_version(gateway, bucket, operation):
    def late_answer():
        # With key and bucket in its caches, the gateway gets as far as the work.
        other.s3.head_bucket(Bucket=bucket.name)
        with frozen(gateway.system.process):
            request = other.begin(method, path, other.signed(method, path, headers), body)
            answer = select.select([request.sock], [], [], 3)[0] and request.getresponse()
        return answer and b"Result" in answer.read() and answer.headers["x-amz-version-id"]

    bucket.put_bucket_versioning(VersioningConfiguration={"Status": "Enabled"})
    bucket.put("source", b"data")
    method, path, headers, body = "PUT", f"/{bucket.name}/k", {"x-amz-copy-source": f"{bucket.name}/source"}, None
    if operation == "completion":
        upload = bucket.create_multipart_upload("k")["UploadId"]
        etag = bucket.upload_part("k", UploadId=upload, PartNumber=1, Body=b"data")["ETag"]
        method, path, headers = "POST", f"{path}?uploadId={upload}", {}
        body = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    with Gateway(gateway.system, "--client-timeout", 2, "--threads", 1, key=gateway.key) as other:
        assert bucket.get("k", VersionId=wait_until("a late answer has a version", late_answer)) == b"data"


def test_expiry_is_rounded_up_to_midnight(gateway, bucket):
    assert ask(gateway, "PUT", f"/{bucket.name}?lifecycle", rule("<Filter/>", "3"))[0] == 200
    bucket.put("k")
    found = bucket.head_object("k")
    end = email.utils.parsedate_to_datetime(found["Expiration"].split('"')[1]).timestamp()
    assert end % DAY == 0
    assert 3 * DAY < end - found["LastModified"].timestamp() <= 4 * DAY + TIMEOUT_SECONDS
