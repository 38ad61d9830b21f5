"""Streams, and a mirror that was killed within a round: how an image gets them, and how they are finished."""

import copy
import json
import signal
import subprocess
import time
from typing import Any

from cluster import wait_until

from images.engines import ROOT, Engines
from images.manifest import POOL, PRESENT, Manifest, State
from images.writer import create_container, writing, writing_files

# The interrupted round has so many values. They fill many pages of changes, and a checkpoint lies between two pages.
VALUES = 2000
# A mirror notes how far it has come every 10 s.
CHECKPOINT_SECONDS = 10.5


def store_streams(engines: Engines, manifest: Manifest) -> None:
    """A full stream of the tree, and an incremental one."""
    with writing(engines, manifest, "home") as writer:
        writer.snapshot("second")
    send = ["container", "send", POOL, "home", "--snap"]
    full = engines.json("daos", *send, "first", "--output", ROOT / "first.stream")
    incremental = engines.json("daos", *send, "second", "--since", "first", "--output", ROOT / "second.stream")
    assert 0 < incremental["bytes"] < full["bytes"]
    manifest["streams"] = ["first", "second"]


def receive_streams(engines: Engines, manifest: Manifest) -> None:
    """Receives them into a new container, promotes that, and writes to it."""
    states = {name: manifest["containers"]["home"]["states"][name] for name in manifest["streams"]}
    for name in states:
        engines.run("daos", "container", "receive", POOL, "received", "--input", ROOT / f"{name}.stream")
    engines.run("daos", "container", "promote", POOL, "received")
    _expect(engines, manifest, "received", {**states, PRESENT: states[manifest["streams"][-1]]})
    with writing_files(engines, manifest, "received") as files:
        files.write("linked", 10, 100)


def store_mirror(engines: Engines, manifest: Manifest) -> None:
    """The first round is complete. The second one is killed some time after a checkpoint."""
    create_container(engines, manifest, "source")
    with writing(engines, manifest, "source") as writer:
        writer.put(writer.container.kv(1), {"kept": 10, "changed": 20, "removed": 30})
        first = _complete_round(engines, manifest)["source_epoch"]
        writer.put(writer.container.kv(1), {"changed": 21})
        writer.remove_keys(writer.container.kv(1), ["removed"])
        values = [writer.new_value(1000) for _ in range(7)]
        for number in range(VALUES // 20):
            writer.put_values(
                writer.container.kv(2 + number, oclass="S1"), {str(key): values[(number + key) % 7] for key in range(20)}
            )

    with subprocess.Popen(_mirror(engines), env=engines.environment) as mirror:

        def run_until(operation: str, more: int) -> None:
            """Lets the mirror run for moments, until the engine has served so many more of these requests."""
            goal = _served(engines, operation) + more

            def has_reached_it() -> bool:
                mirror.send_signal(signal.SIGCONT)
                time.sleep(0.001)
                mirror.send_signal(signal.SIGSTOP)
                assert mirror.poll() is None, "the round has ended too soon; make the image again"
                return _served(engines, operation) >= goal

            wait_until(f"the mirror has sent {operation}", has_reached_it)

        try:
            mirror.send_signal(signal.SIGSTOP)
            run_until("transact", 10)
            time.sleep(CHECKPOINT_SECONDS)
            # Once a round has sent data, only its checkpoints and its end store the state of the copy.
            run_until("copy_set", 1)
            run_until("transact", 1)
        finally:
            mirror.kill()
    snapshots = manifest["containers"]["source"]["snapshots"] = _snapshots(engines, "source")
    shown, manifest["mirror_round"] = sorted(snapshots.values())
    assert shown == first == engines.json("daos", "container", "query", POOL, "mirror")["copy"]["source_epoch"]


def finish_mirror(engines: Engines, manifest: Manifest) -> None:
    """The interrupted round goes on from its checkpoint, and another one follows."""
    resumed = _complete_round(engines, manifest)
    assert resumed["source_epoch"] == manifest["mirror_round"] and 0 < resumed["records"] < VALUES, resumed
    with writing(engines, manifest, "source") as writer:
        writer.put(writer.container.kv(1), {"upgraded": 40})
    _complete_round(engines, manifest)


def _mirror(engines: Engines) -> list[str]:
    return ["daos", "-j", "container", "mirror", POOL, "source", "--to", f"{engines.client_folder}:{POOL}/mirror"]


def _served(engines: Engines, operation: str) -> int:
    """The number of served requests of one kind."""
    metrics = engines.run("dmg", "telemetry", "metrics", "--filter", "engine_operations_seconds_count").stdout
    return sum(int(line.split()[-1]) for line in metrics.splitlines() if f'operation="{operation}"' in line)


def _complete_round(engines: Engines, manifest: Manifest) -> Any:
    response = json.loads(engines.run(*_mirror(engines)).stdout)["response"]
    source = manifest["containers"]["source"]
    source["snapshots"] = _snapshots(engines, "source")
    assert list(source["snapshots"].values()) == [response["source_epoch"]]
    _expect(engines, manifest, "mirror", source["states"])
    return response


def _expect(engines: Engines, manifest: Manifest, label: str, states: dict[str, State]) -> None:
    """Enters a copy into the manifest. The system has chosen the epochs of its snapshots."""
    own = {name: copy.deepcopy(state) for name, state in states.items()}
    manifest["containers"][label] = {"states": own, "snapshots": _snapshots(engines, label)}


def _snapshots(engines: Engines, label: str) -> dict[str, int]:
    return {found["name"]: found["epoch"] for found in engines.json("daos", "container", "list-snaps", POOL, label)["snapshots"]}
