"""The keys of the server file, as `daos_engine --check` names and accepts them."""

import copy
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from cluster import System

from .facts import Facts

UNKNOWN = "no_such_key"


def example(folder: Path) -> dict[str, Any]:
    """A server file of an engine without drives. Its secret and password are written into `folder`."""
    for name in ["secret", "password"]:
        (folder / name).write_text("bm90IGEgcmVhbCBzZWNyZXQsIGJ1dCBsb25nIGVub3VnaA==\n")
        (folder / name).chmod(0o600)
    storage = f"{folder}/storage"
    ram = {"class": "ram", "scm_mount": storage, "scm_size": 1}
    file = {"class": "file", "bdev_list": [f"{storage}/blocks"], "bdev_size": 1}
    engine = {
        "targets": 1,
        "first_core": 0,
        "fabric_iface": "127.0.0.1",
        "fabric_iface_port": 31316,
        "log_mask": "info",
        "log_file": f"{folder}/engine.log",
        "scrub": "timed",
        "scrub_freq": 3600,
        "scrub_rate": 8,
        "storage": [ram, file],
    }
    return {
        "name": "example",
        "provider": "ofi+tcp;ofi_rxm",
        "socket_dir": storage,
        "administrators": [1000],
        "telemetry_port": 0,
        "telemetry_password_file": f"{folder}/password",
        "control_log_mask": "daos_vos=debug,warn",
        "control_log_file": f"{folder}/control.log",
        "mgmt_svc_replicas": ["127.0.0.1:31316"],
        "fault_path": "rack3/node17",
        "secret_file": f"{folder}/secret",
        "bulk_encryption": "required",
        "copies": 0,
        "engines": [engine],
    }


def example_with_drives(folder: Path) -> dict[str, Any]:
    """A server file with drives, which need not exist. Those of class `nvme` would have to."""
    tiers = [
        {"class": "dcpm", "scm_mount": f"{folder}/pmem", "scm_size": 1, "scm_emulated": True},
        {"class": "kdev", "bdev_list": [f"{folder}/device"], "bdev_roles": ["data"]},
    ]
    return {"bdev_exclude": ["ffff:ff:1f.6"], "engines": [{"targets": 1, "pinned_numa_node": 0, "storage": tiers}]}


class ServerFiles:
    """Tries variants of a server file. No engine is started."""

    def __init__(self, system: System, make_file: Callable[[Path], dict[str, Any]] = example) -> None:
        self.system, self.file = system, make_file(system.folder.parent)

    def facts(self) -> Facts:
        refusal = self._refusal(self.file)
        assert not refusal, f"the example of a server file is refused: {refusal}"
        return set(self._section("file", []))

    def _refusal(self, file: dict[str, Any]) -> str:
        """Why the file is refused. Findings about the machine are printed only for a file that is accepted."""
        path = self.system.folder.parent / "server.yml"
        # JSON is YAML.
        path.write_text(json.dumps(file, indent=1))
        done = self.system.run("daos_engine", "--config", path, "--check", check=False)
        return "" if done.stdout else done.stderr or "no output"

    def _changed(self, place: list[str | int], key: str, value: Any) -> dict[str, Any]:
        """The file with another value of a key. `None` removes the key."""
        file = copy.deepcopy(self.file)
        section = at(file, place)
        section[key] = value
        if value is None:
            del section[key]
        return file

    def _section(self, name: str, place: list[str | int]) -> Iterator[str]:
        section = at(self.file, place)
        # The refusal of an unknown key lists the known ones, also those that the example lacks.
        listed = re.search(r"expected (?:one of )?(.*)", self._refusal(self._changed(place, UNKNOWN, 1)))
        assert listed, f"the refusal of an unknown key in {name} lists no keys"
        yield from (
            f"{name}: key {key}" for key in re.split(r", | or ", listed[1].split(";")[0].split(" at ")[0].replace("`", ""))
        )
        for key, value in section.items():
            if self._refusal(self._changed(place, key, None)):
                yield f"{name}: requires {key}"
            if isinstance(value, list) and isinstance(value[0], dict):
                for number, inner in enumerate(value):
                    yield from self._section(f"{key}[{inner.get('class', '')}]", [*place, key, number])
            else:
                text = json.dumps(value).replace(str(self.system.folder.parent), "{here}")
                yield f"{name}: {key} takes {text}"


def at(file: Any, place: list[str | int]) -> Any:
    for step in place:
        file = file[step]
    return file
