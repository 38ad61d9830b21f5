"""The HTTP routes and the metrics of an engine."""

import json
import re
from http.client import HTTPConnection

from .answers import shape
from .facts import Facts

# The values of these labels name an instance, not a kind of thing.
INSTANCE_LABELS = {"rank", "target", "le", "version"}


def request(port: int, path: str, method: str = "GET", host: str = "localhost") -> tuple[int, str, str]:
    """Status, content type and body of an answer of the engine on loopback."""
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request(method, path, headers={"Host": host})
        answer = connection.getresponse()
        return answer.status, answer.getheader("Content-Type", "none"), answer.read().decode()
    finally:
        connection.close()


def route(port: int, path: str, method: str = "GET", host: str = "localhost", unsettled: tuple[str, ...] = ()) -> Facts:
    """The facts of one route."""
    status, content_type, body = request(port, path, method, host)
    facts = [f"status {status}", f"content type {content_type}"]
    if content_type == "application/json":
        facts += shape(json.loads(body), "", unsettled)
    return {f"{method} {host}{path}: {fact}" for fact in facts}


def metrics(text: str) -> Facts:
    """Names, types and labels in Prometheus's text format."""
    facts = {f"{name}: {kind}" for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE)}
    for name, labels in re.findall(r"^(\w+)(\{.*\})? \S+$", text, re.MULTILINE):
        pairs = sorted(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels))
        facts.update(f"{name}: label {label}" for label, _ in pairs)
        kinds = [f"{label}={value}" for label, value in pairs if label not in INSTANCE_LABELS]
        if kinds and not name.endswith(("_bucket", "_sum")):
            facts.add(f"{name}: series {' '.join(kinds)}")
    return facts
