"""The engines of an image. They run in namespaces of their own, so their folder and ports are the same in every run."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster import Argument, System, data_may_fail, wait_until

from images.manifest import POOL

# `run.py` mounts a scratch folder here.
ROOT = Path("/run/image")
MANIFEST = ROOT / "manifest.json"
# In a system of five engines: the drained one, and the one that was away when the image was taken.
DRAINED_RANK = 3
ABSENT_RANK = 1


class Engines(System):
    """A development engine, or the engines that have server files."""

    def __init__(self, count: int) -> None:
        super().__init__(ROOT / "engines")
        self.ranks = range(count)
        self.budget: list[str] = []
        self.folder.mkdir(exist_ok=True)

    def give_least_memory(self) -> None:
        """Later starts have the least memory budget that an engine accepts."""
        self.budget = ["--memory", "8MiB"]
        for file in self.folder.glob("*.yml"):
            file.write_text(re.sub(r"scm_size: \d+", "scm_size: 0", file.read_text()))

    @property
    def environment(self) -> dict[str, str]:
        return {**super().environment, "DAOS_DIR": str(self.client_folder)}

    @property
    def client_folder(self) -> Path:
        """The folder with the `daos.json` that names all engines."""
        return self.folder if len(self.ranks) > 1 else self.folder / "0"

    def start(self, *ranks: int) -> None:
        """Starts engines, and does not wait for them."""
        for rank in ranks:
            development = ["--dev", "--targets", "2", "--size", "2GiB", *self.budget]
            file = self.folder / f"{rank}.yml"
            arguments = ["--config", str(file)] if file.exists() else development
            with open(self.folder / f"{rank}.log", "ab") as log:
                command = ["daos_engine", *arguments]
                process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log, start_new_session=True)
            (self.folder / f"{rank}.pid").write_text(str(process.pid))

    def pids(self) -> dict[int, int]:
        """The process of each started engine."""
        return {int(file.stem): int(file.read_text()) for file in self.folder.glob("*.pid")}

    def kill(self, *ranks: int) -> None:
        """Crashes these engines, or all. All stop first, so that none reacts to another's end."""
        pids = {rank: pid for rank, pid in self.pids().items() if rank in ranks or not ranks}
        self.assert_running()
        for how in (signal.SIGSTOP, signal.SIGKILL):
            for pid in pids.values():
                os.killpg(pid, how)
        for rank in pids:
            (self.folder / f"{rank}.pid").unlink()
        wait_until("the killed engines are gone", lambda: all(_is_gone(pid) for pid in pids.values()))

    def assert_running(self) -> None:
        ended = [rank for rank, pid in self.pids().items() if _is_gone(pid)]
        assert not ended, f"engines {ended} have ended by themselves"

    def retry(self, *command: Argument) -> None:
        """Repeats a command until it succeeds."""
        wait_until(f"{command} succeeds", lambda: self.run(*command, check=False).returncode == 0)

    def pool(self) -> Any:
        """The response of `dmg pool query`, or `None` if the command fails."""
        self.assert_running()
        done = self.run("dmg", "-j", "pool", "query", POOL, check=False)
        return json.loads(done.stdout)["response"] if done.returncode == 0 else None

    def wait_for_pool(self) -> None:
        """Waits until each target of the pool is served."""

        def is_served(pool: Any) -> bool:
            elsewhere = sum(target["rank"] in pool.get("failed_over_ranks", []) for target in pool["targets"])
            return bool(pool["target_states"].count("UP_IN") + elsewhere == len(pool["target_states"]))

        wait_until("the pool is served", lambda: (pool := self.pool()) and is_served(pool))

    def wait_for_redundancy(self) -> None:
        """Waits until any one engine may fail."""
        wait_until("all copies and cells are in sync", lambda: (pool := self.pool()) and data_may_fail(pool) >= 1)

    def vpools(self) -> list[dict[str, Any]]:
        """The vpools of the pool; none if the command fails."""
        self.assert_running()
        done = self.run("dmg", "-j", "pool", "query", "--vpools", POOL, check=False)
        return list(json.loads(done.stdout)["response"]["vpools"]) if done.returncode == 0 else []

    def wait_for_vpools(self, what: str, holds: Callable[[dict[str, Any]], object]) -> None:
        """Waits until `holds` is true of each vpool."""
        wait_until(what, lambda: (vpools := self.vpools()) and all(map(holds, vpools)))

    def wait_for_failover(self, rank: int) -> None:
        """Waits until other engines serve the vpools of `rank`."""
        self.wait_for_vpools(f"others serve for engine {rank}", lambda vpool: vpool["primary"] not in (rank, None))
        self.wait_for_pool()

    def moving_vpools(self) -> list[int]:
        """The vpools that have a replica on the drained engine, and one to replace it that is not in sync yet."""
        return [
            vpool["ordinal"]
            for vpool in self.vpools()
            if DRAINED_RANK in vpool["in_sync"]
            and len(vpool["replicas"]) > vpool["rd_fac"] + 1
            and set(vpool["replicas"]) - set(vpool["in_sync"])
        ]

    def drives_in_use(self) -> dict[str, list[str]]:
        """The roles of each sound drive that holds something, by its UUID."""
        drives = self.json("dmg", "storage", "query", "list-devices")["drives"]
        used = (drive for drive in drives if drive["state"] == "normal" and drive["free_bytes"] < drive["total_bytes"])
        return {drive["uuid"]: [role for role, has in drive["roles"].items() if has] for drive in used}

    def drive_bytes(self) -> dict[str, int]:
        """The size of each drive, by its UUID."""
        return {drive["uuid"]: drive["total_bytes"] for drive in self.json("dmg", "storage", "query", "list-devices")["drives"]}

    def metadata_replicas(self) -> list[int]:
        """The engines whose replicas of the metadata vote."""
        members = self.json("dmg", "system", "query")["members"]
        return sorted(member["rank"] for member in members if member["metadata"] in ("leads", "votes"))

    def audit_logs(self) -> dict[str, list[str]]:
        """The whole lines of each engine's audit log, by the name of its folder."""
        logs: dict[str, list[str]] = {}
        for file in sorted(self.folder.glob("*/audit/*.jsonl")):
            logs.setdefault(file.parent.parent.name, []).extend(file.read_text().split("\n")[:-1])
        return logs

    def stores(self) -> list[Path]:
        """The folders of the stopped engines' own targets, and of the replicas in pools with a table."""
        return [path for kind in ("pools", "vpools") for path in self.folder.glob(f"*/{kind}/*/[0-9]*") if path.is_dir()]

    def store_formats(self, moving: Collection[int] = ()) -> set[int]:
        """The versions of the store's format in those folders. Vpools that are `moving` have incomplete ones."""
        return {self.ddb(target, "superblock")["pool_version"] for target in self.stores() if int(target.name) not in moving}

    def heap_formats(self, moving: Collection[int] = ()) -> set[int]:
        """The same for the heap's format."""
        return {self.ddb(target, "superblock")["format_version"] for target in self.stores() if int(target.name) not in moving}

    def ddb(self, target: Path, command: str) -> Any:
        return json.loads(self.run("ddb", "-j", target, command).stdout)


def _is_gone(process_group: int) -> bool:
    with suppress(ChildProcessError):
        os.waitpid(process_group, os.WNOHANG)
    try:
        os.killpg(process_group, 0)
    except ProcessLookupError:
        return True
    return False
