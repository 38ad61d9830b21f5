"""The engines' clocks jump by a year. That dropped all history, broke `--at` for good, and was not reported."""

import signal
import subprocess
import time
from datetime import UTC, datetime

import pytest
from cluster import Engine, wait_until

YEAR = 365 * 86400
# Targets aggregate history every five seconds.
AGED_SECONDS = 5.5
# Shifts the wall clock of engines by the seconds that a symbolic link names. Other programs and clocks stay as they are.
SHIM = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    char seconds[32] = "";
    if (!real)
        real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time);
    if (clock == CLOCK_REALTIME && !strcmp(program_invocation_short_name, "daos_engine") &&
        readlink(getenv("CLOCK_SHIFT"), seconds, sizeof seconds - 1) > 0)
        time->tv_sec += atol(seconds);
    return result;
}
"""


@pytest.fixture
def shift(folder, monkeypatch):
    """`shift(seconds)` sets how far the engines' clocks are ahead."""
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", folder / "shim.so", "-ldl"], input=SHIM, text=True, check=True)
    monkeypatch.setenv("LD_PRELOAD", str(folder / "shim.so"))
    monkeypatch.setenv("CLOCK_SHIFT", str(folder / "shift"))

    def set_shift(seconds, name="shift"):
        (folder / "next").symlink_to(str(seconds))
        (folder / "next").rename(folder / name)

    set_shift(0)
    return set_shift


@pytest.fixture
def lone(folder, shift):
    engine = Engine(folder / "engine", "--targets", "1", "--size", "1GiB")
    try:
        engine.start()
        yield engine
    finally:
        engine.stop()
        print(engine.logs())


class Versions:
    """A file, and a time of day for each of its versions."""

    def __init__(self, system):
        self.system, self.times = system, []
        system.run("dmg", "pool", "create", "--size", "512MiB", "tank")
        system.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
        self.write()
        self.write()

    def write(self):
        source = self.system.folder.parent / "file"
        source.write_text(str(len(self.times)))
        self.system.run("daos", "filesystem", "copy", source, "daos://tank/home/")
        time.sleep(0.4)
        self.times.append(datetime.now(UTC))
        time.sleep(0.4)

    def check(self):
        for version, moment in enumerate(self.times):
            to = f"/back-{time.monotonic_ns()}"
            self.system.run("daos", "filesystem", "restore", "daos://tank/home/file", "--to", to, "--at", moment.isoformat())
            assert self.system.run("daos", "filesystem", "cat", f"daos://tank/home{to}").stdout == str(version)
        listed = self.system.json("daos", "filesystem", "versions", "daos://tank/home/file")["versions"][0]["time"]
        assert abs(datetime.fromisoformat(listed) - self.times[-1]).total_seconds() < 30


def findings(system):
    return system.run("dmg", "system", "check", "--config", "/absent", check=False).stdout


def named(seconds):
    return f"the system's clock has jumped 365 days {'ahead' if seconds > 0 else 'back'}"


def confirm(system):
    assert "dmg system set-time" in findings(system)
    system.run("dmg", "system", "set-time")
    assert "jumped" not in findings(system)


def test_a_start_a_year_ahead_is_named_and_times_stay_right(lone, shift):
    versions = Versions(lone)
    lone.stop()
    shift(YEAR)
    lone.start()
    assert named(YEAR) in findings(lone) and named(YEAR) in lone.run("dmg", "system", "events").stdout
    assert "set the clocks that are wrong" in lone.run("dmg", "system", "set-time", check=False).stderr
    versions.write()
    shift(0)
    confirm(lone)
    lone.stop(signal.SIGKILL)
    lone.start()
    versions.check()
    assert "jumped" not in findings(lone)


@pytest.mark.slow
@pytest.mark.parametrize(("engines", "seconds"), [(1, -YEAR), (3, YEAR)])
def test_all_clocks_of_a_system_jump(shift, cluster, engines, seconds):
    cluster.start(engines, copies=engines // 3)
    versions = Versions(cluster)
    cluster.control("down")
    shift(seconds)
    cluster.control("up", engines)
    wait_until("the jump is named", lambda: named(seconds) in findings(cluster))
    versions.write()
    time.sleep(AGED_SECONDS)
    versions.check()
    shift(0)
    wait_until("the correction is named", lambda: named(-seconds) in findings(cluster))
    versions.write()
    confirm(cluster)
    versions.check()


@pytest.mark.slow
def test_one_clock_of_three_is_named_and_not_followed(shift, cluster, folder):
    cluster.start(3)
    versions = Versions(cluster)
    cluster.control("kill", 1)
    shift(YEAR, "one")
    cluster.control("start", 1, CLOCK_SHIFT=str(folder / "one"))
    wait_until("it is named", lambda: "engine 1 has jumped or drifted 365 days ahead" in findings(cluster))
    versions.write()
    versions.check()
    shift(0, "one")
    assert "jumped" not in findings(cluster)


@pytest.mark.slow
def test_epochs_that_an_older_release_has_left_in_the_future_get_the_time_of_day(lone, shift):
    lone.stop()
    shift(YEAR)
    lone.start()
    versions = Versions(lone)
    lone.stop()
    # Release 0.2.0 has no such file.
    (lone.folder / "system/clock").unlink()
    shift(0)
    lone.start()
    assert named(-YEAR) in findings(lone)
    confirm(lone)
    versions.times.clear()
    versions.write()
    versions.write()
    versions.check()


@pytest.mark.slow
def test_mounts_and_python_know_the_time_after_a_start_a_year_behind(lone, shift, daos):
    versions = Versions(lone)
    lone.stop()
    shift(-YEAR)
    lone.start()
    versions.write()
    versions.write()
    with lone.mounted("tank/home", "--at", versions.times[2].isoformat()) as root:
        assert (root / "file").read_text() == "2"
    with daos.connect(lone.folder).pool("tank") as pool:
        container = pool.open("home")
        epoch = container.create_snapshot()
        assert abs(container.time_of(epoch) - time.time()) < 30
        assert abs(container.epoch_at(time.time()) - epoch) < 30_000
        container.close()


def test_a_record_of_jumps_that_cannot_be_read_is_kept(engine):
    engine.stop()
    record, aside = engine.folder / "system/clock", engine.folder.parent / "clock"
    record.rename(aside)
    record.symlink_to(record)
    engine.start()
    assert "no history is dropped" in engine.run("dmg", "system", "check", check=False).stdout
    assert record.is_symlink()
    aside.rename(record)
    wait_until("it is read", lambda: "no history is dropped" not in engine.run("dmg", "system", "check", check=False).stdout)
