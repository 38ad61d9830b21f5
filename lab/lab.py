"""A cluster of virtual machines with Debian 12 and the project's packages. Run it as root.

Each machine has two NUMA nodes, four NVMe drives, persistent memory at /mnt/pmem0, and a card with soft RoCE.
Machine N is called nodeN, and has the address 192.0.2.1N. The machines reach only each other.
The folder DIR/shared is /lab on all of them. docs/lab.md leads from there to a mount.
"""

import argparse
import os
import select
import shutil
import socket
import subprocess
import sys
import termios
import tty
from pathlib import Path

from image import Image
from machine import DRIVES, Machine, Settings
from room import MACHINES_MAX, Lab

REPOSITORY = Path(__file__).resolve().parent.parent
LEAVE = b"\x1d"


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser("scripts/lab.sh", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    folder = os.environ.get("DAOS_LAB", "/var/tmp/daos-lab")
    top.add_argument("--dir", type=Path, default=folder, help="the lab's folder; default: DAOS_LAB, or /var/tmp/daos-lab")
    commands = top.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def command(name: str, text: str, of_machine: bool = True) -> argparse.ArgumentParser:
        one = commands.add_parser(name, help=text, description=text)
        if of_machine:
            one.add_argument("machine", type=int, metavar="N", help="the machine's number")
        return one

    up = command("up", "make new machines, and start them", of_machine=False)
    up.add_argument("machines", type=int, nargs="?", default=3, choices=range(1, MACHINES_MAX + 1), help="default: 3")
    up.add_argument("--cpus", type=int, default=2, choices=range(2, 65, 2), metavar="N", help="of each machine, even; default: 2")
    up.add_argument("--memory", type=int, default=3, choices=range(2, 257), metavar="GIB", help="of each machine; default: 3")
    test = command("test", "run the lab's tests on new machines; further arguments go to pytest", of_machine=False)
    for one in (up, test):
        one.add_argument("--kvm", action="store_true", help="use KVM, which is much faster than software emulation")
        one.add_argument("--packages", type=Path, metavar="FOLDER", help="from scripts/package.sh; default: build them")
        one.add_argument("--mirror", default="http://deb.debian.org/debian", metavar="URL", help="of Debian")
    command("down", "remove the machines and their data; the system disk stays for the next lab", of_machine=False)
    command("status", "list the machines", of_machine=False)
    command("shell", "attach to a machine's console; Ctrl-] leaves it")
    run = command("run", "run a command line on a machine, and print its output when it has ended")
    run.add_argument("--user", default="root", help="root or alice; default: root")
    run.add_argument("script", help="for bash -e -o pipefail, in quotes; redirect the output of background jobs")
    command("start", "switch a machine on")
    command("stop", "shut a machine down in order")
    command("kill", "cut a machine's power")
    for name, text in [("unplug", "pull a drive"), ("plug", "put a drive back")]:
        command(name, text).add_argument("drive", type=int, choices=DRIVES)
    command("link", "take a machine's link down, or bring it up").add_argument("state", choices=["down", "up"])
    return top


def build_image(lab: Lab, options: argparse.Namespace) -> None:
    if lab.machines():
        raise RuntimeError(f"{lab.folder} has machines already; `start N` switches one on, and `down` removes them")
    if options.kvm and not os.access("/dev/kvm", os.R_OK | os.W_OK):
        raise RuntimeError("this machine has no /dev/kvm; leave --kvm out")
    lab.claim_folder()
    folder = options.packages or lab.folder / "packages"
    if not options.packages:
        shutil.rmtree(folder, ignore_errors=True)
        print("building the packages", flush=True)
        subprocess.run([REPOSITORY / "scripts/package.sh", folder], check=True, stdout=subprocess.DEVNULL)
    packages = [sorted(folder.glob(f"daos-{name}_*.deb")) for name in ("client", "server", "dev")]
    if any(len(versions) != 1 for versions in packages):
        raise RuntimeError(f"{folder} must hold one version of each package; scripts/package.sh makes them in an empty folder")
    Image(lab.folder).build([versions[0] for versions in packages], options.mirror)


def attach(machine: Machine) -> None:
    if not sys.stdin.isatty():
        raise RuntimeError("a console needs a terminal; `run` takes a command without one")
    print(f"{machine.name}; Ctrl-] leaves it")
    before = termios.tcgetattr(0)
    with socket.socket(socket.AF_UNIX) as console:
        console.connect(str(machine.folder / "console.sock"))
        console.sendall(b"\n")
        tty.setraw(0)
        try:
            while True:
                if select.select([0, console.fileno()], [], [])[0][0] == 0:
                    if not (typed := os.read(0, 4096)) or LEAVE in typed:
                        return
                    console.sendall(typed)
                elif not os.write(1, console.recv(4096)):
                    return
        finally:
            termios.tcsetattr(0, termios.TCSADRAIN, before)
            print()


def show(lab: Lab) -> None:
    for machine in lab.machines():
        print(f"{machine.name}  {machine.address}  {'on' if machine.pid() else 'off'}")
    if not lab.machines():
        print(f"{lab.folder} has no machines; `up` makes them")


def act_on_machine(lab: Lab, options: argparse.Namespace) -> int:
    if options.machine not in range(len(lab.machines())):
        raise RuntimeError(f"{lab.folder} has no machine {options.machine}; `status` lists them")
    machine = lab.machines()[options.machine]
    if options.command not in ("start", "stop", "kill") and machine.pid() is None:
        raise RuntimeError(f"{machine.name} is off; `start {machine.number}` switches it on")
    match options.command:
        case "start":
            lab.start([machine])
        case "stop":
            machine.shut_down()
        case "kill":
            machine.power_off()
        case "unplug":
            machine.unplug(options.drive)
        case "plug":
            machine.plug(options.drive)
        case "link":
            machine.set_link(options.state == "up")
        case "shell":
            attach(machine)
        case "run":
            done = machine.run(options.script, options.user, check=False, seconds=float("inf"))
            sys.stdout.write(done.stdout)
            sys.stderr.write(done.stderr)
            return int(done.returncode)
    return 0


def main() -> int:
    top = parser()
    options, further = top.parse_known_args()
    if any(word.split("=")[0] == "--dir" for word in further):
        top.error("--dir goes before the command")
    if further and options.command != "test":
        top.error(f"unknown arguments: {' '.join(further)}")
    if os.geteuid() != 0:
        raise RuntimeError("run this as root: it installs Debian into a folder, and makes a network namespace")
    lab = Lab(options.dir)
    match options.command:
        case "up":
            build_image(lab, options)
            print("starting the machines; in emulation each takes about a minute", flush=True)
            lab.start(lab.create(Settings(options.machines, options.kvm, options.cpus, options.memory << 10)))
            show(lab)
        case "test":
            build_image(lab, options)
            venv = subprocess.check_output([REPOSITORY / "scripts/venv.sh"], text=True).strip()
            settings = {"DAOS_LAB": str(lab.folder), "DAOS_LAB_KVM": "1" if options.kvm else ""}
            command = [f"{venv}/bin/python", "-B", "-m", "pytest", "-c", "pytest.ini", *further]
            os.chdir(REPOSITORY / "lab")
            os.execve(command[0], command, {**os.environ, **settings})
        case "down":
            if lab.machines():
                shutil.rmtree(lab.shared, ignore_errors=True)
            lab.destroy()
        case "status":
            show(lab)
        case _:
            return act_on_machine(lab, options)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"lab: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
