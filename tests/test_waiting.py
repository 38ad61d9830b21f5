"""Clients waited in silence for minutes when their engine was gone, and then named only an address."""

import errno
import os
import signal
import socket
import sys
import threading
import time

import pytest
from cluster import programs

CONNECT_THROUGH_C = """
import ctypes, sys
library, pool = ctypes.CDLL(sys.argv[1]), ctypes.c_uint64()
print(library.daos_init() or library.daos_pool_connect2(b"tank", None, 2, ctypes.byref(pool), None, None))
"""


def test_a_command_ends_at_its_time_limit_and_names_the_engine(engine):
    def error(limit):
        return engine.run(
            "daos", "pool", "list", check=False, env={**engine.environment, "DAOS_TIMEOUT": limit}, timeout=30
        ).stderr

    assert all("whole seconds" in error(limit) for limit in ("0", "soon", "-1"))
    assert error(str(2**64 - 1)) == ""
    engine.stop(signal.SIGKILL)
    assert "has waited for engine 0" in error("1")


@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGSTOP, signal.SIGKILL])
def test_a_command_says_that_it_waits(engine, how):
    engine.process.send_signal(how)
    # On a busy machine its threads go on serving until one of them has taken the signal.
    os.waitid(os.P_PID, engine.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    done = engine.run("dmg", "pool", "list", check=False, env={**engine.environment, "DAOS_TIMEOUT": "8"}, timeout=30)
    assert done.stderr.count("dmg: still waiting for engine 0") == 1, done


@pytest.mark.slow
def test_a_mount_names_the_engine_of_its_data(cluster, folder, monkeypatch):
    cluster.start(4)
    cluster.run("dmg", "pool", "create", "--size", "256MiB", "--ranks", 3, "tank")
    cluster.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    monkeypatch.setenv("DFUSE_LOG_SOCKET", str(folder / "log"))
    monkeypatch.setenv("DAOS_TIMEOUT", "10")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log, cluster.mounted("tank/home") as root:
        log.bind(str(folder / "log"))
        log.settimeout(9)
        (root / "file").write_text("its lease is renewed while the mount is idle")
        assert os.listdir(root) == ["file"]
        with pytest.raises(TimeoutError):
            print(log.recv(1000))
        cluster.control("freeze", 3)
        assert cluster.run("mkdir", root / "new", check=False, timeout=40).returncode == 1
        assert b"still waiting for engine 3" in log.recv(1000)
        cluster.control("thaw", 3)


@pytest.mark.slow
def test_python_has_a_time_limit_for_objects_too(engine, daos, capfd):
    with pytest.raises(ValueError, match="above 0"):
        daos.connect(engine.folder, timeout=0)
    engine.run("daos", "container", "create", "tank", "box")
    store = daos.connect(engine.folder, timeout=8).pool("tank").open("box").kv(1)
    store["key"] = b"value"
    engine.process.send_signal(signal.SIGSTOP)
    os.waitpid(engine.process.pid, os.WUNTRACED)
    begun = time.monotonic()
    with pytest.raises(OSError, match="has waited for engine 0") as raised:
        store["key"]
    engine.process.send_signal(signal.SIGCONT)
    assert time.monotonic() - begun < 15, "the look at the pool map took another time limit"
    assert raised.value.errno == errno.ETIMEDOUT and "still waiting for engine 0" in capfd.readouterr().err


@pytest.mark.slow
def test_the_wait_for_an_engine_that_starts_is_told_and_limited(shared_engine, folder, daos):
    """It was silent, and took 30 s whatever the time limit."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as starting:
        starting.bind(str(folder / "daos.sock"))
        starting.listen()
        environment = {**shared_engine.environment, "DAOS_TIMEOUT": "7"}
        done = shared_engine.run("dmg", "pool", "list", "--dir", folder, check=False, env=environment, timeout=20)
        assert done.stderr.count("still waiting") == 1 and "does not serve yet" in done.stderr, done
        begun = time.monotonic()
        with pytest.raises((OSError, daos.DaosError), match="does not serve yet"):
            daos.connect(folder, timeout=0.5)
        assert time.monotonic() - begun < 20


@pytest.mark.slow
def test_c_names_a_wrong_time_limit_and_a_silent_engine(engine):
    def error(limit):
        environment = {**engine.environment, "DAOS_TIMEOUT": limit}
        done = engine.run(sys.executable, "-c", CONNECT_THROUGH_C, programs() / "libdaos_capi.so", env=environment, timeout=30)
        assert int(done.stdout) < 0, done
        return done.stderr

    assert "whole seconds" in error("30s")
    engine.process.send_signal(signal.SIGSTOP)
    assert "still waiting for engine 0" in error("8")


@pytest.mark.slow
def test_a_command_waits_for_its_key(cluster):
    """It failed after 2 s, whatever its time limit."""
    cluster.start(3)
    cluster.control("freeze", 1)
    thawing = threading.Timer(10, cluster.control, ["thaw", 1])
    thawing.start()
    done = cluster.run("dmg", "pool", "list", "--dir", cluster.folder / "1", check=False)
    thawing.join()
    assert done.returncode == 0 and "still waiting for engine 1 on this node" in done.stderr, done
