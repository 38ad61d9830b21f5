"""Upgrades three engines with copies one by one, while two mounts, a C program and an S3 gateway of the old release write. Run it as root.

Before the last one is upgraded, another one goes back once. After each restart, fresh clients must find all that was acknowledged.
New clients are refused until the last engine is upgraded, and so is the handover of the mounts, which then has to succeed.
Each mount has a written file and a removed one open all the while, and a page mapped during its handover.
A second pool is short of space, and has no hollow extent before the end.
In the end clients of both releases write and read, and the new engines survive a crash.
"""

import argparse
import hashlib
import itertools
import mmap
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError
from builds import LIBRARY, of_checkout, programs_of
from cluster import REPOSITORY, Cluster, System, wait_until
from gateways import Bucket, Gateway, Key, new_key
from trees import contents

RELEASE = "426637dc"
PROGRAMS = ("daos_engine", "daos", "dmg", "dfuse", "daos_s3")
RANKS = range(3)
# The writer keeps to so many names, so that comparisons stay short.
NAMES = 60
# Changes that must be acknowledged in each state of the system.
CHANGES = 20
# The engines have ports from 20000 on, so their sockets have those from 10000 on.
FIREWALL = """ip link set lo up
nft 'table ip firewall { chain input { type filter hook input priority 0; tcp dport 10000-19999 counter drop; }; }'
"$@"
nft list table ip firewall | grep 'counter packets [1-9]' || { echo "the firewall has dropped nothing" >&2; exit 1; }
"""


class Writer:
    """Changes the files of a container through a mount, and remembers what was acknowledged. No call may fail."""

    def __init__(self, container: str, writes_back: bool = False) -> None:
        self.container, self.writes_back = f"tank/{container}", writes_back
        self.files: dict[str, bytes] = {}
        self.random = random.Random(container)
        self.changes, self.longest_seconds = 0, 0.0
        self.changing = threading.Lock()
        self.work: Future[None] = Future()
        self.opened: Any = None

    @contextmanager
    def running(self, clients: System) -> Iterator[None]:
        ending = threading.Event()
        with self._open(clients) as opened, ThreadPoolExecutor(1) as threads:
            self.opened = opened
            self.work = threads.submit(self._write, opened, ending)
            try:
                yield
            finally:
                ending.set()
                self.work.result()

    def wait_for_changes(self) -> None:
        goal = self.changes + CHANGES
        wait_until(f"{self.container} has more changes", lambda: self.changes >= goal or self.work.done())
        if self.work.done():
            self.work.result()

    def compare(self, clients: System) -> None:
        """Reads through a new client, which has nothing in its caches."""
        with self.changing:
            found = self._read(clients)
            wrong = sorted(name for name in found | self.files if found.get(name) != self.files.get(name))
            assert found and not wrong, f"these files of {self.container} are not as acknowledged: {wrong}"

    @contextmanager
    def holding_files(self) -> Iterator[None]:
        """Keeps two written files open on the mount, and one of them removed. Afterwards both must take writes and have all bytes."""
        first, second = self.random.randbytes(70_000), self.random.randbytes(3 << 20)
        with ExitStack() as stack:
            with self.changing:
                held = [stack.enter_context((self.opened / name).open("x+b", buffering=0)) for name in ("marked", "removed")]
                for file in held:
                    file.write(first)
                (self.opened / "removed").unlink()
                self.files["/marked"] = first
            yield
            with self.changing:
                for file in held:
                    file.write(second)
                    os.fsync(file.fileno())
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                    assert os.pread(file.fileno(), 4 << 20, 0) == first + second, f"{file.name} is not as acknowledged"
                self.files["/marked"] = first + second

    @contextmanager
    def holding_a_mapping(self, clients: System) -> Iterator[None]:
        """Keeps a page mapped. Afterwards a store into it must leave the byte alone that another mount writes."""
        with ExitStack() as stack:
            with self.changing:
                file = stack.enter_context((self.opened / "mapped").open("x+b", buffering=0))
                file.write(b"ab")
                os.fsync(file.fileno())
                memory = stack.enter_context(mmap.mmap(file.fileno(), 0))
                self.files["/mapped"] = memory[:]
            yield
            with self.changing, clients.mounted(self.container) as other:
                memory[:1] = b"A"
                with (other / "mapped").open("r+b") as same:
                    os.pwrite(same.fileno(), b"B", 1)
                memory.flush()
                os.fsync(file.fileno())
                self.files["/mapped"] = b"AB"

    def _open(self, clients: System) -> AbstractContextManager[Any]:
        return clients.mounted(self.container, *["--write-back"] * self.writes_back)

    def _read(self, clients: System) -> dict[str, Any]:
        with clients.mounted(self.container, "--read-only") as root:
            assert os.statvfs(root).f_blocks
            return contents(root)

    def _write(self, opened: Any, ending: threading.Event) -> None:
        while not ending.wait(0.1):
            with self.changing:
                began = time.monotonic()
                self._change(opened)
                self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)
                self.changes += 1

    def _new_data(self) -> bytes:
        [length] = self.random.choices([64, 5000, 70_000, 3 << 20], weights=[8, 8, 8, 1])
        return self.random.randbytes(length)

    def _change(self, root: Any) -> None:
        name, other = (f"/{number % 6}/{number}" for number in self.random.sample(range(NAMES), 2))
        path, kind = root / name[1:], self.random.choice(["write", "write", "rename", "remove"])
        if name in self.files:
            # A change must not cover a loss up.
            assert path.read_bytes() == self.files[name], f"{name} is not as acknowledged"
        if name in self.files and kind == "remove":
            path.unlink()
            del self.files[name]
        elif name in self.files and kind == "rename" and other not in self.files:
            (root / other[1:]).parent.mkdir(exist_ok=True)
            path.rename(root / other[1:])
            self.files[other] = self.files.pop(name)
        else:
            before = self.files.get(name, b"")
            offset, data = self.random.randint(0, len(before)), self._new_data()
            path.parent.mkdir(exist_ok=True)
            with path.open("r+b" if name in self.files else "xb") as file:
                file.seek(offset)
                file.write(data)
                file.flush()
                # Write-back has to keep what it has only gathered, too.
                if not self.writes_back:
                    os.fsync(file.fileno())
            self.files[name] = before[:offset] + data + before[offset + len(data) :]


class BucketWriter(Writer):
    """The same through a gateway. Each object keeps its ETag and its metadata, whichever release has stored it."""

    def __init__(self, bucket: str, key: Key) -> None:
        super().__init__(bucket)
        self.bucket, self.key = bucket, key

    @contextmanager
    def _open(self, clients: System) -> Iterator[Bucket]:
        with Gateway(clients, "--threads", 1, key=self.key) as gateway:
            yield Bucket(gateway.s3, self.bucket)

    def _read(self, clients: System) -> dict[str, Any]:
        found = {}
        with self._open(clients) as bucket:
            # Emptied folders may be listed too.
            for name in (name for name in bucket.listed() if not name.endswith("/")):
                answer = bucket.get_object(name)
                found[name] = answer["Body"].read()
                md5 = hashlib.md5(found[name]).hexdigest()
                assert (answer["ETag"], answer["Metadata"]) == (f'"{md5}"', {"md5": md5}), f"{name} has lost its description"
        return found

    def _change(self, bucket: Any) -> None:
        number, data = self.random.randrange(NAMES), self._new_data()
        name = f"{number % 6}/{number}"
        # A change must not cover a loss up.
        condition = {"IfMatch": hashlib.md5(self.files[name]).hexdigest()} if name in self.files else {"IfNoneMatch": "*"}
        wanted = None if name in self.files and self.random.random() < 0.3 else data
        try:
            if wanted is None:
                bucket.delete_object(name, **condition)
            else:
                bucket.put(name, data, Metadata={"md5": hashlib.md5(data).hexdigest()}, **condition)
        except ClientError as error:
            # A failover can end a request with this. It has then been carried out whole, or not at all.
            assert error.response["Error"]["Code"] == "ServiceUnavailable", error
            print(f"{name}: {error}", flush=True)
            found = bucket.get(name) if name in bucket.listed() else None
            assert found in (wanted, self.files.get(name)), f"{name} is neither old nor new"
            wanted = found
        self.files.pop(name, None)
        if wanted is not None:
            self.files[name] = wanted


@contextmanager
def c_writer(clients: System, container: str) -> Iterator[None]:
    """Runs a C program with the library of these clients, over the network. It must not fail."""
    folder = clients.folder.parent / "c"
    folder.mkdir()
    (folder / "libdaos.so.2").symlink_to(clients.programs / LIBRARY)
    source, headers = REPOSITORY / "tests/upgrade_writer.c", REPOSITORY / "client/capi/include"
    clients.run("cc", f"-I{headers}", source, folder / "libdaos.so.2", f"-Wl,-rpath,{folder}", "-o", folder / "writer")
    command = [str(folder / "writer"), "tank", container]
    with subprocess.Popen(command, env=clients.afar(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield
        rounds, _ = process.communicate()
        assert process.returncode == 0 and int(rounds) > CHANGES, "the C program has failed"


class Installation(System):
    """The programs of a machine, as links that an upgrade changes."""

    def __init__(self, folder: Path, build: Path) -> None:
        super().__init__(folder, folder.parent / "installed")
        self.programs.mkdir()
        self.install(build)

    def install(self, build: Path) -> None:
        for name in PROGRAMS:
            (self.programs / name).unlink(missing_ok=True)
            (self.programs / name).symlink_to(build / name)


class MixedCluster(Cluster):
    """Engines of two builds, managed with the old `dmg`."""

    def __init__(self, folder: Path, old: Path, new: Path) -> None:
        super().__init__(folder, old)
        self.builds = {"old": old, "new": new}
        self.intended = ["old" for _ in RANKS]
        # The builds that have led beside an engine of the other one.
        self.have_led: set[str] = set()

    def stop_engine(self, rank: int) -> None:
        wait_until(
            f"engine {rank} may stop", lambda: not self.run("dmg", "system", "stop", "--ranks", rank, check=False).returncode
        )
        wait_until(f"engine {rank} has ended", lambda: f"engine {rank}  process -" in self.status())

    def start_engine(self, rank: int, build: str) -> None:
        # scripts/cluster.sh starts the engine in the folder that this file names.
        (self.folder / "programs").write_text(f"{self.builds[build]}\n")
        self.control("start", rank)
        self.intended[rank] = build

    def wait_until_all_serve(self) -> None:
        """Each engine is the primary of some data, has its replicas in sync, and runs the intended program."""
        self.wait_for_vpools("tank", "all vpools are healthy", lambda vpool: vpool["state"] == "healthy")
        wait_until("each engine is a primary", lambda: {vpool["primary"] for vpool in self.vpools("tank")} == set(RANKS))
        self.wait_for_copies("tank")
        for rank, build in enumerate(self.intended):
            running = Path("/proc", (self.folder / f"{rank}.pid").read_text().strip(), "exe")
            assert running.samefile(self.builds[build] / "daos_engine"), f"engine {rank} runs {running.readlink()}"

    def note_leader(self) -> None:
        self.have_led.add(self.intended[self.json("dmg", "system", "leader-query")["leader"]])

    def feature_level(self) -> int:
        return int(self.json("dmg", "system", "get-prop")["feature_level"])


def save_checkpoints(clients: System) -> None:
    """Writes the size of the pool `tight`, to one name."""
    for _ in range(12):
        clients.run("daos", "filesystem", "put", "daos://tight/job/last", input="x" * (20 << 20))


def upgrade(cluster: MixedCluster) -> None:
    old, new = (System(cluster.folder, cluster.builds[build]) for build in ("old", "new"))
    cluster.start(len(RANKS), copies=1, size_gib=4)
    old.run("dmg", "pool", "create", "--size", "3GiB", "tank")
    old.run("daos", "container", "create", "tank", "home", "--type", "POSIX", "--file-oclass", "EC_2P1GX")
    for label in ("scratch", "bucket", "of-c"):
        old.run("daos", "container", "create", "tank", label, "--type", "POSIX")
    old.run("daos", "container", "set-prop", "tank", "bucket", "--properties", "s3:on")
    old.run("dmg", "pool", "create", "--size", "240MiB", "tight")
    old.run("daos", "container", "create", "tight", "job", "--type", "POSIX")
    first_level = cluster.feature_level()
    writers = [Writer("home"), Writer("scratch", writes_back=True), BucketWriter("bucket", new_key(old))]
    machine = Installation(cluster.folder, old.programs)

    def hand_over() -> list[bool]:
        """Upgrades the mounts while they are written, and says which have followed."""
        machine.install(new.programs)
        return [not new.run("dfuse", "--upgrade", writer.opened, check=False).returncode for writer in writers[:2]]

    def check() -> None:
        cluster.wait_until_all_serve()
        level = cluster.feature_level()
        assert (level == first_level) == ("old" in cluster.intended), "the feature level rises with the last engine"
        for writer in writers:
            writer.wait_for_changes()
            writer.compare(old)
            if level > first_level:
                writer.compare(new)
        if len(set(cluster.intended)) > 1:
            cluster.note_leader()
            refusal = new.run("daos", "filesystem", "list", "daos://tank/home", check=False)
            assert refusal.returncode and "upgrade" in refusal.stderr, refusal
            assert not any(hand_over()), "a mount was handed over beside an old engine"
            new.run("dmg", "pool", "query", "tank")
        changes = sum(writer.changes for writer in writers)
        print(f"engines {' '.join(cluster.intended)}: feature level {level}, {changes} changes are kept", flush=True)

    with ExitStack() as running:
        for writer in writers:
            running.enter_context(writer.running(machine))
        running.enter_context(c_writer(old, "of-c"))
        holding = running.enter_context(ExitStack())
        for writer in writers[:2]:
            holding.enter_context(writer.holding_files())
        check()
        # The old leader stays until the others are new. Then one of those leads beside it.
        first = cluster.json("dmg", "system", "leader-query")["leader"]
        second, third = (rank for rank in RANKS if rank != first)
        for rank, build in (second, "new"), (third, "new"), (second, "old"), (second, "new"), (first, "old"), (first, "new"):
            cluster.stop_engine(rank)
            for writer in writers:
                writer.wait_for_changes()
            cluster.start_engine(rank, build)
            check()
            if cluster.intended.count("old") == 1:
                save_checkpoints(old)
        assert new.json("daos", "container", "query", "tight", "job")["whole_from"] == 0, "an old engine could not open this"
        save_checkpoints(old)
        assert new.json("daos", "container", "query", "tight", "job")["whole_from"] > 0, "large files do not go first"
        assert cluster.have_led == {"old", "new"}, f"only {cluster.have_led} engines have led beside the others"
        listed = [one for one in new.json("dmg", "client", "list")["clients"] if one["containers"]]
        assert len(listed) >= len(writers) and all(one["process"] is None for one in listed), listed
        for writer in writers[:2]:
            holding.enter_context(writer.holding_a_mapping(new))
        assert all(hand_over()), "a mount was not handed over"
        check()
        holding.close()
        check()

    for label, clients in ("by-old", old), ("by-new", new):
        clients.run("daos", "container", "create", "tank", label, "--type", "POSIX")
        writers.append(Writer(label))
    for writer, (writing, reading) in itertools.product(writers, [(new, old), (old, new)]):
        with writer.running(writing):
            writer.wait_for_changes()
        writer.compare(reading)
    print("old and new clients read what the others have written", flush=True)
    with old.mounted("tank/by-old") as point:
        (point / "before").touch()
        new.run("dmg", "client", "evict", "--user", 0)
        assert old.run("touch", point / "after", check=False).returncode, "an old mount has outlasted its eviction"
        new.run("dmg", "client", "unblock", "--user", 0)
        wait_until("the old mount works again", lambda: old.run("rm", point / "before", check=False).returncode == 0)

    for rank in RANKS:
        cluster.control("kill", rank)
    cluster.control("up", DAOS_PROGRAMS=str(new.programs))
    cluster.wait_until_all_serve()
    for writer in writers:
        writer.compare(new)
    longest_seconds = max(writer.longest_seconds for writer in writers)
    print(f"passed, also after a crash of all engines; the slowest change took {longest_seconds:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/upgrade-test.sh",
        description=__doc__,
        epilog=f"A BUILD is a commit, which is built once in target/against, or a folder with {', '.join(PROGRAMS)} and {LIBRARY}.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--old", metavar="BUILD", default=RELEASE, help=f"default: the last release, {RELEASE}")
    parser.add_argument("--new", metavar="BUILD", help="default: DAOS_PROGRAMS, or the release build of this checkout")
    parser.add_argument("--firewall", action="store_true", help="drop all packets to the ports of the new engines' sockets")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the test mounts file systems; run it as root")
    new = programs_of(options.new or of_checkout("daos-engine", "daos-cli", "dfuse", "daos-s3"), PROGRAMS)
    old = programs_of(options.old, (*PROGRAMS, LIBRARY))
    if (old / "daos_engine").samefile(new / "daos_engine"):
        parser.error("the old and the new engine are the same file")
    if options.firewall:
        again = [sys.executable, __file__, "--old", str(old), "--new", str(new)]
        os.execvp("unshare", ["unshare", "--net", "sh", "-ec", FIREWALL, "sh", *again])
    print(f"old: {old}\nnew: {new}", flush=True)
    # Engines and mounts would outlive this process.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="daos-") as folder:
        cluster = MixedCluster(Path(folder, "engines"), old, new)
        try:
            upgrade(cluster)
        except Exception:
            print(cluster.logs(), file=sys.stderr)
            raise
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
