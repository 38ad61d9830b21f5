"""The adapter of `daos filesystem`."""

import json
import os
import stat
import subprocess
from typing import Any

from comparing.worker import Calls, Names, Stat

KINDS = {"file": stat.S_IFREG, "directory": stat.S_IFDIR, "symlink": stat.S_IFLNK}


class UsageError(Exception):
    """The program has refused its arguments."""


def _daos(*words: str, data: bytes | memoryview = b"") -> Any:
    done = subprocess.run(["daos", "-j", "filesystem", *words], input=data, capture_output=True, check=False)
    if done.returncode == 2 or not done.stdout:
        raise UsageError(done.stdout + done.stderr)
    answer = json.loads(done.stdout)
    if done.returncode != 0:
        raise OSError(answer["status"], answer["error"])
    return answer["response"]


class CommandLine(Calls):
    def write_file(self, path: str, start: int, length: int) -> None:
        _daos("put", path, data=self.data(start, length))

    def append_file(self, path: str, start: int, length: int) -> None:
        _daos("put", "--append", path, data=self.data(start, length))

    def read_file(self, path: str) -> bytes:
        done = subprocess.run(["daos", "filesystem", "cat", path], capture_output=True, check=False)
        if done.returncode != 0:
            # Only JSON has the error's number. After a fault the second attempt may succeed.
            _daos("cat", path)
            raise OSError(done.stderr)
        return done.stdout

    def mkdir(self, path: str, _permissions: int) -> None:
        _daos("mkdir", path)

    def makedirs(self, path: str, _permissions: int) -> None:
        _daos("mkdir", "--parents", path)

    def remove(self, path: str) -> None:
        _daos("remove", path)

    def remove_tree(self, path: str) -> None:
        _daos("remove", "--recursive", path)

    def move(self, path: str, to: str) -> None:
        _daos("move", path, to)

    def lstat(self, path: str) -> Stat:
        found = _daos("stat", path)
        return KINDS[found["type"]] | int(found["mode"], 8), found["uid"], found["gid"], found["size"], found["mtime_ns"] // 10**9

    def list(self, path: str) -> Names:
        entries = _daos("list", path)["entries"]
        return [os.fsdecode(bytes.fromhex(entry["name_hex"])) if "name_hex" in entry else entry["name"] for entry in entries]
