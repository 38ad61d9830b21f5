"""A lab: its machines, and the switch between them.

QEMU and the switch are in a network namespace that has no other link. So the machines reach only each other.
"""

import dataclasses
import hashlib
import json
import re
import shutil
import subprocess
import time
from pathlib import Path

from image import Image
from machine import Machine, Settings

MACHINES_MAX = 3
# The path of a Unix socket has 107 bytes at most.
FOLDER_BYTES_MAX = 80


class Lab:
    def __init__(self, folder: Path) -> None:
        self.folder = folder.resolve()
        if not re.fullmatch(rf"[\w./+-]{{2,{FOLDER_BYTES_MAX}}}", str(self.folder), re.ASCII):
            raise RuntimeError(f"the lab's folder may have {FOLDER_BYTES_MAX} letters, digits and ./+-_; choose another --dir")
        self.shared = self.folder / "shared"
        self.namespace = f"daos-lab-{hashlib.sha256(bytes(self.folder)).hexdigest()[:8]}"
        self._settings = self.folder / "lab.json"

    def machines(self) -> list[Machine]:
        """Empty if the lab is not up."""
        if not self._settings.exists():
            return []
        settings = Settings(**json.loads(self._settings.read_text()))
        return [Machine(self.folder, number, settings, self.namespace) for number in range(settings.machines)]

    def claim_folder(self) -> None:
        """Makes the folder. One with other files is refused, because the lab removes what it finds under its names."""
        mark = self.folder / "is-a-lab"
        if self.folder.exists() and not mark.exists() and any(self.folder.iterdir()):
            raise RuntimeError(f"{self.folder} holds other files; choose an empty --dir")
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        mark.touch()

    def create(self, settings: Settings) -> list[Machine]:
        """Makes new machines from the image. They are off."""
        assert Image(self.folder).disk.exists() and not self.machines()
        self.shared.mkdir(exist_ok=True)
        self.shared.chmod(0o1777)
        self._settings.write_text(json.dumps(dataclasses.asdict(settings)))
        for machine in self.machines():
            machine.create()
        return self.machines()

    def start(self, machines: list[Machine]) -> None:
        """Switches these machines on, and waits until they take commands."""
        if not Path("/run/netns", self.namespace).exists():
            subprocess.run(["ip", "netns", "add", self.namespace], check=True)
            commands = ["link add switch up type bridge"]
            for number in range(MACHINES_MAX):
                commands += [f"tuntap add node{number} mode tap", f"link set node{number} up mtu 4200 master switch"]
            subprocess.run(["ip", "-netns", self.namespace, "-batch", "-"], input="\n".join(commands), text=True, check=True)
        # The time of emulated machines lags behind the host's, so they take it from each other.
        running = [machine for machine in self.machines() if machine.pid()]
        for machine in machines:
            machine.power_on(running[0].time_of_day() if running else time.time())
        for machine in machines:
            machine.wait_for_boot()
        first = (running + machines)[0]
        for machine in machines:
            if machine.number != first.number:
                machine.set_time_of_day(first.time_of_day())

    def destroy(self) -> None:
        """Removes the machines with their data. The image and the shared folder stay."""
        for machine in self.machines():
            machine.power_off()
            shutil.rmtree(machine.folder, ignore_errors=True)
        if Path("/run/netns", self.namespace).exists():
            subprocess.run(["ip", "netns", "delete", self.namespace], check=True)
        self._settings.unlink(missing_ok=True)
