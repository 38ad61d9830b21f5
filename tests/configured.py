"""An engine that runs from a server file, for tests of its settings and of its start."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, Argument, System, wait_until

# Far below the minute for which a client repeats a call, and far above what a busy machine needs.
AT_ONCE_SECONDS = 30.0
# An engine that reads an endless file must fail the test, and not take the machine's memory.
MEMORY_LIMIT = ("prlimit", f"--as={4 << 30}")


class Configured(System):
    """The engine of a small server file. `prefix` is a command that runs every program, such as `nsenter`."""

    def __init__(self, parent: Path, prefix: Sequence[str] = ()) -> None:
        super().__init__(parent / "engine")
        self.prefix = prefix
        self.file = parent / "server.yml"
        self.log = parent / "engine.log"
        self.write()

    def write(self, top: str = "", engine: str = "", ram: str = "ram") -> None:
        """Writes the server file, with more lines at its top and one more key in the engine's section."""
        storage = f"  storage:\n  - class: {ram}\n    scm_mount: {self.folder}\n    scm_size: 1\n"
        self.file.write_text(f"{top}\nengines:\n- targets: 1\n  fabric_iface_port: 0\n  {engine}\n{storage}")

    def run(self, *command: Argument, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        """Runs a command that must end at once."""
        return super().run(*self.prefix, *command, check=check, **{"timeout": AT_ONCE_SECONDS, **options})

    def refused(self, *command: Argument, **options: Any) -> str:
        """The output of a command that must fail with exit code 1."""
        done = self.run(*command, check=False, **options)
        assert done.returncode == 1, done
        return done.stdout + done.stderr

    def refused_start(self, *arguments: Argument, **options: Any) -> str:
        """The output of an engine that must not start."""
        return self.refused(*MEMORY_LIMIT, "daos_engine", "--config", self.file, *arguments, **options)

    @contextmanager
    def running(self, *arguments: str, **variables: str) -> Iterator[None]:
        """Runs the engine, formatted or not. Its log is complete afterwards."""
        command = [*self.prefix, "daos_engine", "--config", str(self.file), *arguments]
        with self.log.open("wb") as log:
            process = subprocess.Popen(command, env={**self.environment, **variables}, stdout=log, stderr=log)

        def answers() -> bool:
            assert process.poll() is None, f"the engine has ended:\n{self.logs()}"
            return self.run("dmg", "system", "query", check=False).returncode == 0

        try:
            wait_until("the engine answers", answers)
            yield
        finally:
            process.terminate()
            process.wait(TIMEOUT_SECONDS)
