"""Counts the instructions that client and engine execute for one request of daos_perf. README.md explains the method."""

import json
import os
import platform
import statistics
import subprocess
import tempfile
import time
from collections import deque
from contextlib import ExitStack, suppress
from pathlib import Path

from builds import fail, run
from stepping import IO_URING_ENTER, SCHED_YIELD, Thread

SIDES = ("client", "engine")
WARM_UP_REQUESTS, REQUESTS = 5, 48
# A thread only polls once so many instructions in a row were at known addresses. They span many rounds of polling.
LEARNING_STEPS = 20_000
# Work has ended after so many instructions of the polling loop in a row: more than a whole round.
QUIET_STEPS = 1000
# No request takes as many.
STEPS_MAX = 2_000_000
DURABLE_WARM_UP_REQUESTS, DURABLE_REQUESTS = 3, 4
# How long a write and its flush may take.
DISK_SECONDS = 0.03


class Poller:
    """A thread that polls for messages. Its peer stands still while it runs, so it finds one message in each turn."""

    def __init__(self, thread: Thread) -> None:
        self.thread = thread
        self.polling: set[int] = set()

    def settle(self) -> None:
        """Finishes all work, and learns the addresses of the polling loop."""
        seen: set[int] = set()
        latest: deque[int] = deque(maxlen=LEARNING_STEPS // 2)
        known = 0
        while known < LEARNING_STEPS:
            address = self.thread.step()
            known = known + 1 if address in seen else 0
            seen.add(address)
            latest.append(address)
        self.polling = set(latest)

    def turn(self) -> int:
        """Handles one message. Returns the instructions from the first to the last one outside the polling loop."""
        if all(self.thread.step() in self.polling for _ in range(LEARNING_STEPS)):
            fail("client and engine do not take turns: one of them has found no message")
        last = 1
        for number in range(2, STEPS_MAX):
            if self.thread.step() not in self.polling:
                last = number
            elif number - last >= QUIET_STEPS:
                return last
        fail("client or engine does not return to its polling loop")


class Sleeper:
    """The target of an engine that takes its core for crowded. So it sleeps instead of polling, and each instruction is work."""

    def __init__(self, thread: Thread) -> None:
        self.thread = thread

    def crowd(self) -> None:
        """Lets its clock creep, and its yields take long, until it yields no more between its sleeps."""
        thread, sleeps = self.thread, 0
        for _ in range(STEPS_MAX):
            call = thread.next_system_call()
            if call == IO_URING_ENTER:
                if thread.enter_ring(0):
                    continue
                if (sleeps := sleeps + 1) == 4:
                    return
            elif call == SCHED_YIELD:
                thread.readings[time.CLOCK_MONOTONIC] += 200_000
                sleeps = 0
            thread.readings[time.CLOCK_MONOTONIC] += 5
            thread.step()
        fail("an engine does not stop polling")

    def turn(self) -> int:
        """Runs until it sleeps, and nothing wakes it. Returns the instructions."""
        for steps in range(STEPS_MAX):
            # The executor shares the core by time. With a clock that stands still, its idle task could run for ever.
            self.thread.readings[time.CLOCK_MONOTONIC] += 1
            if self.thread.next_system_call() != IO_URING_ENTER:
                self.thread.step()
            elif self.thread.enter_ring(int(DISK_SECONDS * 1e9)):
                # The disk is done at the same instruction in each run.
                time.sleep(DISK_SECONDS)
            else:
                return steps
        fail("an engine polls although its core should seem crowded")


def count_durable(programs: Path, copies: int, scratch: Path) -> dict[str, float]:
    """The instructions of all engines together for a durable update of 64 bytes, in a pool with so many copies."""
    _check_machine()
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=scratch))
        stack.callback(run, "scripts/cluster.sh", "down", "--dir", folder, DAOS_PROGRAMS=str(programs))
        run(
            "scripts/cluster.sh",
            "up",
            str(1 + copies),
            "--dir",
            folder,
            DAOS_PROGRAMS=str(programs),
            COPIES=str(copies),
            SIZE="2",
        )
        run(programs / "dmg", "pool", "create", "perf", "--size=256MiB", DAOS_DIR=folder)
        if copies:
            _wait_for_copies(programs, folder)
        # A new primary has too much to do to step through, until it has settled after 3 s.
        time.sleep(4)
        pids = [int(Path(folder, f"{rank}.pid").read_text()) for rank in range(1 + copies)]
        client = Poller(_hold_client(stack, programs, "kv-update-durable", folder))
        client.thread.run_until_open(f"/proc/{pids[0]}/")
        engines = [Sleeper(thread) for thread in _hold_engines(stack, pids)]
        threads = [client.thread, *(engine.thread for engine in engines)]
        readings = _read_clocks()
        for thread in threads:
            thread.stop_clocks(dict(readings))
        _share_core(stack, threads)
        for engine in engines:
            engine.crowd()

        def serve() -> int:
            return sum(iter(lambda: sum(engine.turn() for engine in engines), 0))

        for request in range(DURABLE_WARM_UP_REQUESTS):
            client.settle()
            serve()
            if request < 2:
                client.thread.readings[time.CLOCK_MONOTONIC] += 30_000
        counts = []
        for _ in range(DURABLE_REQUESTS):
            client.turn()
            counts.append(serve())
    return {"engines": _typical(counts)}


def count(programs: Path, case: str, scratch: Path) -> dict[str, float]:
    """The instructions of each side for a request of `case`, with 64 bytes and over shared memory."""
    _check_machine()
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=scratch))
        engine = _start(
            stack,
            programs / "daos_engine",
            "--dev",
            "--targets=1",
            "--fabric=local",
            "--size=2GiB",
            "--log=error",
            f"--dir={folder}",
        )
        while not Path(folder, "daos.json").exists():
            if engine.poll() is not None:
                fail(f"the engine of {programs} does not start")
            time.sleep(0.05)
        run(programs / "dmg", "pool", "create", "perf", "--size=1GiB", DAOS_DIR=folder)
        client = _hold_client(stack, programs, case, folder)
        # Once connected, daos_perf may run other cases whose names contain this one. It stores the keys of this case, waits for
        # the process of a raw echo, and reads the engine's processor time. Single requests of 64 bytes follow.
        client.run_until_wait()
        client.run_until_open(f"/proc/{engine.pid}/")
        pollers = [Poller(client), Poller(_hold_engines(stack, [engine.pid])[0])]
        readings = _read_clocks()
        for poller in pollers:
            poller.thread.stop_clocks(readings)

        _share_core(stack, [poller.thread for poller in pollers])
        for request in range(WARM_UP_REQUESTS):
            for poller in pollers:
                poller.settle()
            # Either may have stopped polling a ring that was quiet. It looks for a doorbell after 25 µs, and sleeps after 50.
            if request < 2:
                readings[time.CLOCK_MONOTONIC] += 30_000
        turns = [[poller.turn() for poller in pollers] for _ in range(REQUESTS)]
    return {side: _typical([turn[index] for turn in turns]) for index, side in enumerate(SIDES)}


def _wait_for_copies(programs: Path, folder: str) -> None:
    """The first resync has too many instructions to step through."""
    for _ in range(120):
        answer = subprocess.check_output([programs / "dmg", "-j", f"--dir={folder}", "pool", "query", "perf"])
        copies = json.loads(answer)["response"]["copies"]
        if copies.get("data_may_fail", copies["may_fail"]):
            return
        time.sleep(0.5)
    fail("the pool has not got its copy within a minute")


def _typical(counts: list[int]) -> float:
    """The mean of the middle half. Keys differ a little, and some turns include periodic work of the polling loop."""
    quarter = len(counts) // 4
    return statistics.fmean(sorted(counts)[quarter:-quarter])


def _start(stack: ExitStack, *command: str | Path) -> subprocess.Popen[bytes]:
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process


def _hold(stack: ExitStack, tid: int) -> Thread:
    thread = Thread(tid)
    stack.callback(thread.kill)
    return thread


def _check_machine() -> None:
    if platform.machine() != "x86_64":
        fail("instructions are counted on x86-64 only; choose other figures with --only")


def _read_clocks() -> dict[int, int]:
    return {clock: time.clock_gettime_ns(clock) for clock in (time.CLOCK_MONOTONIC, time.CLOCK_REALTIME)}


def _share_core(stack: ExitStack, threads: list[Thread]) -> None:
    # A step is much quicker if it wakes no other core.
    cores = os.sched_getaffinity(0)
    stack.callback(os.sched_setaffinity, 0, cores)
    for tid in (0, *(thread.tid for thread in threads)):
        os.sched_setaffinity(tid, {max(cores)})


def _hold_client(stack: ExitStack, programs: Path, case: str, folder: str) -> Thread:
    """Runs daos_perf until it connects."""
    # A millisecond is long enough for a clock that stands still. It keeps the measurement of limits short.
    options = ["--fabric=local", "--seconds=0.001", f"--scratch={folder}", f"--dir={folder}", "--pool=perf"]
    client = _hold(stack, _start(stack, programs / "daos_perf", f"--case={case}", *options).pid)
    client.run_until_open(f"{folder}/daos.json")
    return client


def _hold_engines(stack: ExitStack, pids: list[int]) -> list[Thread]:
    # The log of the stored keys is written at full speed meanwhile.
    time.sleep(1)
    targets = [_hold_engine(stack, pid) for pid in pids]
    # A thread that has found its core crowded sleeps instead of polling, for 20 ms. Its clock must not stop within those.
    time.sleep(0.1)
    return targets


def _hold_engine(stack: ExitStack, pid: int) -> Thread:
    """Stops the threads of the engine. Returns that of the target, which has worked most."""
    threads: dict[Thread, int] = {}
    for task in sorted(Path(f"/proc/{pid}/task").iterdir(), key=lambda task: int(task.name) != pid):
        # The workers of io_uring belong to the kernel, and come and go.
        with suppress(FileNotFoundError, ProcessLookupError):
            if not (task / "comm").read_text().startswith("iou-"):
                threads[_hold(stack, int(task.name))] = int((task / "schedstat").read_text().split()[0])
    return max(threads, key=lambda thread: threads[thread])
