"""One virtual machine: its devices, its power, and the commands that run on it."""

import base64
import fcntl
import os
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from channels import ask_agent, ask_monitor
from image import Image

DRIVES = range(4)
DRIVE_BYTES = 4 << 30
PMEM_BYTES = 1 << 30
BOOT_SECONDS = 900
# An emulated machine counts the host's cycles. It is told that they come this fast, so its time limits are longer on a slow host.
# From 5 GHz on, a library that libfabric loads crashes.
CLAIMED_KHZ = 4_900_000

T = TypeVar("T")


@dataclass(frozen=True)
class Settings:
    """What all machines of a lab have in common."""

    machines: int
    kvm: bool
    cpus: int
    memory_mib: int


def wait_for(what: str, condition: Callable[[], T], seconds: float) -> T:
    """Polls `condition` until it returns something true. Each look costs an emulated machine time, so they get rarer."""
    begun = time.monotonic()
    while not (result := condition()):
        waited = time.monotonic() - begun
        if waited > seconds:
            raise TimeoutError(f"waited {seconds:.0f} s until {what}")
        time.sleep(min(0.05 + waited / 10, 1))
    return result


class Machine:
    """Its files are in a folder of its own. Drives 0 and 1 are on NUMA node 0, and the odd ones have sectors of 4 KiB."""

    def __init__(self, lab_folder: Path, number: int, settings: Settings, namespace: str) -> None:
        self.number = number
        self.name = f"node{number}"
        self.address = f"192.0.2.{10 + number}"
        self.folder = lab_folder / self.name
        self.shared = lab_folder / "shared"
        self.image = Image(lab_folder)
        self.settings = settings
        self.namespace = namespace

    def create(self) -> None:
        """Gives it a new system disk and blank drives."""
        self.folder.mkdir(mode=0o700)
        overlay = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", str(self.image.disk)]
        subprocess.run([*overlay, self.folder / "system.qcow2"], check=True)
        for path, size in [(self.folder / "pmem.img", PMEM_BYTES), *((self.drive_file(drive), DRIVE_BYTES) for drive in DRIVES)]:
            with path.open("wb") as file:
                file.truncate(size)

    def drive_file(self, drive: int) -> Path:
        return self.folder / f"drive{drive}.img"

    @staticmethod
    def drive_path(drive: int) -> str:
        """The name of a drive inside the machine."""
        return f"/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_drive{drive}"

    def pid(self) -> int | None:
        """That of QEMU, which locks the file while it runs."""
        try:
            with (self.folder / "qemu.pid").open() as file:
                try:
                    fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except OSError:
                    return int(file.read())
        except FileNotFoundError:
            pass
        return None

    def power_on(self, time_of_day: float) -> None:
        if self.pid() is None:
            clock = time.strftime("base=%Y-%m-%dT%H:%M:%S", time.gmtime(time_of_day))
            command = ["ip", "netns", "exec", self.namespace, *self._qemu(), "-rtc", clock]
            done = subprocess.run(command, check=False, capture_output=True, text=True)
            if done.returncode != 0:
                raise RuntimeError(f"{self.name} does not start: {done.stderr.strip()}")

    def wait_for_boot(self) -> None:
        def answers() -> bool:
            if self.pid() is None:
                raise RuntimeError(f"{self.name} has ended; see {self.folder}/console.log")
            try:
                ask_agent(self.folder / "agent.sock", "guest-ping", {}, seconds=3)
            except OSError:
                return False
            return True

        wait_for(f"{self.name} has booted; see {self.folder}/console.log", answers, BOOT_SECONDS)
        if self.run("systemctl is-active lab-setup", check=False).returncode != 0:
            raise RuntimeError(f"{self.name} lacks devices:\n{self.run('journalctl -b -n 20 -u lab-setup').stdout}")

    def power_off(self) -> None:
        """Pulls the plug. What its drives have taken stays, flushed or not."""
        if (pid := self.pid()) is not None:
            os.kill(pid, signal.SIGKILL)
            wait_for(f"{self.name} is off", lambda: self.pid() is None, 60)

    def shut_down(self) -> None:
        if self.pid() is not None:
            self.spawn("systemctl poweroff")
            wait_for(f"{self.name} has shut down", lambda: self.pid() is None, BOOT_SECONDS)

    def time_of_day(self) -> float:
        return int(ask_agent(self.folder / "agent.sock", "guest-get-time", {})) / 1e9

    def set_time_of_day(self, seconds: float) -> None:
        self.run(f"date --set=@{seconds}")

    def set_link(self, is_up: bool) -> None:
        self._monitor("set_link", {"name": "card", "up": is_up})

    def is_plugged(self, drive: int) -> bool:
        return any(device["name"] == f"drive{drive}" for device in self._monitor("qom-list", {"path": "/machine/peripheral"}))

    def unplug(self, drive: int) -> None:
        if self.is_plugged(drive):
            self._monitor("device_del", {"id": f"drive{drive}"})
            wait_for(f"{self.name} has let go of drive {drive}", lambda: not self.is_plugged(drive), 120)

    def plug(self, drive: int) -> None:
        if not self.is_plugged(drive):
            self._monitor("device_add", self._drive(drive))
            self.run(f"udevadm wait --timeout=120 {self.drive_path(drive)}")

    def erase(self, drive: int) -> None:
        """Makes an unplugged drive a blank one."""
        assert not self.is_plugged(drive)
        os.truncate(self.drive_file(drive), 0)
        os.truncate(self.drive_file(drive), DRIVE_BYTES)

    def spawn(self, script: str, user: str = "root") -> int:
        """Begins a script of bash, which ends at the first command that fails. Returns the number that `outcome` takes."""
        shell = ["bash", "-e", "-o", "pipefail", "-c", f"cd; {script}"]
        ids = [f"--reuid={user}", f"--regid={user}", "--init-groups", "--reset-env"]
        request = {"path": "/usr/bin/setpriv", "arg": [*ids, *shell], "capture-output": True}
        return int(ask_agent(self.folder / "agent.sock", "guest-exec", request)["pid"])

    def outcome(self, pid: int, seconds: float) -> subprocess.CompletedProcess[str]:
        """Waits until the script has ended, and all that it has started has closed its output."""

        def ended() -> Any:
            status = ask_agent(self.folder / "agent.sock", "guest-exec-status", {"pid": pid})
            return status["exited"] and status

        status = wait_for(f"the command on {self.name} has ended", ended, seconds)
        out, err = (base64.b64decode(status.get(key, "")).decode(errors="replace") for key in ("out-data", "err-data"))
        return subprocess.CompletedProcess(pid, status.get("exitcode", 128 + status.get("signal", 0)), out, err)  # type: ignore[arg-type]

    def run(self, script: str, user: str = "root", check: bool = True, seconds: float = 600) -> subprocess.CompletedProcess[str]:
        done = self.outcome(self.spawn(script, user), seconds)
        if check and done.returncode != 0:
            raise RuntimeError(f"on {self.name} this ended with {done.returncode}:\n{script}\n{done.stdout}{done.stderr}")
        return done

    def _monitor(self, command: str, arguments: dict[str, Any]) -> Any:
        return ask_monitor(self.folder / "monitor.sock", command, arguments)

    @staticmethod
    def _drive(drive: int) -> dict[str, Any]:
        sector = 4096 if drive % 2 else 512
        names = {"id": f"drive{drive}", "serial": f"drive{drive}", "drive": f"media{drive}", "bus": f"slot{drive}"}
        return {"driver": "nvme", **names, "logical_block_size": sector, "physical_block_size": sector}

    def _qemu(self) -> list[str]:
        folder, cpus, memory_mib = self.folder, self.settings.cpus, self.settings.memory_mib
        kernel = f"root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 systemd.hostname={self.name} lab.address={self.address}"
        if not self.settings.kvm:
            # An emulated processor does not speculate, and a busy host is no hung machine.
            kernel += " mitigations=off nowatchdog tsc=reliable no_timer_check nvme_core.io_timeout=300"
            kernel += f" cryptomgr.notests init_on_alloc=0 audit=0 apparmor=0 tsc_early_khz={CLAIMED_KHZ}"
            # Code at the same addresses is translated once. Clearing huge pages, and moving pages, is slow.
            kernel += " norandmaps transparent_hugepage=never numa_balancing=disable lab.emulated"
        # A processor whose thread waits for the host keeps the machine's others spinning.
        threads = "multi" if len(os.sched_getaffinity(0)) >= self.settings.machines * cpus else "single"
        options = [
            ("-machine", "q35,nvdimm=on"),
            ("-accel", "kvm" if self.settings.kvm else f"tcg,thread={threads}"),
            ("-cpu", "host" if self.settings.kvm else "Westmere"),
            ("-smp", f"{cpus},sockets=2"),
            ("-m", f"{memory_mib}M,slots=2,maxmem={memory_mib + 2 * (PMEM_BYTES >> 20)}M"),
            ("-kernel", str(self.image.kernel)),
            ("-initrd", str(self.image.initrd)),
            ("-append", kernel),
            ("-drive", f"file={folder}/system.qcow2,if=none,id=system,discard=unmap"),
            ("-device", "virtio-blk-pci,bus=pcie.0,drive=system"),
            ("-object", f"memory-backend-file,id=pmem,share=on,mem-path={folder}/pmem.img,size={PMEM_BYTES},align=2M"),
            ("-device", "nvdimm,memdev=pmem,node=0"),
            ("-netdev", f"tap,id=cable,ifname={self.name},script=no,downscript=no"),
            ("-device", f"virtio-net-pci,id=card,bus=pcie.0,netdev=cable,romfile=,mac=52:54:00:00:00:{10 + self.number:02x}"),
            ("-fsdev", f"local,id=shared,path={self.shared},security_model=none"),
            ("-device", "virtio-9p-pci,bus=pcie.0,fsdev=shared,mount_tag=lab"),
            ("-device", "virtio-rng-pci,bus=pcie.0"),
            ("-chardev", f"socket,id=console,path={folder}/console.sock,server=on,wait=off,logfile={folder}/console.log"),
            ("-serial", "chardev:console"),
            ("-chardev", f"socket,id=agent,path={folder}/agent.sock,server=on,wait=off"),
            ("-device", "virtio-serial-pci,bus=pcie.0"),
            ("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
            ("-qmp", f"unix:{folder}/monitor.sock,server=on,wait=off"),
            # Hot-plug by ACPI does not reach the ports behind a further host bridge.
            ("-global", "ICH9-LPC.acpi-pci-hotplug-with-bridge-support=off"),
            ("-display", "none"),
            ("-pidfile", f"{folder}/qemu.pid"),
        ]
        for node in range(2):
            first, last = node * cpus // 2, (node + 1) * cpus // 2 - 1
            options += [
                ("-object", f"memory-backend-ram,id=memory{node},size={memory_mib // 2}M"),
                ("-numa", f"node,nodeid={node},cpus={first}-{last},memdev=memory{node}"),
                ("-device", f"pxb-pcie,id=bridge{node},bus=pcie.0,bus_nr={64 * (node + 1)},numa_node={node}"),
            ]
        for drive in DRIVES:
            options += [
                ("-blockdev", f"driver=file,node-name=media{drive},filename={self.drive_file(drive)},discard=unmap"),
                ("-device", f"pcie-root-port,id=slot{drive},bus=bridge{drive // 2},chassis={drive + 1}"),
                ("-device", ",".join(f"{key}={value}" for key, value in self._drive(drive).items())),
            ]
        return ["qemu-system-x86_64", "-nodefaults", "-daemonize", *(word for option in options for word in option)]
