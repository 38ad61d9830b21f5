"""File systems and their mounts, for tests. The fixture `home` of `conftest.py` gives a `Home`."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, Engine, detach_everywhere, wait_until


def server_of(keeper: int) -> int:
    """The process that does the work of a `dfuse`."""
    return int(Path(f"/proc/{keeper}/task/{keeper}/children").read_text().split()[0])


def state(root: Path) -> Any:
    """What a mount says of itself."""
    return json.loads(os.getxattr(root, "user.daos.mount"))


class Home:
    """A new container of type POSIX in the pool `tank`. Its mounts end with `mounts`."""

    def __init__(self, engine: Engine, mounts: ExitStack, writes_back: bool) -> None:
        self.engine = engine
        self.mounts = mounts
        self.writes_back = writes_back
        self.label = f"home{time.monotonic_ns()}"
        self.processes: dict[Path, subprocess.Popen[bytes]] = {}
        engine.run("daos", "container", "create", "tank", self.label, "--type", "POSIX")

    def mount(
        self, *options: str, old_kernel: bool = False, mounter: int = 0, program: Path | str = "dfuse", path: str = ""
    ) -> Path:
        """Mounts it once more, or its folder `path`. With `old_kernel` the mount does without what Linux 6.1 lacks.

        `mounter` is the real user ID of `dfuse`, whom the kernel names as the mount's user.
        """
        point = self.engine.folder.parent / f"mount-{time.monotonic_ns()}"
        point.mkdir()
        mode = ["--write-back"] if self.writes_back else []
        command = [str(program), "--foreground", *mode, *options, f"tank/{self.label}{path}", str(point)]
        if mounter:
            command = ["setpriv", f"--ruid={mounter}", f"--rgid={mounter}", "--clear-groups", *command]
        environment = {**self.engine.environment, **({"DFUSE_OLD_KERNEL": "1"} if old_kernel else {})}
        process = self.processes[point] = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL)
        self.mounts.callback(self._end, point)
        wait_until("the files are there", lambda: process.poll() is not None or os.path.ismount(point))
        assert process.poll() is None, "dfuse has ended"
        return point

    def unmount(self, point: Path) -> int:
        """Unmounts, and returns the exit code of `dfuse`."""
        self.engine.run("umount", point)
        detach_everywhere(point)
        return self.processes[point].wait(TIMEOUT_SECONDS)

    def server(self, point: Path) -> int:
        return server_of(self.processes[point].pid)

    def kill_server(self, point: Path, which: signal.Signals = signal.SIGKILL) -> None:
        """Kills the server of a mount, and returns when its successor answers."""
        before = state(point)
        os.kill(before["pid"], which)

        def has_restarted() -> bool:
            # Without the kernel's help, a call that the server has read fails.
            with suppress(ConnectionAbortedError):
                return bool(state(point)["restarts"] > before["restarts"])
            return False

        wait_until("another server answers", has_restarted)

    @contextmanager
    def frozen(self, point: Path) -> Iterator[None]:
        """Stops the server of a mount."""
        server = self.server(point)
        os.kill(server, signal.SIGSTOP)
        try:
            threads = Path(f"/proc/{server}/task")
            wait_until("it has stopped", lambda: all("\nState:\tT" in one.read_text() for one in threads.glob("*/status")))
            yield
        finally:
            os.kill(server, signal.SIGCONT)

    def shell(self, folder: Path, script: str, user: int = 0) -> subprocess.CompletedProcess[str]:
        """Runs commands in a folder until one fails, as a user whose group has the same number."""
        return self.engine.run("sh", "-ec", script, check=False, cwd=folder, user=user, group=user, extra_groups=[])

    def output(self, folder: Path, script: str, user: int = 0) -> str:
        """What those commands print. They must succeed."""
        done = self.shell(folder, script, user)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def _end(self, point: Path) -> None:
        self.engine.run("umount", "--lazy", point, check=False)
        detach_everywhere(point)
        process = self.processes[point]
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            # A failed test has left a file open.
            process.kill()
            process.wait(TIMEOUT_SECONDS)
