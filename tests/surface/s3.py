"""The S3 gateway: status codes, headers and XML elements of each operation, its log and its metrics."""

import base64
import hashlib
import json
import re
import signal
import zlib
from collections.abc import Iterator
from contextlib import closing
from urllib.parse import urlsplit
from xml.etree import ElementTree

from cluster import Engine, wait_until
from gateways import Gateway

from . import telemetry
from .answers import Transcript, shape
from .facts import Facts

# These say how an answer travels.
TRANSPORT_HEADERS = {"connection", "date", "transfer-encoding"}
# The requests decide the values of these, so the values count too.
NAMED_HEADERS = re.compile(
    r"accept-ranges|access-control-.*|cache-control|content-.*|etag|expires|location"
    r"|x-amz-(bucket-region|checksum-.*|delete-marker|meta-.*|mp-parts-count|tagging-count)"
)
NAMED_ELEMENTS = re.compile(r"Checksum.*|Code|ETag|EncodingType|IsLatest|IsTruncated|Key|Prefix|Size|Status|StorageClass")

TEXT = b"some text"
TEXT_ETAG = hashlib.md5(TEXT).hexdigest()
TEXT_CRC = base64.b64encode(zlib.crc32(TEXT).to_bytes(4, "big")).decode()
TAGS = b"<Tagging><TagSet><Tag><Key>kind</Key><Value>text</Value></Tag></TagSet></Tagging>"
CORS = b"""<CORSConfiguration><CORSRule><AllowedOrigin>https://app.example</AllowedOrigin><AllowedMethod>GET</AllowedMethod>
    <AllowedHeader>*</AllowedHeader><ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>60</MaxAgeSeconds></CORSRule></CORSConfiguration>"""
LIFECYCLE = b"""<LifecycleConfiguration><Rule><ID>old</ID><Filter><Prefix>folder/</Prefix></Filter><Status>Enabled</Status>
    <Expiration><Days>30</Days></Expiration>
    <NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>
    <AbortIncompleteMultipartUpload><DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload>
    </Rule></LifecycleConfiguration>"""


def elements(element: ElementTree.Element, parent: str = "") -> Iterator[str]:
    """Each path in an XML document, and the values that programs compare."""
    name = element.tag.rpartition("}")[2]
    yield f"element {parent}/{name}"
    if element.text and NAMED_ELEMENTS.fullmatch(name):
        yield f"element {parent}/{name} = {element.text}"
    for inner in element:
        yield from elements(inner, f"{parent}/{name}")


def answer_facts(status: int, headers: dict[str, str], body: bytes) -> Iterator[str]:
    """The facts of one answer. The names of `headers` are in small letters."""
    yield f"status {status}"
    is_xml = headers.get("content-type") == "application/xml"
    for name in headers.keys() - TRANSPORT_HEADERS:
        # The length of a document grows with each new element.
        if name != "content-length" or not is_xml:
            yield f"header {name}" + (f" = {headers[name]}" if NAMED_HEADERS.fullmatch(name) else "")
    if is_xml and body:
        yield from elements(ElementTree.fromstring(body))


class Requests:
    """Sends signed requests and notes their answers. A line may hold `{NAME}` for anything that differs between runs."""

    def __init__(self, gateway: Gateway) -> None:
        self.gateway = gateway
        self.names: dict[str, str] = {}
        self.facts: Facts = set()

    def ask(self, line: str, body: bytes = b"", is_signed: bool = True, **headers: str) -> dict[str, str]:
        """Sends `METHOD PATH # CASE`. Returns the headers of the answer, and the top elements of its XML."""
        request, _, case = line.partition(" # ")
        method, path = request.format(**self.names).split()
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if body:
            headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        headers = self.gateway.signed(method, path, headers) if is_signed else headers
        with closing(self.gateway.begin(method, path, headers, body)) as connection:
            answer = connection.getresponse()
            found, text = {name.lower(): value for name, value in answer.getheaders()}, answer.read()
        subject = f"{request} ({case})" if case else request
        # Pytest shows this if the comparison fails.
        print(f"$ {subject}\n{answer.status} {text[:400]!r}")
        self.facts.update(f"{subject}: {fact}" for fact in answer_facts(answer.status, found, text))
        return found | dict(re.findall(r"<(\w+)>([^<]*)</", text.decode()))

    def ask_all(self, lines: str) -> None:
        for line in lines.strip().splitlines():
            self.ask(line.strip())


def objects(said: Requests) -> None:
    described = {
        "content_type": "text/plain",
        "content_encoding": "identity",
        "content_disposition": "inline",
        "content_language": "en",
        "cache_control": "no-cache",
        "expires": "Fri, 01 Jan 2100 00:00:00 GMT",
        "x_amz_meta_color": "red",
        "x_amz_tagging": "kind=text",
    }
    said.ask("PUT /box/text", TEXT, True, x_amz_checksum_crc32=TEXT_CRC, **described)
    said.ask("PUT /box/text # exists", TEXT, if_none_match="*")
    said.ask("PUT /box/text # same ETag", TEXT, True, if_match=TEXT_ETAG, x_amz_checksum_crc32=TEXT_CRC, **described)
    said.ask("PUT /box/text # wrong checksum", TEXT, x_amz_checksum_crc32="AAAAAA==")
    said.ask("PUT /box/text/below", TEXT)
    said.ask("PUT /box/folder/file", TEXT)
    said.ask("PUT /box/copy", x_amz_copy_source="/box/text")
    for method in ("GET", "HEAD"):
        said.ask(f"{method} /box/text", x_amz_checksum_mode="ENABLED")
        said.ask(f"{method} /box/absent")
    said.ask("GET /box/text # range", range="bytes=2-5")
    said.ask("GET /box/text # beyond the end", range="bytes=100-")
    said.ask("GET /box/text # unchanged", if_none_match=f'"{TEXT_ETAG}"')
    said.ask("GET /box/text # other ETag", if_match='"other"')
    said.ask("GET /box/text # unsigned", is_signed=False)
    said.ask("GET /box/text?attributes", x_amz_object_attributes="ETag,Checksum,ObjectSize,StorageClass")
    said.ask("PUT /box/copy?tagging", TAGS)
    said.ask_all("""
        GET /box/copy?tagging
        DELETE /box/copy?tagging
        GET /box?delimiter=%2F&marker=a&max-keys=2
        GET /box?delimiter=%2F&encoding-type=url&fetch-owner=true&list-type=2&max-keys=2&start-after=a
        GET /box?list-type=2&prefix=folder%2F
        DELETE /box/copy
        DELETE /box # not empty
    """)


def uploads(said: Requests) -> None:
    said.names["upload"] = said.ask("POST /box/joined?uploads", x_amz_checksum_algorithm="CRC32")["UploadId"]
    said.ask("PUT /box/joined?partNumber=1&uploadId={upload}", TEXT, x_amz_checksum_crc32=TEXT_CRC)
    said.ask("PUT /box/joined?partNumber=2&uploadId={upload}", x_amz_copy_source="/box/text")
    said.ask("GET /box/joined?max-parts=1&uploadId={upload}")
    said.ask("GET /box?uploads")
    for case, numbers in [("small part", [1, 2]), ("absent part", [3]), ("whole", [1])]:
        sums = f"<ETag>{TEXT_ETAG}</ETag><ChecksumCRC32>{TEXT_CRC}</ChecksumCRC32>"
        parts = "".join(f"<Part><PartNumber>{number}</PartNumber>{sums}</Part>" for number in numbers)
        document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        said.ask(f"POST /box/joined?uploadId={{upload}} # {case}", document.encode())
    said.ask("GET /box/joined?partNumber=1", x_amz_checksum_mode="ENABLED")
    said.ask("GET /box/joined?attributes", x_amz_object_attributes="ObjectParts")
    said.names["upload"] = said.ask("POST /box/dropped?uploads")["UploadId"]
    said.ask("DELETE /box/dropped?uploadId={upload}")
    said.ask("GET /box/dropped?uploadId={upload}")


def settings(said: Requests) -> None:
    documents = {"cors": CORS, "lifecycle": LIFECYCLE, "tagging": TAGS}
    for name, document in documents.items():
        said.ask(f"GET /box?{name} # not set")
        said.ask(f"PUT /box?{name}", document)
        said.ask(f"GET /box?{name}")
    said.ask("PUT /box?tagging # malformed", b"<Tagging>")
    said.ask("HEAD /box/folder/file # expires")
    for case, origin in [("allowed", "https://app.example"), ("refused", "https://other.example")]:
        said.ask(f"OPTIONS /box/text # {case}", is_signed=False, origin=origin, access_control_request_method="GET")
    for name in documents:
        said.ask(f"DELETE /box?{name}")


def versions(said: Requests) -> None:
    said.ask("GET /box?versioning # not set")
    said.ask("PUT /box?versioning", b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
    said.names["version"] = said.ask("PUT /box/versioned", TEXT)["x-amz-version-id"]
    said.ask_all("""
        GET /box?versioning
        DELETE /box/versioned
        GET /box/versioned # deleted
        GET /box/versioned?versionId={version}
        GET /box?prefix=versioned&versions
        GET /box?max-keys=1&prefix=versioned&versions
        DELETE /box/versioned?versionId={version}
        GET /box/versioned?versionId={version} # removed
    """)
    said.ask("POST /box?delete", b"<Delete><Object><Key>text</Key></Object><Object><Key>joined</Key></Object></Delete>")


def s3(engine: Engine) -> Facts:
    """Each operation of the gateway, the commands for its keys, and what it tells its operator."""
    commands = Transcript(engine)
    commands.ask("daos_s3 --no-such-flag")
    commands.ask("daos_s3 absent --listen 127.0.0.1:0")
    commands.names["key"] = commands.ask("dmg -j user s3-key root --days 1 --groups daemon")["response"]["access_key_id"]
    commands.ask_all("""
        dmg -j user s3-key root --list
        dmg -j user s3-key root --revoke {key}
        dmg -j user s3-key root --revoke {key} # revoked
    """)
    with Gateway(engine) as gateway:
        said = Requests(gateway)
        said.ask_all("""
            PUT /box
            PUT /empty
            PUT /Bad_Name
            HEAD /box
            HEAD /absent
            GET /absent
            GET /box?location
            GET /box?policy
            GET /
            GET /?max-buckets=1&prefix=
            DELETE /empty
        """)
        for part in (objects, uploads, settings, versions):
            part(said)
        commands.ask_all("""
            daos -j container create-snap --snap monday tank box
            daos -j container get-prop tank box
            daos -j container set-prop --properties s3:on tank box
        """)
        said.ask("GET /box--monday/folder/file")
        said.ask("PUT /box--monday/new", TEXT)
        last = said.ask("DELETE /box/last")["x-amz-request-id"]
        wait_until("the log has the last request", lambda: last in gateway.log.read_text())
        metrics = telemetry.request(urlsplit(gateway.metrics).port or 0, "/metrics")[2]
        said.facts.add(f"daos_s3 (SIGTERM): exit {gateway.stop(signal.SIGTERM)}")
    for line in map(json.loads, gateway.log.read_text().splitlines()):
        said.facts.update(f"log: {fact}" for fact in shape(line, unsettled=(".status",)))
        said.facts.add(f"log: operation {line['operation']}")
    # Each thread adds its requests to the metrics in its own time.
    return said.facts | commands.facts | {fact for fact in telemetry.metrics(metrics) if ": series " not in fact}
