#!/usr/bin/env python3
"""Runs the checks of a finished dev build side by side. scripts/test.sh builds first, and then calls it.

A check is a Rust test binary, a script of ci/steps, or the tests of tests/. Each prints one line. A failed one shows the end of
its output, and all output stays in target/checks.
"""

import argparse
import contextlib
import enum
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from dataclasses import dataclass, replace
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
LOGS = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")) / "checks"
# A check that hangs has to fail, or nobody sees its output.
TIMEOUT_SECONDS = 2700
# With --full. On two cores the slow tests can take 45 minutes, and checks that only compute get no processor meanwhile.
LONG_TIMEOUT_SECONDS = 7200
CLEANUP_SECONDS = 60
LINES_SHOWN = 60
# pytest prints hundreds of these behind the reason of a failure.
DURATION = re.compile(r"[\d.]+s (setup|call|teardown) ")
# scripts/cluster.sh takes 256 ports. These blocks lie above those of tests/cluster.py, and below the ephemeral ports.
PORT_BLOCKS = range(30464, 32768, 256)


class Lane(enum.Enum):
    """How a check shares the machine."""

    # Needs processors, and no real clock. It gets the time that the others leave.
    COMPUTES = enum.auto()
    # Has real processes or timers, and mostly waits for them.
    WAITS = enum.auto()
    # Loads the machine so much that deadlines of other checks would pass, or needs it quiet.
    # It runs when those that wait have ended.
    ALONE = enum.auto()


@dataclass(frozen=True)
class Check:
    """A command that has to end with exit code 0."""

    name: str
    lane: Lane
    command: tuple[str, ...]
    folder: Path = REPOSITORY


def step(script: str, lane: Lane, *arguments: str) -> Check:
    """A script of ci/steps."""
    return Check(" ".join([script.split("-", 1)[1], *arguments]), lane, (f"ci/steps/{script}.sh", *arguments))


# Within a lane the longest come first, so that the lanes end together.
DEFAULT = [
    Check("tests/", Lane.WAITS, ("scripts/pytest.sh", "--numprocesses=2", "--durations=0", "-m", "not slow")),
    step("34-copies", Lane.WAITS),
    step("32-python", Lane.WAITS),
    step("10-quickstart", Lane.WAITS),
    step("30-sim", Lane.COMPUTES, "cluster"),
    step("30-sim", Lane.COMPUTES, "canaries"),
    step("30-sim", Lane.COMPUTES, "membership"),
    step("30-sim", Lane.COMPUTES, "engine"),
    step("30-sim", Lane.COMPUTES, "mounts"),
    step("30-sim", Lane.COMPUTES, "sharing"),
    step("30-sim", Lane.COMPUTES, "history"),
    step("30-sim", Lane.COMPUTES, "accounting"),
    step("30-sim", Lane.COMPUTES, "rogue"),
    step("30-sim", Lane.COMPUTES, "disks"),
]
SLOW = ("scripts/pytest.sh", "--numprocesses=2", "--durations=0", "-m", "slow")
FULL = [
    # In two parts, which run side by side.
    Check("tests/ slow a-i", Lane.WAITS, (*SLOW, "--ignore-glob=tests/test_[!a-i]*")),
    Check("tests/ slow j-z", Lane.WAITS, (*SLOW, "--ignore-glob=tests/test_[a-i]*")),
    step("41-packages", Lane.WAITS),
    step("37-cluster", Lane.WAITS),
    step("43-guide", Lane.WAITS),
    step("44-data-threads", Lane.WAITS),
    step("38-programs", Lane.WAITS),
    step("39-c-programs", Lane.WAITS),
    step("35-soak", Lane.WAITS),
    step("33-examples", Lane.WAITS),
    step("36-chaos", Lane.ALONE),
    step("42-page", Lane.ALONE),
    step("40-bench", Lane.ALONE),
]
# These are long and seldom fail, so the others report first.
FULL_LAST = [step("49-fuzz", Lane.COMPUTES), step("30-sim", Lane.COMPUTES, "more"), step("50-asan", Lane.COMPUTES)]
DOCUMENTATION = Check("examples in documentation", Lane.COMPUTES, ("cargo", "test", "--workspace", "--quiet", "--doc"))
ALL_SEEDS = {"DAOS_ALL_SEEDS": "1"}
# Some random tests have their own variables.
FEW_SEEDS = {
    "UMEM_CRASH_SEEDS": "5",
    "VOS_CRASH_RUNS": "3",
    "VOS_MODEL_RUNS": "24",
    "VOS_SLICE_RUNS": "4",
    "VOS_SPACE_ROUNDS": "20",
}
# Sources of the test binaries that use the real clock.
REAL_TIME = (
    *("bench/", "engine/", "client/src/", "client/threads/", "client/dfuse/"),
    *("xstream/devices/", "xstream/local/", "xstream/network/", "xstream/ofi/", "xstream/secure/"),
    *("xstream/socket/", "xstream/uring/"),
)
ALONE_TESTS = (
    # It takes the memory after two rounds as its baseline. Beside other processes, libfabric's pools fill only later.
    "xstream/ofi/tests/deaths.rs",
    # It measures processor time, which other processes inflate through the caches and the host.
    "bench/tests/pauses.rs",
)
# It makes loop devices, so --quick leaves it out.
ROOT_TEST = "xstream/devices/tests/page_cache.rs"
# They count their peers. A process of another check may still call the free port that one of their endpoints gets.
COUNT_PEERS = ("xstream/network/tests/", "xstream/ofi/tests/", "xstream/secure/tests/", "xstream/socket/tests/")
OWN_NETWORK = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


def without_slow(checks: list[Check]) -> list[Check]:
    """The same test binaries, which skip the tests of ci/slow.txt, without those that need the machine for themselves."""
    slow: dict[str, list[str]] = {}
    for line in (REPOSITORY / "ci/slow.txt").read_text().splitlines():
        if line and not line.startswith("#"):
            source, test = line.split()
            slow.setdefault(source, []).append(test)
    by_name = {check.name: check for check in checks}
    for source, tests in slow.items():
        if source not in by_name:
            sys.exit(f"checks: ci/slow.txt names {source}, which is no test binary")
        command = by_name[source].command
        listed = subprocess.run([*command, "--list"], stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
        if unknown := [test for test in tests if f"{test}: test" not in listed]:
            sys.exit(f"checks: ci/slow.txt names tests that {source} does not have: {', '.join(unknown)}")
        by_name[source] = replace(by_name[source], command=(*command, "--exact", *(f"--skip={test}" for test in tests)))
    return [check for check in by_name.values() if check.name not in ALONE_TESTS]


def rust_tests() -> list[Check]:
    """One check for each test binary of the workspace, the largest first."""
    command = ["cargo", "build", "--quiet", "--workspace", "--lib", "--bins", "--tests", "--message-format=json"]
    messages = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True, check=True).stdout
    # --quick needs no root.
    has_namespaces = subprocess.run([*OWN_NETWORK, "true"], stderr=subprocess.DEVNULL, check=False).returncode == 0
    checks = []
    for message in map(json.loads, messages.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            folder = Path(message["manifest_path"]).parent
            source = Path(message["target"]["src_path"]).relative_to(REPOSITORY)
            lane = Lane.WAITS if str(source).startswith(REAL_TIME) else Lane.COMPUTES
            lane = Lane.ALONE if str(source) in ALONE_TESTS else lane
            apart = OWN_NETWORK if has_namespaces and str(source).startswith(COUNT_PEERS) else ()
            checks.append(Check(str(source), lane, (*apart, message["executable"]), folder))
    if not checks:
        sys.exit("checks: cargo has named no test binary")
    return sorted(checks, key=lambda check: -os.path.getsize(check.command[-1]))


class Runner:
    """Runs checks in process groups of their own, and ends those when it is interrupted."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.running: set[subprocess.Popen[bytes]] = set()
        self.free_ports = list(PORT_BLOCKS)
        self.interrupted = False

    def run(self, check: Check) -> bool:
        """Runs one check, and prints how it ended."""
        log = LOGS / f"{check.name.strip('/').replace('/', '-').replace(' ', '-')}.log"
        # Not `nice`: a process that wakes up preempts only the idle class at once, and waits for the time slice of any other.
        idle = ("chrt", "--idle", "0") if check.lane is Lane.COMPUTES else ()
        seconds = LONG_TIMEOUT_SECONDS if "DAOS_ALL_SEEDS" in os.environ else TIMEOUT_SECONDS
        # `timeout` makes the process group, and passes signals on to all of it.
        command = ["timeout", "--verbose", f"--kill-after={CLEANUP_SECONDS}", str(seconds), *idle, *check.command]
        begun = time.monotonic()
        with self.lock, log.open("wb") as output:
            if self.interrupted:
                return False
            ports = self.free_ports.pop()
            environment = {**os.environ, "FIRST_PORT": str(ports)}
            process = subprocess.Popen(
                command, cwd=check.folder, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
            self.running.add(process)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        passed = process.returncode == 0
        times = f"{time.monotonic() - begun:5.0f} s {usage.ru_utime + usage.ru_stime:5.0f} s CPU"
        with self.lock:
            self.running.remove(process)
            self.free_ports.insert(0, ports)
            print(f"{'ok' if passed else 'FAILED':6} {times}  {check.name}", flush=True)
            if not passed and not self.interrupted:
                lines = [line for line in log.read_text(errors="replace").splitlines() if not DURATION.match(line)]
                print(*(f"    {line}" for line in lines[-LINES_SHOWN:]), f"    (all of it: {log})", sep="\n", flush=True)
        return passed

    def interrupt(self) -> None:
        """Ends the checks that run, which clean up after themselves, and starts no other."""
        with self.lock:
            self.interrupted = True
            for process in self.running:
                # Not `terminate`, which would reap the process that another thread waits for.
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process.pid, signal.SIGTERM)


def run_all(checks: list[Check]) -> list[str]:
    """Runs the lanes, and returns the names of the checks that have failed."""
    runner, cores = Runner(), len(os.sched_getaffinity(0))
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: runner.interrupt())
    widths = {Lane.COMPUTES: min(cores, 4), Lane.WAITS: min(cores + 1, 4), Lane.ALONE: 1}
    assert sum(widths.values()) <= len(PORT_BLOCKS)
    outcomes: dict[Future[bool], Check] = {}
    with contextlib.ExitStack() as stack:
        for lane, width in widths.items():
            if lane is Lane.ALONE:
                list(as_completed(outcome for outcome, check in outcomes.items() if check.lane is Lane.WAITS))
            pool = stack.enter_context(ThreadPoolExecutor(width))
            outcomes |= {pool.submit(runner.run, check): check for check in checks if check.lane is lane}
    if runner.interrupted:
        sys.exit("checks: interrupted")
    return [check.name for outcome, check in outcomes.items() if not outcome.result()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    extent = parser.add_mutually_exclusive_group()
    extent.add_argument("--quick", action="store_true", help="only the Rust tests that need no root")
    extent.add_argument("--full", action="store_true", help="also all seeds, and the long checks")
    parser.add_argument("names", nargs="*", help="only the checks whose name contains one of these")
    options = parser.parse_args()

    steps = [] if options.quick else FULL + DEFAULT if options.full else DEFAULT
    for variable, value in (ALL_SEEDS if options.full else FEW_SEEDS).items():
        os.environ.setdefault(variable, value)
    checks = [*steps, *(rust_tests() if options.full else without_slow(rust_tests())), DOCUMENTATION]
    checks += FULL_LAST if options.full else []
    checks = [check for check in checks if not (options.quick and check.name == ROOT_TEST)]
    for name in options.names:
        if not any(name in check.name for check in checks):
            parser.error(f"no check is called {name!r}; there are: {', '.join(check.name for check in checks)}")
    checks = [check for check in checks if not options.names or any(name in check.name for name in options.names)]
    LOGS.mkdir(parents=True, exist_ok=True)
    failed = run_all(checks)
    if failed:
        print(f"failed: {', '.join(failed)}")
    print(f"checks: {len(checks) - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
