"""An engine that cannot work says the true reason, at once."""

import ctypes
import errno
import json
import struct
import subprocess

import pytest
from cluster import wait_until
from configured import Configured

# The numbers of io_uring's system calls are the same on all architectures.
SETUP, ENTER, REGISTER = 425, 426, 427
KILL, ERRNO, ALLOW = 0x80000000, 0x00050000, 0x7FFF0000
NOT_FORMATTED = 1013


def seccomp(call, action):
    """A `preexec_fn` that makes the child's system call `call` end with `action`."""
    load_number, jump_if_equal, give = 0x20, 0x15, 0x06
    program = [(load_number, 0, 0, 0), (jump_if_equal, 0, 1, call), (give, 0, 0, action), (give, 0, 0, ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in program))
    prctl = ctypes.CDLL(None).prctl

    def install():
        set_no_new_privs, set_seccomp, mode_filter = 38, 22, 2
        assert prctl(set_no_new_privs, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
        assert prctl(set_seccomp, ctypes.c_ulong(mode_filter), struct.pack("HP", len(program), ctypes.addressof(code))) == 0

    return install


@pytest.fixture
def private(folder):
    """An engine whose programs share a mount namespace of their own."""
    command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", "echo && exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"\n"
        yield Configured(folder, ["nsenter", "--mount", f"--target={holder.pid}"])


def assert_all_say(node, reason, **options):
    """The start, `--check`, `dmg system check` and `dmg system init` give the reason, and nothing is stored."""
    said = node.refused("daos_engine", "--dev", "--targets", "1", "--size", "1GiB", **options)
    assert reason in said and said.count("\n") == 1 and not node.folder.exists()
    for said in (
        node.refused_start("--check", **options),
        node.refused("dmg", "system", "check", "--config", node.file, **options),
    ):
        assert any(line.startswith("wrong") and reason in line for line in said.splitlines()), said
    init = ["--force", "--output", node.file, "--storage", node.folder, "--size", "2GiB"]
    assert reason in node.run("dmg", "system", "init", *init, **options).stdout


@pytest.mark.parametrize(
    ("call", "action", "reason"),
    [
        (SETUP, ERRNO | errno.EPERM, "a seccomp filter forbids it"),
        (SETUP, ERRNO | errno.ENOSYS, "a seccomp filter forbids it"),
        (SETUP, KILL, "a seccomp filter forbids it"),
        (REGISTER, ERRNO | errno.EPERM, "a seccomp filter forbids it"),
        (ENTER, ERRNO | errno.EPERM, "a seccomp filter forbids it"),
        (SETUP, ERRNO | errno.ENOMEM, "no memory for a ring"),
        # The kernel's list of operations stays empty, as if it had none of them.
        (REGISTER, ERRNO | 0, "MkDirAt; use Linux 5.15 or newer"),
    ],
)
def test_io_uring_is_refused_with_its_reason(folder, call, action, reason):
    """`--check` said "ok", and the engine aborted with "kernel too old"."""
    assert_all_say(Configured(folder), reason, preexec_fn=seccomp(call, action))


def test_a_filter_that_allows_io_uring_is_no_obstacle(folder):
    node, unused_call = Configured(folder), 100_000
    node.run("daos_engine", "--config", node.file, "--check", preexec_fn=seccomp(unused_call, KILL))


def test_the_kernels_switch_is_named(private, folder):
    """The setting is global. So the programs see a copy of it, and a filter gives the kernel's answer."""
    (folder / "kernel").mkdir()
    (folder / "kernel/io_uring_disabled").write_text("2\n")
    private.run("mount", "--bind", folder / "kernel", "/proc/sys/kernel")
    assert_all_say(private, "kernel.io_uring_disabled is 2", preexec_fn=seccomp(SETUP, ERRNO | errno.EPERM))


def test_too_little_locked_memory_is_named(folder):
    limited = ["prlimit", "--memlock=65536", "setpriv", "--bounding-set=-sys_resource", "--inh-caps=-sys_resource"]
    assert_all_say(Configured(folder, limited), "65536 bytes of locked memory are allowed")


def test_check_sees_a_folder_that_the_engine_refuses(folder):
    node = Configured(folder)
    node.folder.mkdir()
    for name, reason in ("thesis.tex", "not DAOS storage"), ("superblock.json", "the superblock is damaged"):
        (node.folder / name).write_text("years of work")
        assert reason in node.refused_start("--check") and reason in node.refused_start()


def test_a_failed_format_says_why_and_can_be_repeated(private):
    """A small disk gave "exists already". Then every command waited a minute, and said "the engine is starting"."""
    node = private
    node.folder.mkdir()
    node.run("mount", "-t", "tmpfs", "-o", "size=64m,nr_inodes=1000,mode=755", "small", node.folder)
    with node.running():
        listing = ("ls", "-A", "--ignore=audit", node.folder)
        before = node.run(*listing).stdout
        assert "run dmg storage format" in node.refused("dmg", "pool", "list")

        def fails_with(reason):
            answer = json.loads(node.run("dmg", "-j", "storage", "format", check=False).stdout)
            assert answer["status"] == errno.ENOSPC and reason in answer["error"] and "exists" not in answer["error"]
            assert node.run(*listing).stdout == before
            for command in "dmg pool create tank", "daos container list tank", "dmg system check --config /absent":
                said = node.refused(*command.split())
                assert "not formatted" in said and reason in said and "mgmt_svc_replicas" not in said

        fails_with("the disk is too small: 1.00 GiB are asked for")
        assert "the disk is too small" in node.refused_start("--check")
        # This time the format fails halfway: there is an inode for the folder of pools, and none for the superblock.
        inodes = int(node.run("df", "--output=iused", node.folder).stdout.split()[1])
        node.run("mount", "-o", f"remount,size=2g,nr_inodes={inodes + 1}", node.folder)
        fails_with("superblock.json: No space left")
        node.run("mount", "-o", "remount,nr_inodes=1000", node.folder)
        node.run("dmg", "storage", "format")
        assert "exists already" in node.refused("dmg", "storage", "format")
        node.run("mount", "-o", "remount,size=1m", node.folder)
        assert "no space" in node.refused("dmg", "pool", "create", "--size", "64MiB", "tank")
        node.run("mount", "-o", "remount,size=2g", node.folder)
        node.run("dmg", "pool", "create", "--size", "64MiB", "tank")


@pytest.mark.slow
def test_clients_pass_over_an_engine_that_is_not_formatted(cluster):
    """They stayed with such an engine for a minute, although the others served."""
    cluster.start(3)

    def pool_list(*wiped):
        for rank in wiped:
            cluster.control("kill", rank)
            engine = ["daos_engine", "--config", cluster.folder / f"{rank}.yml"]
            cluster.run(*engine, "--clear")
            (cluster.folder / f"{rank}/daos.json").unlink()
            engines.append(subprocess.Popen(engine, env=cluster.environment))
            wait_until("the engine answers", (cluster.folder / f"{rank}/daos.json").exists)
        return json.loads(cluster.run("dmg", "-j", "--dir", cluster.folder / "0", "pool", "list", check=False).stdout)["status"]

    engines = []
    try:
        assert pool_list(0) == 0
        assert pool_list(1, 2) == NOT_FORMATTED
    finally:
        for engine in engines:
            engine.terminate()
            engine.wait()


def test_an_engine_without_a_secret_says_why_it_gives_no_key(engine):
    assert "secret_file" in engine.run("dmg", "user", "add", "root", check=False).stderr


@pytest.mark.slow
def test_a_forced_format_says_how_to_empty_a_stopped_engine(engine):
    engine.stop()
    assert "--clear" in engine.run("dmg", "storage", "format", "--force", check=False).stderr
