"""The container, mounts and adapters on which the sequences of one interface run."""

import itertools
import os
import shutil
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from cluster import Engine

from comparing.adapters import Adapter, Launcher
from comparing.interfaces import LOCAL, Interface
from comparing.posix import set_default_acl, set_flag

# Destroying a container is cheaper than removing each tree. The trees of so many sequences fit into the pool.
SEQUENCES_PER_CONTAINER = 200
# A change waits up to 0.2 s for a mount that has just used its folder. So folders are made ahead.
FOLDERS_AT_ONCE = 25


def remove_local_tree(root: str | Path) -> None:
    """Removes a tree in spite of `chattr`."""
    try:
        shutil.rmtree(root)
    except PermissionError:
        for folder, _, names in os.walk(root):
            for path in (folder, *(f"{folder}/{name}" for name in names)):
                if not os.path.islink(path):
                    set_flag(path, "")
        shutil.rmtree(root)


def unsupported_locally() -> set[str]:
    """The calls that the reference's file system refuses."""
    lacking = {"chattr", "set_default_acl"}
    with tempfile.TemporaryDirectory() as folder:
        with suppress(OSError):
            set_default_acl(folder, 0o700)
            lacking.remove("set_default_acl")
        with suppress(OSError):
            set_flag(folder, "i")
            set_flag(folder, "")
            lacking.remove("chattr")
    return lacking


class Stage:
    """`tested` and `reference` have one adapter for each caller, the outsider last. Trees are read by the outsiders' paths."""

    def __init__(self, launcher: Launcher, interface: Interface, has_faults: bool = False) -> None:
        assert isinstance(launcher.system, Engine)
        self.launcher, self.engine, self.interface, self.has_faults = launcher, launcher.system, interface, has_faults
        self.stack, self.used = ExitStack(), 0
        self.tested: list[Adapter] = []
        self.reference: list[Adapter] = []

    def new_folder(self) -> str:
        """The path of an empty folder on both sides, from the adapters' roots on."""
        if self.used == SEQUENCES_PER_CONTAINER:
            self.close()
        if self.used == 0:
            self._start()
        else:
            remove_local_tree(f"{self.reference[-1].root}/{self.used}")
        if self.used % FOLDERS_AT_ONCE == 0:
            for side, number in itertools.product((self.tested, self.reference), range(1, FOLDERS_AT_ONCE + 1)):
                os.mkdir(path := f"{side[-1].root}/{self.used + number}", 0o700)
                os.chmod(path, 0o755)
        self.used += 1
        return f"/{self.used}"

    def _start(self) -> None:
        interface, stack, start = self.interface, self.stack, self.launcher.start
        folder = self._local_folder()
        self.reference = [start(stack, kind, "folder", folder) for kind in (*[interface.reference] * 2, LOCAL.adapter)]
        place = self._local_folder() if interface.way == "folder" else self.launcher.container(stack)
        self.tested = [start(stack, interface.adapter, interface.way, place, 1 if self.has_faults else 60) for _ in range(2)]
        self.tested.append(start(stack, LOCAL.adapter, "mount", place))

    def _local_folder(self) -> Path:
        folder = Path(tempfile.mkdtemp(prefix="daos-reference-")).resolve()
        self.stack.callback(remove_local_tree, folder)
        return folder

    def close(self) -> None:
        """Ends all adapters. The next sequence starts new ones."""
        self.used = 0
        self.stack.close()
