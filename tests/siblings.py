"""The engines of one server file, as processes in network and mount namespaces of their own."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, wait_until
from configured import Configured


class Siblings(Configured):
    """Commands talk to engine 0. Default ports are free, and `/run` is empty."""

    def __init__(self, parent: Path, prefix: list[str]) -> None:
        super().__init__(parent, prefix)
        self.parent, self.folder = parent, parent / "0"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.secret = parent / "secret"
        self.secret.touch(0o600)
        self.secret.write_text("not a real secret, but long enough for one\n")

    def section(self, number: int, *tiers: dict[str, Any], **keys: Any) -> dict[str, Any]:
        """An entry of `engines`, with more tiers and keys."""
        return {
            "targets": 1,
            "storage": [{"class": "ram", "scm_mount": self.parent / str(number), "scm_size": 1}, *tiers],
            **keys,
        }

    def configure(self, *engines: dict[str, Any], **keys: Any) -> None:
        """Writes the server file."""
        self.file.write_text(json.dumps({"secret_file": self.secret, "engines": engines, **keys}, default=str))

    def start(self, number: int) -> None:
        """Starts an engine as its unit does, and formats all engines once the last new one runs."""
        runtime, folder = f"/run/daos-engine-{number}", self.parent / str(number)
        is_new = not folder.exists()
        self.run("mkdir", "-p", runtime)
        command = [*self.prefix, "daos_engine", "--config", str(self.file), "--engine", str(number)]
        with open(f"{folder}.log", "ab") as log:
            process = subprocess.Popen(command, env={**self.environment, "RUNTIME_DIRECTORY": runtime}, stdout=log, stderr=log)
        self.processes[number] = process
        wait_until("the engine has addresses", lambda: (folder / "daos.json").exists() or process.poll() is not None)
        assert process.poll() is None, self.logs()
        if is_new and len(self.processes) == len(json.loads(self.file.read_text())["engines"]):
            self.run("dmg", "--dir", folder, "storage", "format")

    def kill(self, number: int) -> None:
        """Crashes an engine, which must still be running."""
        process = self.processes.pop(number)
        assert process.poll() is None, f"engine {number} has ended with {process.returncode}"
        process.kill()
        process.wait(TIMEOUT_SECONDS)

    def wait_for_all(self) -> None:
        """Waits until all started engines have joined one system."""

        def have_joined() -> bool:
            assert all(process.poll() is None for process in self.processes.values()), self.processes
            response = json.loads(self.run("dmg", "-j", "system", "query", check=False).stdout)["response"] or {}
            return [member["state"] for member in response.get("members", [])] == ["joined"] * len(self.processes)

        wait_until("all engines have joined", have_joined)

    def logs(self) -> str:
        return "\n".join(f"--- {log}\n{log.read_text(errors='replace')[-4000:]}" for log in sorted(self.parent.glob("*.log")))


@contextmanager
def siblings_in(parent: Path) -> Iterator[Siblings]:
    """Makes the namespaces, and ends all engines afterwards."""
    command = ["unshare", "--net", "--mount", "sh", "-c", "ip link set lo up && mount -t tmpfs run /run && echo && exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout and holder.stdout.readline(), "no namespaces: the test needs root"
        node = Siblings(parent, ["nsenter", f"--target={holder.pid}", "--net", "--mount", f"--wd={parent}"])
        try:
            yield node
        finally:
            for process in node.processes.values():
                process.kill()
                process.wait(TIMEOUT_SECONDS)
            print(node.logs())
