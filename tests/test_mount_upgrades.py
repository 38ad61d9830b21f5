"""`dfuse --upgrade`: a mount is handed over to a new process, and no program notices.

DAOS_HANDOVERS sets the number of handovers of the long test. DAOS_KEEP_IMAGE=FILE makes a sample such as images/mount-1.bin.
"""

import errno
import fcntl
import json
import mmap
import os
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import mount_loads as loads
import pytest
from cluster import REPOSITORY, TIMEOUT_SECONDS, Engine, frozen, wait_until
from mounts import Home, state

only_write_back = pytest.mark.parametrize("home", ["write-back"], indirect=True)
USER = 41007


def attempt(system, *places, **options):
    done = system.run("dfuse", "--upgrade", "-j", *places, check=False, **options)
    answer = json.loads(done.stdout)
    response = answer["response"]
    assert (done.returncode, answer["status"], bool(answer["error"])) == ((1, 5, True) if response["failed"] else (0, 0, False))
    return response["mounts"]


def upgrade(home, root):
    [row] = attempt(home.engine, root)
    assert row["result"] == "upgraded", row
    assert row["pid"] == home.server(root) and Path(row["program"]).name == "dfuse"


def refusal(home, root):
    server = home.server(root)
    [row] = attempt(home.engine, root)
    assert row["result"] == "failed" and home.server(root) == server, row
    return row["reason"]


class Program:
    """The path by which a mount is started."""

    def __init__(self, home, folder):
        self.real, self.path = home.engine.programs / "dfuse", folder / "dfuse"
        self.restore()

    def restore(self):
        self.path.unlink(missing_ok=True)
        self.path.symlink_to(self.real)

    def script(self, text):
        self.path.unlink()
        self.path.write_text(f"#!/bin/sh\n{text}\n")
        self.path.chmod(0o755)

    def fails(self, fault, step):
        self.script(f'exec {sys.executable} {REPOSITORY}/tests/successor.py {self.real} {fault} {step} "$@"')


@pytest.fixture
def own_home(engine):
    """On an engine that the test may stop."""
    with ExitStack() as mounts:
        yield Home(engine, mounts, writes_back=True)


def test_all_that_is_open_stays(home, folder):
    program = Program(home, folder)
    root, other = home.mount(program=program.path), home.mount()
    # More names than one page of a listing has.
    count = 3 if "DAOS_KEEP_IMAGE" in os.environ else 1500
    home.output(root, f"mkdir -p a/b many; echo then >a/b/file; cd many; seq {count} | xargs touch; sync .")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    with ExitStack() as stack:
        file, gone = (stack.enter_context(open(root / name, "w+b", buffering=0)) for name in ("a/b/file", "gone"))
        past = stack.enter_context(open(root / ".snapshots/then/a/b/file", "rb"))
        file.write(b"x" * 10_000)
        gone.write(b"y" * 100_000)
        (root / "gone").unlink()
        memory = stack.enter_context(mmap.mmap(file.fileno(), 0))
        memory[:5] = b"first"
        names, snapshots = (stack.enter_context(os.scandir(root / name)) for name in ("many", ".snapshots"))
        listed, inode = [next(names).name], os.fstat(file.fileno()).st_ino
        shell = subprocess.Popen(["sh", "-c", "read _; echo here >made"], cwd=root / "a/b", stdin=subprocess.PIPE)
        fcntl.flock(file, fcntl.LOCK_EX)
        waiter = subprocess.Popen(["flock", root / "a/b/file", "true"])
        wait_until("it waits", lambda: state(root)["locks"] == 2)
        before = state(root)

        program.fails(f"copy:{os.environ.get('DAOS_KEEP_IMAGE', folder / 'image')}", "Restore")
        upgrade(home, root)
        program.restore()
        upgrade(home, root)

        after = state(root)
        assert (after["handovers"], after["pid"]) == (2, home.server(root)) and before["pid"] != after["pid"]
        assert [after[key] for key in ("open_files", "open_folders")] == [before[key] for key in ("open_files", "open_folders")]
        assert sorted([*listed, *(entry.name for entry in names)]) == sorted(map(str, range(1, count + 1)))
        assert [entry.name for entry in snapshots] == ["then"] and past.read() == b"then\n"
        assert os.pread(gone.fileno(), 200_000, 0) == b"y" * 100_000
        assert loads.is_refused(fcntl.flock, other / "a/b/file") and waiter.poll() is None
        file.write(b"end")
        memory[5:10] = b"later"
        memory.flush()
        assert (other / "a/b/file").read_bytes() == b"firstlater" + b"x" * 9990 + b"end"
        assert (root / "a/b/file").stat().st_ino == inode
        shell.communicate(b"\n")
        assert (other / "a/b/made").read_text() == "here\n"
    assert waiter.wait(TIMEOUT_SECONDS) == 0
    assert home.unmount(root) == 0


def test_a_reader_sees_what_another_mount_writes_after_the_handover(home):
    root, other = home.mount(), home.mount()
    (other / "file").write_bytes(b"a" * 20_000)
    with open(root / "file", "rb", buffering=0) as file:
        for letter in (b"b", b"c"):
            os.pread(file.fileno(), 20_000, 0)
            upgrade(home, root)
            with open(other / "file", "r+b") as writer:
                writer.write(letter * 20_000)
            assert os.pread(file.fileno(), 20_000, 0) == letter * 20_000


@only_write_back
def test_the_close_of_a_removed_file_frees_it(home):
    root = home.mount()

    def objects():
        return len(home.engine.run("daos", "object", "list", "tank", home.label).stdout.splitlines())

    empty = objects()
    with open(root / "file", "w+b", buffering=0) as file:
        file.write(bytes(100_000))
        (root / "file").unlink()
        upgrade(home, root)
        assert objects() > empty
    wait_until("its data has gone", lambda: objects() == empty)


@only_write_back
def test_a_signal_ends_a_wait_for_a_lock_during_and_after_a_handover(home, folder):
    program = Program(home, folder)
    root = home.mount(program=program.path)
    with open(root / "file", "wb") as file, ThreadPoolExecutor() as threads:
        fcntl.flock(file, fcntl.LOCK_EX)
        during, after = (subprocess.Popen(["flock", root / "file", "true"]) for _ in range(2))
        wait_until("both wait", lambda: state(root)["locks"] == 3)
        os.mkfifo(pipe := folder / "pipe")
        program.fails(f"copy:{pipe}", "Restore")
        upgraded = threads.submit(upgrade, home, root)
        # The successor waits for the reader of the pipe, and the old server for the successor.
        wait_until("the image is on its way", lambda: "wait_for_partner" in wchans(home.processes[root].pid))
        during.terminate()
        pipe.read_bytes()
        upgraded.result()
        assert during.wait(TIMEOUT_SECONDS) == -signal.SIGTERM and after.poll() is None
        after.terminate()
        assert after.wait(TIMEOUT_SECONDS) == -signal.SIGTERM


def wchans(keeper):
    children = Path(f"/proc/{keeper}/task/{keeper}/children").read_text().split()
    return [Path(f"/proc/{child}/wchan").read_text() for child in children]


def hand_over_under_load(engine, count, writes_back, *options, old_kernel=False):
    with ExitStack() as mounts:
        home = Home(engine, mounts, writes_back)
        mounts.callback(engine.run, "daos", "container", "destroy", "--force", "tank", home.label)
        root, other = home.mount(*options, old_kernel=old_kernel), home.mount()
        engine.run("daos", "container", "set-prop", "tank", home.label, "--properties", "history:none")
        with loads.under(loads.ALL, root, other):
            for _ in range(count):
                upgrade(home, root)
                # So leases are taken again.
                time.sleep(0.2)
        assert state(root)["handovers"] == count and home.unmount(root) == 0


def test_handovers_under_load(engine):
    hand_over_under_load(engine, 5, True)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["default", "write-back", "data threads", "old kernel"])
def test_many_handovers_under_load(engine, way):
    options = ["--data-threads", "2" if way == "data threads" else "0"]
    count = int(os.environ.get("DAOS_HANDOVERS", "15"))
    hand_over_under_load(engine, count, way != "default", *options, old_kernel=way == "old kernel")


@only_write_back
def test_the_old_program_goes_on_if_the_new_one_fails(home, folder):
    program = Program(home, folder)
    root, other = home.mount(program=program.path), home.mount()
    with loads.under([loads.appends, loads.locks, loads.mapping], root, other):
        program.path.unlink()
        assert f"cannot run {program.path}: No such file" in refusal(home, root)
        program.restore()
        program.script("exit 2")
        assert "needs release 0.4.0 or later" in refusal(home, root)
        program.fails("old", "Ready")
        assert "cannot read the state of release" in refusal(home, root)
        for step in ["Prepare", "Ready", "Restore", "Restored", "Go"]:
            program.fails("kill", step)
            assert "ended before it" in refusal(home, root)
        program.restore()
        upgrade(home, root)


@pytest.mark.slow
@only_write_back
def test_the_old_program_goes_on_if_the_new_one_hangs(home, folder):
    program = Program(home, folder)
    root, other = home.mount(program=program.path), home.mount()
    with loads.under([loads.appends, loads.locks], root, other):
        for step in ["Ready", "Restored", "Go"]:
            program.fails("hang", step)
            assert "s passed before" in refusal(home, root)
        program.restore()
        upgrade(home, root)


@pytest.mark.slow
@only_write_back
def test_a_failed_successor_does_not_take_the_handle_along(home, folder):
    """For a read of a copy it asks the services, which then take it for the handle's user."""
    home.output(home.mount(), "echo text >file; sync .")
    source, home.label = home.label, f"copy-{home.label}"
    home.engine.run("daos", "container", "mirror", "tank", source, "--to", f"tank/{home.label}")
    program = Program(home, folder)
    root = home.mount("--read-only", program=program.path)
    program.fails("kill", "Restored")
    refusal(home, root)
    # Longer than the grace of the handle, and shorter than the time between two hellos.
    time.sleep(8)
    assert (root / "file").read_text() == "text\n"


@pytest.mark.slow
@only_write_back
def test_a_stopped_keeper_is_given_up(home):
    root = home.mount()
    with frozen(home.processes[root]):
        assert "stopped or busy" in refusal(home, root)
    upgrade(home, root)
    assert state(root)["handovers"] == 1


@pytest.mark.parametrize("how", ["frozen", "stopped"])
def test_without_engines_the_handover_is_refused(own_home, how):
    home, engine = own_home, own_home.engine
    root = home.mount()
    with open(root / "file", "wb", buffering=0) as file:
        file.write(b"gathered")
        with ExitStack() as away:
            if how == "frozen":
                away.enter_context(frozen(engine.process))
            else:
                engine.stop()
                away.callback(engine.start)
            assert "engine" in refusal(home, root)
        file.write(b", and more")
        wait_until("a handover succeeds", lambda: attempt(engine, root)[0]["result"] == "upgraded")
        os.fsync(file.fileno())
    assert (home.mount() / "file").read_bytes() == b"gathered, and more"


def test_a_lost_change_is_still_reported(own_home):
    home, root = own_home, own_home.mount()
    # It starts before the file is open. A child that closes the file would wait for the frozen mount.
    evict = subprocess.Popen(["sh", "-c", "read _; dmg pool evict tank"], env=home.engine.environment, stdin=subprocess.PIPE)
    file = os.open(root / "file", os.O_WRONLY | os.O_CREAT)
    os.write(file, b"gathered")
    with home.frozen(root):
        evict.communicate(b"\n", TIMEOUT_SECONDS)
    upgrade(home, root)
    upgrade(home, root)
    for call in (os.fsync, os.close):
        with pytest.raises(OSError) as failure:
            call(file)
        assert failure.value.errno == errno.EIO
    # On a busy machine the file may have been stored before the mount was frozen.
    assert home.shell(root, "sync .").returncode != 0 or (root / "file").read_text() == "gathered"
    home.output(root, "echo text >new; sync .")


@pytest.mark.slow
def test_the_handles_are_the_successors(own_home):
    """They outlast the old server, and end with the new one."""
    home = own_home
    root, other = home.mount(), home.mount()
    with suppress(OSError), open(root / "file", "wb", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        upgrade(home, root)
        time.sleep(15)
        assert loads.is_refused(fcntl.flock, other / "file")
        os.kill(home.server(root), signal.SIGKILL)
        assert home.processes[root].wait(TIMEOUT_SECONDS) == -signal.SIGKILL
        wait_until("its lock has ended", lambda: not loads.is_refused(fcntl.flock, other / "file"), seconds=25)
    assert home.processes[root].returncode is not None


@only_write_back
def test_a_mount_keeps_its_container_its_moment_and_its_relative_paths(home):
    engine, writer = home.engine, home.mount()
    (writer / "file").write_text("then")
    home.output(writer, "sync .")
    engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    points = [writer.parent / f"{home.label} {number}" for number in range(2)]
    environment = {name: value for name, value in engine.environment.items() if name != "DAOS_DIR"}
    for point, how, variables in [
        (points[0], ["--dir", "engine", "--snapshot", "then"], {}),
        (points[1], ["--at", "now"], {"DAOS_DIR": "engine"}),
    ]:
        point.mkdir()
        engine.run("dfuse", *how, f"tank/{home.label}", point.name, cwd=point.parent, env={**environment, **variables})
        home.mounts.callback(engine.run, "umount", "--lazy", point)
    (writer / "file").write_text("later")
    engine.run("daos", "container", "set-prop", "tank", home.label, "--properties", f"label:{home.label}x")
    assert [row["result"] for row in attempt(engine, writer, *points)] == ["upgraded"] * 3
    assert [(point / "file").read_text() for point in [writer, *points]] == ["later", "then", "then"]


@only_write_back
def test_the_paths_of_its_command_line_may_have_gone(home, folder):
    environment = {name: value for name, value in home.engine.environment.items() if name != "DAOS_DIR"}
    home.output(folder, f"mkdir job mount; cp {home.engine.folder}/daos.json .")
    Program(home, folder)
    command = ("../dfuse", "--agent-file", "../daos.json", f"tank/{home.label}", "../mount")
    home.engine.run(*command, cwd=folder / "job", env=environment)
    try:
        for change in ["rmdir job", 'sed -i \'s/"system": *"/&other/; s/daos.sock/none/\' daos.json', "rm daos.json"]:
            home.output(folder, change)
            [row] = attempt(home.engine, folder / "mount")
            assert row["result"] == "upgraded", row
            home.output(folder, "echo text >mount/file")
    finally:
        home.engine.run("umount", "--lazy", folder / "mount")


@only_write_back
def test_a_program_on_its_own_mount_is_refused(home, folder):
    program = Program(home, folder)
    root = home.mount(program=program.path)
    home.output(folder, f"touch {root}/dfuse; ln -sf {root}/dfuse dfuse")
    assert "lies on this mount" in refusal(home, root)


@only_write_back
def test_keeper_and_command_may_be_in_different_pid_namespaces(home, folder):
    root = home.mount()
    assert "upgraded" in home.engine.run("unshare", "--pid", "--fork", "dfuse", "--upgrade", root).stdout
    (inner := folder / "inner").mkdir()
    command = ["unshare", "--pid", "--kill-child", "dfuse", "--foreground", f"tank/{home.label}", inner]
    with subprocess.Popen(command, env=home.engine.environment) as container:
        try:
            wait_until("it serves", lambda: os.path.ismount(inner))
            wait_until("it has a keeper", lambda: attempt(home.engine, inner)[0]["result"] != "left_alone")
            assert state(inner)["handovers"] == 1
        finally:
            home.engine.run("umount", "--lazy", inner)
            container.kill()


@only_write_back
def test_the_nodes_of_a_destroyed_snapshot_stop_no_handover(home):
    root = home.mount()
    home.output(root, "echo then >file; sync .")
    home.engine.run("daos", "container", "set-prop", "tank", home.label, "--properties", "history:none")
    home.engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "then")
    with open(root / ".snapshots/then/file", "rb", buffering=0):
        (root / "file").write_text("later")
        epoch = home.engine.json("daos", "container", "list-snaps", "tank", home.label)["snapshots"][0]["epoch"]
        home.engine.run("daos", "container", "destroy-snap", "tank", home.label, "--snap", "then")
        read = ["daos", "filesystem", "cat", "--epoch", epoch, f"daos://tank/{home.label}/file"]
        wait_until("its epoch has gone", lambda: home.engine.run(*read, check=False).returncode != 0)
        upgrade(home, root)
        upgrade(home, root)
    assert (root / "file").read_text() == "later"


@only_write_back
def test_two_commands_at_once_both_succeed(home):
    root = home.mount()
    with ThreadPoolExecutor() as threads:
        rows = list(threads.map(lambda _: attempt(home.engine, root, root)[0], range(2)))
    assert [row["result"] for row in rows] == ["upgraded"] * 2 and state(root)["handovers"] == 2


@only_write_back
@pytest.mark.parametrize("whom", ["keeper", "server", "both"])
def test_a_signal_unmounts_and_stores_everything(home, whom):
    root = home.mount()
    upgrade(home, root)
    (root / "file").write_text("gathered")
    keeper, server = home.processes[root], home.server(root)
    for pid in {"keeper": [keeper.pid], "server": [server], "both": [server, keeper.pid]}[whom]:
        os.kill(pid, signal.SIGTERM)
    wait_until("it is unmounted", lambda: str(root) not in Path("/proc/self/mounts").read_text())
    home._end(root)
    assert keeper.returncode == 0 and (home.mount() / "file").read_text() == "gathered"


@only_write_back
@pytest.mark.parametrize("whom", ["keeper", "server"])
def test_a_second_signal_ends_a_mount_with_open_files(home, whom):
    root = home.mount()
    pid = home.server(root) if whom == "server" else home.processes[root].pid
    folder = os.open(root, os.O_RDONLY)
    os.kill(pid, signal.SIGTERM)
    wait_until("it is unmounted", lambda: str(root) not in Path("/proc/self/mounts").read_text())
    assert os.listdir(folder) == []
    os.kill(pid, signal.SIGTERM)
    assert home.processes[root].wait(TIMEOUT_SECONDS) == 1
    os.close(folder)


@only_write_back
def test_the_server_ends_with_its_keeper(home):
    root = home.mount()
    upgrade(home, root)
    with suppress(ProcessLookupError), home.frozen(root):
        home.processes[root].kill()
        assert "not connected" in home.shell(root.parent, f"ls {root} || ls {root}").stderr


@only_write_back
def test_only_root_and_the_mounts_user_upgrade_it(home, folder):
    root = home.mount("--multi-user")
    subprocess.run(["cp", home.engine.programs / "dfuse", folder], check=True)
    as_user = {"user": USER, "group": USER, "check": False}
    done = home.engine.run(folder / "dfuse", "--upgrade", root, **as_user)
    assert done.returncode == 1 and "only root and the user who has mounted it" in done.stderr
    assert home.engine.run(folder / "dfuse", "--upgrade", "--all", **as_user).stdout == "you have no mount to upgrade\n"

    device = f"@dfuse/0:{os.minor(root.stat().st_dev)}/"
    [name] = {word for word in Path("/proc/net/unix").read_text().split() if word.startswith(device)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as caller, socket.socket(caller.family, caller.type) as imitation:
        os.seteuid(USER)
        try:
            caller.connect("\0" + name[1:])
            imitation.bind("\0" + device[1:] + "0")
            imitation.listen()
        finally:
            os.seteuid(0)
        with suppress(ConnectionError):
            caller.send(b'"Upgrade"')
            assert caller.recv(1000) == b""
        assert state(root)["handovers"] == 0
        upgrade(home, root)


def test_all_mounts_are_upgraded_and_those_without_a_keeper_are_listed(folder):
    """In a mount namespace without the mounts of other tests."""
    engine = Engine(folder / "engine")
    script = f"""umount --all --lazy --types fuse.dfuse
        mkdir old one two; exec 3<>/dev/fuse; mount -i -t fuse.dfuse -o fd=3,rootmode=40000,user_id=0,group_id=0 tank/old old
        trap 'umount --lazy --no-canonicalize {folder}/one {folder}/two' EXIT
        dfuse tank/home one 3>&-; dfuse --read-only tank/home two 3>&-
        dfuse --upgrade --all; ! dfuse --upgrade old"""
    try:
        engine.start()
        engine.run("dmg", "pool", "create", "--size", "1GiB", "tank")
        engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
        done = engine.run("unshare", "--mount", "sh", "-ec", script, cwd=folder)
    finally:
        engine.stop()
    results = [" ".join(line.split()[1:3]) for line in done.stdout.splitlines() if line.startswith("/")]
    assert results == ["tank/old left", "tank/home upgraded", "tank/home upgraded", "tank/old left"]
    assert done.stderr == "dfuse: mounts that were not upgraded: 1 of 1\n"


def test_wrong_command_lines_are_refused(shared_engine, folder):
    for words, code, text in [
        (["--upgrade"], 2, "either mount points or --all"),
        (["--upgrade", folder, "--all"], 2, "cannot be used with"),
        (["tank/home"], 2, "POOL/CONTAINER MOUNTPOINT"),
        (["--all"], 2, "--upgrade"),
        (["--write-back", "--upgrade", folder], 2, "cannot be used with"),
        (["--upgrade", folder], 1, "no mount of dfuse is there"),
        (["--upgrade", folder / "none"], 1, "No such file"),
    ]:
        done = shared_engine.run("dfuse", *words, check=False)
        assert done.returncode == code and text in done.stderr, words
