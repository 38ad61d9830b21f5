"""What each S3 request costs at 4 and 64 vpools, against the rows of S3 in sim/testdata/call-costs.txt.

The gateway is a program, so the simulator cannot run it. The engine's metrics give the same counts, except for commits and bytes.
Real timers add to a count, so a request passes if one of several attempts stays within its row. WRITE_GOLDEN=1 writes the rows.
"""

import math
import operator
import os
import re
import time
from collections import Counter
from functools import partial
from itertools import count

import pytest
from cluster import REPOSITORY
from gateways import Bucket, Gateway, refused

TABLE = REPOSITORY / "sim/testdata/call-costs.txt"
PREFIX = "S3: "
TARGETS = 4
# The requests of one attempt. A change of a bucket may wait half a second for all gateways, so it gets fewer.
CALLS, SETTING_CALLS = 16, 1
RETRIES = 8
# The gateway reads key and bucket again twice a second. An attempt may include that once more than its row does.
REFRESH_REQUESTS = 7
# The gateway closes an idle bucket after three seconds, which costs orders.
CLOSED_SECONDS = 4.5
# For the work that a request leaves behind. If that takes longer, the attempt counts too little and the next one too much.
SETTLING_SECONDS = 0.05
# The columns of the table: requests of clients, and three kinds of orders.
COLUMNS = ["requests", "other", "space", "transaction"]
REQUESTS = r'operations_seconds_count\{.*module="(?:object|pool|container|management)"'
METRIC = re.compile(rf'^engine_(?:{REQUESTS}|vpool_orders_total\{{.*kind="(\w+)").* (\d+)$', re.MULTILINE)
# Such an object is written to a file without a name first.
LARGE = 200_000
SIZES = {"3,901 B": 3901, "20 KB": 20_000, "200 KB": LARGE}
TAGS = {"TagSet": [{"Key": "k", "Value": "v"}]}
CORS = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}
RULES = {"Rules": [{"Status": "Enabled", "Filter": {"Prefix": "none"}, "Expiration": {"Days": 9}}]}


class Meter:
    """Counts requests in one pool. `bounds` are the rows of the table, or None while it is written."""

    def __init__(self, system, bounds):
        self.system, self.bounds, self.rows, self.numbers = system, bounds, {}, count()
        self.bucket, self.slack = None, {}

    def totals(self):
        time.sleep(SETTLING_SECONDS)
        counts = Counter()
        for kind, number in METRIC.findall(self.system.run("dmg", "telemetry", "metrics", "--filter", "engine_").stdout):
            counts[kind or "requests"] += int(number)
        return [counts[column] for column in COLUMNS]

    def attempt(self, request, prepare, calls):
        arguments = [prepare(f"key-{next(self.numbers)}") for _ in range(calls)]
        # Otherwise a slow look at the metrics lets the gateway close the bucket.
        self.bucket.head_bucket()
        before = self.totals()
        for argument in arguments:
            request(argument)
        *others, steps = ((after - first) / calls for first, after in zip(before, self.totals(), strict=True))
        # Timers add requests and orders. Objects that happen to share a vpool save steps.
        return [*map(math.floor, others), math.ceil(steps)]

    def row(self, name, request, prepare=lambda key: key, calls=CALLS):
        """`prepare` gets a new key, and returns the argument of `request`."""
        attempt = partial(self.attempt, request, prepare, calls)
        least, self.slack[name] = attempt(), math.ceil(REFRESH_REQUESTS / calls)
        if self.bounds is None:
            self.rows[name] = [*map(min, least[:-1], attempt()), least[-1]]
            return
        requests, *orders = self.bounds[name]
        for _ in range(RETRIES):
            if all(map(operator.le, least, [requests + self.slack[name], *orders])):
                self.rows[name] = self.bounds[name]
                return
            least = list(map(min, least, attempt()))
        self.rows[name] = least


def count_objects(meter, bucket):
    for size, length in SIZES.items():

        def put(key, body=bytes(length)):
            bucket.put(key, body)
            return key

        meter.row(f"PutObject {size}", put)
        meter.row(f"PutObject over {size}", put, put)
        meter.row(f"GetObject {size}", bucket.get, put)
        meter.row(f"CopyObject {size}", lambda key: bucket.copy_object(f"{key}-copy", CopySource=f"{bucket.name}/{key}"), put)
        meter.row(f"DeleteObject {size}", bucket.delete_object, put)
    key = put("large")
    meter.row("GetObject, 4 KiB of 200 KB", lambda _: bucket.get(key, Range="bytes=8192-12287"))
    meter.row("HeadObject", lambda _: bucket.head_object(key))
    meter.row("GetObjectAttributes", lambda _: bucket.get_object_attributes(key, ObjectAttributes=["ETag"]))
    meter.row("PutObjectTagging", lambda _: bucket.put_object_tagging(key, Tagging=TAGS))
    meter.row("GetObjectTagging", lambda _: bucket.get_object_tagging(key))
    meter.row("DeleteObjectTagging", bucket.delete_object_tagging, lambda key: bucket.put(key, Tagging="k=v") and key)

    def miss(key):
        with refused("NoSuchKey"):
            bucket.get(key)

    meter.row("GetObject of a free key", miss)

    def put_two(key):
        return {"Objects": [{"Key": name} for name in [key, f"{key}-2"] if bucket.put(name, bytes(20_000))]}

    meter.row("DeleteObjects, two of 20 KB", lambda two: bucket.delete_objects(Delete=two), put_two)


def count_uploads(meter, bucket):
    bucket.put("source", bytes(LARGE))

    def begin(key):
        return {"Key": key, "UploadId": bucket.create_multipart_upload(key)["UploadId"]}

    def add_part(upload):
        part = bucket.upload_part(**upload, PartNumber=1, Body=bytes(LARGE))
        return upload, {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}

    def with_part(key):
        return add_part(begin(key))

    begin("first")
    meter.row("ListMultipartUploads, one", lambda _: bucket.list_multipart_uploads())
    meter.row("CreateMultipartUpload", begin)
    meter.row("UploadPart 200 KB", add_part, begin)
    source = f"{bucket.name}/source"
    meter.row("UploadPartCopy 200 KB", lambda upload: bucket.upload_part_copy(**upload, PartNumber=1, CopySource=source), begin)
    meter.row("ListParts, one", lambda made: bucket.list_parts(**made[0]), with_part)
    meter.row(
        "CompleteMultipartUpload 200 KB",
        lambda made: bucket.complete_multipart_upload(**made[0], MultipartUpload=made[1]),
        with_part,
    )
    meter.row("AbortMultipartUpload 200 KB", lambda made: bucket.abort_multipart_upload(**made[0]), with_part)


def count_listings(meter, bucket):
    for number in range(10):
        bucket.put(f"listed-{number}", bytes(20_000))
    meter.row("ListObjects, ten", lambda _: bucket.list_objects())
    meter.row("ListObjectsV2, ten", lambda _: bucket.list_objects_v2())
    enabled = {"Status": "Enabled"}
    meter.row("PutBucketVersioning", lambda _: bucket.put_bucket_versioning(VersioningConfiguration=enabled), calls=SETTING_CALLS)
    meter.row("ListObjectVersions, ten", lambda _: bucket.list_object_versions())

    def put(key):
        bucket.put(key, bytes(20_000))
        return key

    meter.row("PutObject over 20 KB, with versions", put, put)
    meter.row("DeleteObject 20 KB, with versions", bucket.delete_object, put)


def count_buckets(meter, bucket):
    s3 = bucket.s3
    for setting, (put, get, delete), options in [
        ("Tagging", ("put_bucket_tagging", "get_bucket_tagging", "delete_bucket_tagging"), {"Tagging": TAGS}),
        ("Cors", ("put_bucket_cors", "get_bucket_cors", "delete_bucket_cors"), {"CORSConfiguration": CORS}),
        (
            "Lifecycle",
            ("put_bucket_lifecycle_configuration", "get_bucket_lifecycle_configuration", "delete_bucket_lifecycle"),
            {"LifecycleConfiguration": RULES},
        ),
    ]:

        def store(_, put=put, options=options):
            getattr(bucket, put)(**options)

        meter.row(f"PutBucket{setting}", store, calls=SETTING_CALLS)
        meter.row(f"GetBucket{setting}", lambda _, get=get: getattr(bucket, get)())
        meter.row(f"DeleteBucket{setting}", lambda _, delete=delete: getattr(bucket, delete)(), store, SETTING_CALLS)
    meter.row("GetBucketVersioning", lambda _: bucket.get_bucket_versioning())
    meter.row("GetBucketLocation", lambda _: bucket.get_bucket_location())
    meter.row("HeadBucket", lambda _: bucket.head_bucket())
    meter.row("ListBuckets, one", lambda _: s3.list_buckets())
    meter.row("CreateBucket", lambda name: s3.create_bucket(Bucket=name), calls=SETTING_CALLS)
    meter.row(
        "DeleteBucket",
        lambda name: s3.delete_bucket(Bucket=name),
        lambda name: s3.create_bucket(Bucket=name) and name,
        SETTING_CALLS,
    )


def count_all(cluster, vpools_per_target, bounds):
    properties = f"rd_fac:0,vpools_per_target:{vpools_per_target}"
    cluster.run("dmg", "pool", "create", "--size", "4GiB", "--properties", properties, "tank")
    assert len(cluster.vpools("tank")) == TARGETS * vpools_per_target
    meter = Meter(cluster, bounds)
    with Gateway(cluster, "--threads", 1) as gateway:
        for group in [count_buckets, count_objects, count_uploads, count_listings]:
            meter.bucket = Bucket(gateway.s3)
            group(meter, meter.bucket)
            time.sleep(CLOSED_SECONDS)
    cluster.run("dmg", "pool", "destroy", "--force", "tank")
    return meter


def parse(lines, size):
    """The rows of S3, with the figures of the first size or the second."""
    rows = ([cell.strip() for cell in line.removeprefix(PREFIX).split("|")] for line in lines if line.startswith(PREFIX))
    return {name: [int(cell.split("/")[-size]) for cell in cells[: len(COLUMNS)]] for name, *cells in rows}


def render(name, small, large, slack):
    if abs(small[0] - large[0]) <= slack:
        small[0] = large[0] = min(small[0], large[0])
    # Four vpools save up to half of the steps by chance.
    if small[-1] <= large[-1] <= 2 * small[-1] + 1:
        small = [*small[:-1], large[-1]]
    cells = [str(one) if one == other else f"{one}/{other}" for one, other in zip(small, large, strict=True)]
    return f"{PREFIX + name:<52}" + "".join(f" | {cell:>10}" for cell in [*cells, "-", "-"]) + "\n"


@pytest.mark.slow
def test_no_request_costs_more_than_its_row(cluster):
    cluster.start(1, size_gib=8, targets=TARGETS)
    lines, is_written = TABLE.read_text().splitlines(True), "WRITE_GOLDEN" in os.environ
    golden = [None if is_written else parse(lines, size) for size in range(2)]
    small, large = count_all(cluster, 1, golden[0]), count_all(cluster, 16, golden[1])
    if is_written:
        others = [line for line in TABLE.read_text().splitlines(True) if not line.startswith(PREFIX)]
        rows = [render(name, small.rows[name], large.rows[name], slack) for name, slack in small.slack.items()]
        TABLE.write_text("".join(others + rows))
    else:
        pairs = zip([small.rows, large.rows], golden, strict=True)
        assert [(name, row, bounds[name]) for rows, bounds in pairs for name, row in rows.items() if row != bounds[name]] == []
        assert small.rows.keys() == golden[0].keys()
