"""Where the gateway has to make up for the ways of the library `s3s`: docs/dev/decisions/s3.md."""

import base64
import os
import re
import zlib

import pytest
from urllib3 import encode_multipart_formdata


def send(gateway, method, path, body=b""):
    status, answer = gateway.send(method, path, gateway.signed(method, path), body)[:2]
    assert status == 200, answer
    return answer.decode()


def test_control_characters_of_keys_come_as_references(gateway, bucket):
    path, shown = f"/{bucket.name}/a%01%EF%BF%BFA", "<Key>a&#1;\uffffA</Key>"
    begun = send(gateway, "POST", f"{path}?uploads")
    upload = re.findall("<UploadId>(.*)</UploadId>", begun)[0]
    etag = bucket.upload_part("a\x01\uffffA", UploadId=upload, PartNumber=1, Body=b"part")["ETag"]
    answers = [begun, send(gateway, "GET", f"{path}?uploadId={upload}"), send(gateway, "GET", f"/{bucket.name}?uploads")]
    parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    answers += [send(gateway, "POST", f"{path}?uploadId={upload}", parts.encode()), send(gateway, "GET", f"/{bucket.name}")]
    assert [answer for answer in answers if shown not in answer] == []


def post(gateway, bucket, before, after):
    conditions = [["starts-with", "$key", "in/"], *({name: value} for name, value in before.items())]
    fields = gateway.s3.generate_presigned_post(bucket.name, "in/${filename}", Conditions=conditions)["fields"]
    body, kind = encode_multipart_formdata(fields | before | after)
    return gateway.send("POST", f"/{bucket.name}", {"Content-Type": kind}, body)[0]


@pytest.mark.parametrize("size", [0, 100, 300_000])
def test_a_form_ends_with_its_file_whose_name_has_no_folder(gateway, bucket, size):
    data = os.urandom(size)
    assert post(gateway, bucket, {}, {"file": ("C:\\photos/a.jpg", data), "submit": "x" * 100_000}) == 204
    assert (bucket.listed(), bucket.get("in/a.jpg")) == (["in/a.jpg"], data)


def test_a_delimiter_may_lie_across_two_pieces_of_a_form(gateway, bucket):
    for size in range(64_000, 65_536, 16):
        assert post(gateway, bucket, {}, {"file": ("a", bytes(size)), "submit": "x"}) == 204
        assert bucket.head_object("in/a")["ContentLength"] == size


def test_a_form_with_a_checksum_of_another_algorithm_is_refused(gateway, bucket):
    assert post(gateway, bucket, {"x-amz-checksum-sha512": "AAAA"}, {"file": ("a", b"data")}) == 501
    assert bucket.listed() == []


def test_xml_in_chunks_may_be_as_long_as_any(gateway, bucket):
    bucket.put("k", b"data")
    xml = b"<Delete><Object><Key>k</Key></Object>" + b" " * (2 << 20) + b"</Delete>"
    checksum = base64.b64encode(zlib.crc32(xml).to_bytes(4))
    body = b"%x\r\n%b\r\n0\r\nx-amz-checksum-crc32:%b\r\n\r\n" % (len(xml), xml, checksum)
    path = f"/{bucket.name}?delete"
    headers = {
        "Content-Encoding": "aws-chunked",
        "x-amz-trailer": "x-amz-checksum-crc32",
        "x-amz-decoded-content-length": str(len(xml)),
    }
    assert gateway.send("POST", path, gateway.signed("POST", path, headers, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"), body)[0] == 200
    assert bucket.listed() == []
