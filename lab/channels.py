"""QEMU's two sockets that speak lines of JSON: its monitor, and the agent inside a machine.

Each serves one connection at a time, so a connection lasts for one command.
"""

import fcntl
import json
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any


class RefusedError(RuntimeError):
    """QEMU or its agent has answered with an error."""


class _Connection:
    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.lines = connected.makefile("rb")

    def send(self, command: str, arguments: dict[str, Any], prefix: bytes = b"") -> None:
        self.socket.sendall(prefix + json.dumps({"execute": command, "arguments": arguments}).encode() + b"\n")

    def line(self) -> bytes:
        if not (line := self.lines.readline()):
            raise ConnectionError("the machine is off")
        return line

    def call(self, command: str, arguments: dict[str, Any]) -> Any:
        self.send(command, arguments)
        while True:
            message = json.loads(self.line())
            if "return" in message:
                return message["return"]
            if "error" in message:
                raise RefusedError(message["error"]["desc"])


@contextmanager
def _connect(path: Path, seconds: float) -> Iterator[_Connection]:
    with path.with_suffix(".lock").open("w") as lock, socket.socket(socket.AF_UNIX) as connected:
        fcntl.flock(lock, fcntl.LOCK_EX)
        connected.settimeout(seconds)
        connected.connect(str(path))
        connection = _Connection(connected)
        with connection.lines:
            yield connection


def ask_monitor(path: Path, command: str, arguments: dict[str, Any]) -> Any:
    with _connect(path, 60) as connection:
        connection.call("qmp_capabilities", {})
        return connection.call(command, arguments)


def ask_agent(path: Path, command: str, arguments: dict[str, Any], seconds: float = 120) -> Any:
    with _connect(path, seconds) as connection:
        # The agent does not see connections. The byte 0xff resets its parser, and precedes the answer after all stale ones.
        token = random.getrandbits(31)
        connection.send("guest-sync-delimited", {"id": token}, prefix=b"\xff")
        while not connection.line().endswith(b'\xff{"return": %d}\n' % token):
            pass
        return connection.call(command, arguments)
