"""Requests that a gateway used to misread, or that let one user harm the others."""

import email.utils
import re
import select
import time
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


def test_one_user_cannot_take_the_memory_for_documents(gateway, bucket):
    def stall():
        path = f"/{bucket.name}?tagging"
        return own.begin("PUT", path, own.signed("PUT", path, {"Content-Length": str(4 * MIB)}), b" " * (4 * MIB - 1))

    gateway.system.run("dmg", "pool", "update-acl", "--entry", "A::bin@:rc", "tank")
    with Gateway(gateway.system, "--threads", 1, key=gateway.key) as own:
        other = Bucket(client(own.url, new_key(gateway.system, "bin")))
        stalled = [stall() for _ in range(12)]
        path, large = "/{}?tagging", f"<Tagging>{' ' * 3 * MIB}<TagSet/></Tagging>"
        # A question can come before the end of a stalled request, which is then refused in its place.
        while ask(own, "PUT", path.format(bucket.name), large)[0] != 503:
            assert len(stalled) < 30
            stalled.append(stall())
        own.key = new_key(gateway.system, "bin")
        assert ask(own, "PUT", path.format(other.name), large)[0] < 300
        for connection in stalled:
            connection.close()
        own.key = gateway.key
        wait_until("the share is back", lambda: ask(own, "PUT", path.format(bucket.name), large)[0] < 300)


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
