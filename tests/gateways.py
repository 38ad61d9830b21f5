"""S3 gateways as processes, and clients for them."""

import http.client
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Self
from urllib.parse import urlsplit

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from cluster import TIMEOUT_SECONDS, Argument, System, wait_until

MIB = 1 << 20
Key = tuple[str, str]

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def new_key(system: System, user: str = "root", *options: str) -> Key:
    made = system.json("dmg", "user", "s3-key", user, *options)
    return made["access_key_id"], made["secret_access_key"]


def client(url: str, key: Key, **options: Any) -> Any:
    """A client of boto3 that repeats no request."""
    config = Config(signature_version="s3v4", retries={"total_max_attempts": 1}, read_timeout=TIMEOUT_SECONDS, proxies={})
    return boto3.client(
        "s3", "us-east-1", endpoint_url=url, aws_access_key_id=key[0], aws_secret_access_key=key[1], config=config, **options
    )


@contextmanager
def refused(code: str, words: str = "") -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        found = error.response["Error"]
    else:
        found = {"Code": "no error"}
    assert found["Code"] == code, found
    assert words in found.get("Message", ""), found


class StatedPayload(S3SigV4Auth):  # type: ignore[misc]
    """Signs with the `x-amz-content-sha256` that a test chooses."""

    def payload(self, request: Any) -> str:
        return str(request.context["payload"])


class Gateway:
    """A `daos_s3` for the pool `tank`. `s3` is a client of root."""

    def __init__(self, system: System, *options: Argument, key: Key | None = None) -> None:
        self.system, self.options, self.key = system, options, key or new_key(system)
        self.log = system.folder.parent / f"s3-{time.monotonic_ns()}.log"
        self.address = "127.0.0.1:0"
        self.start()
        self.s3 = client(self.url, self.key)

    def start(self) -> None:
        messages = self.log.with_suffix(".err")
        command = ["daos_s3", "tank", "--listen", self.address, "--metrics", "127.0.0.1:0", "--log", self.log, *self.options]
        with messages.open("w") as errors:
            self.process = subprocess.Popen(list(map(str, command)), env=self.system.environment, stderr=errors)
        wait_until("the gateway serves", lambda: "/metrics\n" in messages.read_text() or self.process.poll() is not None)
        assert self.process.poll() is None, messages.read_text()
        self.url, self.metrics = re.findall(r"https?://[\d.:]+", messages.read_text())
        self.address = urlsplit(self.url).netloc

    def stop(self, how: signal.Signals = signal.SIGKILL) -> int:
        self.process.send_signal(how)
        return self.process.wait(TIMEOUT_SECONDS)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        assert "panicked" not in (messages := self.log.with_suffix(".err").read_text()), messages

    def signed(
        self, method: str, path: str, headers: dict[str, str] | None = None, payload: str = "UNSIGNED-PAYLOAD"
    ) -> dict[str, str]:
        request = AWSRequest(method, self.url + path, headers)
        request.context["payload"] = payload
        StatedPayload(Credentials(*self.key), "s3", "us-east-1").add_auth(request)
        return dict(request.headers)

    def begin(self, method: str, path: str, headers: dict[str, str], body: bytes | None = None) -> http.client.HTTPConnection:
        """Sends a request as it is given. With a larger Content-Length it stays under way."""
        connection = http.client.HTTPConnection(self.address, timeout=TIMEOUT_SECONDS)
        connection.request(method, path.removeprefix(self.url), body, headers)
        return connection

    def send(self, method: str, path: str, headers: dict[str, str], body: bytes | None = None) -> tuple[int, bytes]:
        connection = self.begin(method, path, headers, body)
        try:
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()


class Bucket:
    """A new bucket. Each operation of boto3 is a method, with the key as its first argument."""

    def __init__(self, s3: Any, name: str | None = None) -> None:
        self.s3, self.name = s3, name or f"b{time.monotonic_ns()}"
        if name is None:
            self.create_bucket()

    def __getattr__(self, operation: str) -> Any:
        return lambda *key, **options: getattr(self.s3, operation)(
            Bucket=self.name, **dict(zip(["Key"], key, strict=False)), **options
        )

    def put(self, key: str, body: bytes = b"", **options: Any) -> Any:
        return self.put_object(key, Body=body, **options)

    def get(self, key: str, **options: Any) -> bytes:
        return bytes(self.get_object(key, **options)["Body"].read())

    def pages(self, operation: str, size: int = 1000, **options: Any) -> Any:
        return self.s3.get_paginator(operation).paginate(Bucket=self.name, PaginationConfig={"PageSize": size}, **options)

    def listed(self) -> list[str]:
        return [one["Key"] for page in self.pages("list_objects_v2") for one in page.get("Contents", [])]
