"""A node without an engine, whose agent gives its users keys."""

import json
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, Argument, System, wait_until


class ComputeNode:
    """It reaches `system` over the network. `limits` are arguments of `dmg node add`."""

    def __init__(self, system: System, name: str, *limits: Argument) -> None:
        self.system, self.folder = system, system.folder.parent / name
        self.folder.mkdir(mode=0o755)
        self.key, self.socket, self.agent_file = (self.folder / part for part in ("node.key", "agent.sock", "daos.json"))
        self.key.touch(0o600)
        self.key.write_text(system.run("dmg", "node", "add", name, *limits).stdout)
        listed = json.loads((system.folder / "daos.json").read_text())
        for target in (target for rank in listed["ranks"] for target in rank["targets"]):
            target["addresses"] = [address for address in target["addresses"] if not address.startswith("local")]
        self.agent_file.write_text(json.dumps(listed))
        self.agent: subprocess.Popen[bytes] | None = None
        # The build may lie in a folder that other users cannot enter.
        for program in ("daos", "dmg", "dfuse"):
            shutil.copy(system.programs / program, self.folder)

    @property
    def environment(self) -> dict[str, str]:
        places = {"HOME": self.folder, "DAOS_AGENT_FILE": self.agent_file, "DAOS_AGENT_SOCKET": self.socket}
        return {"PATH": f"{self.folder}:/usr/sbin:/usr/bin:/sbin:/bin", **{name: str(path) for name, path in places.items()}}

    def start_agent(self, *options: str, within: Sequence[str] = ()) -> None:
        self.agent = subprocess.Popen(
            [*within, "daos", "agent", "--node-key", self.key, *options], env=self.environment, stdin=subprocess.DEVNULL
        )
        wait_until("the agent answers", self._answers)

    def _answers(self) -> bool:
        assert self.agent and self.agent.poll() is None, "the agent has ended"
        with socket.socket(socket.AF_UNIX) as caller:
            return caller.connect_ex(str(self.socket)) == 0

    def kill_agent(self) -> None:
        if self.agent:
            self.agent.kill()
            self.agent.wait(TIMEOUT_SECONDS)

    @contextmanager
    def running(self, *options: str) -> Iterator["ComputeNode"]:
        try:
            self.start_agent(*options)
            yield self
        finally:
            self.kill_agent()

    def run(self, uid: int, *command: Argument, groups: Sequence[int] = (), **options: Any) -> subprocess.CompletedProcess[str]:
        """Runs a command as a user whose group has the same number."""
        return self.system.run(
            *command, **{"env": self.environment, "user": uid, "group": uid, "extra_groups": groups, **options}
        )

    def refused(self, uid: int, *command: Argument, **options: Any) -> str:
        """The output of a command that must fail."""
        done = self.run(uid, *command, check=False, **options)
        assert done.returncode == 1, done
        return done.stdout + done.stderr

    @contextmanager
    def mounted(self, container: str, *options: str) -> Iterator[Path]:
        """A mount by the node's root."""
        (point := self.folder / container.replace("/", "-")).mkdir(exist_ok=True)
        self.run(0, "dfuse", *options, container, point)
        try:
            yield point
        finally:
            self.system.run("umount", "--lazy", point)
