"""The system disk that all machines of the lab start from: Debian 12 with its own kernel, and the project's packages."""

import os
import shutil
import subprocess
from pathlib import Path

GUEST = Path(__file__).resolve().parent / "guest"
PACKAGES = """
acl attr autofs cryptsetup dmsetup e2fsprogs fuse3 git ibverbs-providers initramfs-tools iproute2 kmod libfabric1 libisal2
libpmem1 linux-image-amd64 ndctl nfs-kernel-server procps python3 python3-pytest qemu-guest-agent systemd-sysv dbus udev uuid-dev
strace
"""
USER = "alice"
DISK_BYTES = 16 << 30
FILES = {
    "etc/dpkg/dpkg.cfg.d/lab": "force-unsafe-io\npath-exclude=/usr/share/locale/*\n",
    "usr/sbin/policy-rc.d": "#!/bin/sh\nexit 101\n",
    # A small initramfs boots several seconds sooner in emulation.
    "etc/initramfs-tools/conf.d/lab": "MODULES=list\nRESUME=none\n",
    "usr/share/initramfs-tools/modules.d/lab": "virtio_pci\nvirtio_blk\next4\ncrc32c_generic\n",
    # So does a machine whose udev looks only at the devices of the lab.
    "etc/systemd/system/systemd-udev-trigger.service.d/lab.conf": (
        "[Service]\nExecStart=\nExecStart=udevadm trigger --action=add -s virtio -s virtio-ports -s block -s misc\n"
        "ExecStart=udevadm trigger --action=add /dev/ttyS0\n"
    ),
    "etc/modules-load.d/lab.conf": "nvme\nnfit\n",
    "etc/fstab": "/dev/vda / ext4 defaults 0 0\n",
    "etc/systemd/system/serial-getty@.service.d/lab.conf": (
        "[Service]\nExecStart=\nExecStart=-/sbin/agetty --autologin root --noclear %I xterm\n"
    ),
}
MASKED = """
apt-daily.timer apt-daily-upgrade.timer dev-hugepages.mount dev-mqueue.mount dpkg-db-backup.timer e2scrub_all.timer
e2scrub_reap.service fstrim.timer getty-static.service getty@tty1.service ldconfig.service modprobe@drm.service
modprobe@efi_pstore.service sys-kernel-debug.mount sys-kernel-tracing.mount systemd-binfmt.service systemd-update-utmp.service
"""
RECIPE = repr((PACKAGES, FILES, MASKED))


class Image:
    """`disk`, `kernel` and `initrd` in the lab's folder. The Debian tree below them is kept for the next lab."""

    def __init__(self, folder: Path) -> None:
        self.tree = folder / "debian"
        self.log = folder / "image.log"
        self.disk = folder / "system.img"
        self.kernel = self.tree / "vmlinuz"
        self.initrd = self.tree / "initrd.img"

    def build(self, packages: list[Path], mirror: str) -> None:
        """Makes the disk, with these packages in it."""
        self.log.unlink(missing_ok=True)
        done = self.tree / "etc/lab-packages"
        if not done.exists() or done.read_text() != RECIPE:
            print("installing Debian 12 for the machines; that takes some minutes, once", flush=True)
            self._install_debian(mirror)
            done.write_text(RECIPE)
        print("making the system disk", flush=True)
        shutil.copy(GUEST / "lab-setup", self.tree / "usr/local/sbin")
        shutil.copy(GUEST / "lab-setup.service", self.tree / "etc/systemd/system")
        self._inside("systemctl", "enable", "lab-setup.service")
        shutil.rmtree(self.tree / "packages", ignore_errors=True)
        (self.tree / "packages").mkdir()
        for package in packages:
            shutil.copy(package, self.tree / "packages")
        self._inside("dpkg", "--install", *(f"/packages/{package.name}" for package in packages))
        self.disk.unlink(missing_ok=True)
        self._run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", self.tree, self.disk, f"{DISK_BYTES >> 10}k")

    def _install_debian(self, mirror: str) -> None:
        # A tree that was left half made has no mounts: those of `_inside` end with its namespace.
        shutil.rmtree(self.tree, ignore_errors=True)
        self._run("unshare", "--mount", "debootstrap", "--variant=minbase", "bookworm", self.tree, mirror)
        for name, text in FILES.items():
            (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
            (self.tree / name).write_text(text)
        (self.tree / "usr/sbin/policy-rc.d").chmod(0o755)
        self._inside("apt-get", "install", "--yes", "--no-install-recommends", *PACKAGES.split())
        self._inside("apt-get", "clean")
        self._inside("useradd", "--create-home", "--shell", "/bin/bash", USER)
        self._inside("systemctl", "mask", *MASKED.split())
        self._inside("systemctl", "disable", "nfs-server", "nfs-client.target", "rpcbind", "rpcbind.socket", "nfs-blkmap")
        self._inside("systemctl", "disable", "autofs")
        for name in ["usr/sbin/policy-rc.d", "etc/hostname", "etc/resolv.conf"]:
            (self.tree / name).unlink()
        # Each machine makes its own.
        (self.tree / "etc/machine-id").write_text("")

    def _inside(self, *command: str) -> None:
        self._run("unshare", "--mount", "--pid", "--fork", "--mount-proc", f"--root={self.tree}", *command)

    def _run(self, *command: str | Path) -> None:
        proxies = {name: value for name, value in os.environ.items() if name.lower().endswith("_proxy")}
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive", **proxies}
        with self.log.open("ab") as log:
            done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
        if done.returncode != 0:
            last = "\n".join(self.log.read_text(errors="replace").splitlines()[-10:])
            raise RuntimeError(f"the system disk could not be made; {self.log} ends with:\n{last}")
