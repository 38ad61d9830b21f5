"""Runs a thread of a child process one instruction at a time, with ptrace(2). Linux on x86-64 only."""

import ctypes
import os
import signal
import time
from pathlib import Path

PEEK_USER, POKE_DATA, POKE_USER, CONTINUE, SINGLE_STEP, SYSCALL, SEIZE, INTERRUPT = 3, 5, 6, 7, 9, 24, 0x4206, 0x4207
KILL_WITH_TRACER = 1 << 20
WAIT_FOR_THREADS = 0x40000000
# Offsets in `struct user_regs_struct`.
R8, RAX, RDX, RSI, RDI, ORIG_RAX, RIP, RSP = 72, 80, 96, 104, 112, 120, 128, 152
SCHED_YIELD, WAIT4, OPENAT, IO_URING_ENTER = 24, 61, 257, 426
SYSTEM_CALL = b"\x0f\x05"
BREAKPOINT = b"\xcc"
# `rep movsb` and `rep stosb`, with which libc copies and fills large blocks.
REPEATED_BYTES = (b"\xf3\xa4", b"\xf3\xaa")

_ptrace = ctypes.CDLL(None, use_errno=True).ptrace
_ptrace.argtypes, _ptrace.restype = [ctypes.c_long] * 4, ctypes.c_long


class Thread:
    """A thread that runs only when it is told to."""

    def __init__(self, tid: int) -> None:
        self.tid = tid
        self._request(SEIZE, 0, KILL_WITH_TRACER)
        self._resume(INTERRUPT)
        self.address = 0
        self.clock_gettime = 0
        self.readings: dict[int, int] = {}
        self.is_system_call = {0: False}

    def run_until_open(self, prefix: str) -> None:
        """Runs at full speed, until the thread opens a path that begins with `prefix`."""
        wanted = prefix.encode()
        while self._register(ORIG_RAX) != OPENAT or self._read(self._register(RSI), len(wanted)) != wanted:
            self._resume(SYSCALL)

    def run_until_wait(self) -> None:
        """Runs at full speed, until the thread waits for a child process."""
        while self._register(ORIG_RAX) != WAIT4:
            self._resume(SYSCALL)

    def stop_clocks(self, readings: dict[int, int]) -> None:
        """Steps see these nanoseconds, by the ID of the clock. Any other clock stays at its first reading."""
        self.clock_gettime, self.readings = _clock_gettime_in(self.tid), readings

    def step(self) -> int:
        """Executes one instruction, and returns the address of the next. A system call or a reading of a clock is one."""
        before = self.address
        # An instruction with a `rep` prefix traps after each repetition.
        while self.address == before:
            if before == self.clock_gettime:
                self._answer_clock()
            else:
                self._resume(SINGLE_STEP)
            self.address = self._register(RIP)
            if self.address == before and self._read(before, 2) in REPEATED_BYTES:
                self._run_to(before + 2)
        return self.address

    def next_system_call(self) -> int | None:
        """Its number, if the next instruction is one."""
        if self.address not in self.is_system_call:
            self.is_system_call[self.address] = self._read(self.address, 2) == SYSTEM_CALL
        return self._register(RAX) if self.is_system_call[self.address] else None

    def enter_ring(self, patience_ns: int) -> bool:
        """Steps through `io_uring_enter`. If that waits in vain, the thread stays before it, and the result is false."""
        address, arguments = self.address, self._register(R8)
        if not (self._register(RDX) and arguments):
            self.step()
            return True
        limit = int.from_bytes(self._read(arguments + 16, 8), "little")
        self._request(POKE_DATA, limit, 0)
        self._request(POKE_DATA, limit + 8, patience_ns)
        while True:
            self.step()
            if (result := self._register(RAX)) == 0:
                return True
            # A call that has submitted entries does not say how its wait has ended.
            for register, value in (RAX, IO_URING_ENTER), (RSI, 0), (RIP, address):
                self._request(POKE_USER, register, value)
            self.address = address
            if result < 0:
                return False

    def kill(self) -> None:
        """Kills the whole process, and reaps this thread. The main thread must come last."""
        try:
            os.kill(self.tid, signal.SIGKILL)
            while os.WIFSTOPPED(os.waitpid(self.tid, WAIT_FOR_THREADS)[1]):
                pass
        except (ProcessLookupError, ChildProcessError):
            pass  # It had ended by itself.

    def _run_to(self, address: int) -> None:
        """Runs at full speed to a breakpoint, which no other thread may meet."""
        code = self._read(address, 8)
        self._request(POKE_DATA, address, int.from_bytes(BREAKPOINT + code[1:], "little", signed=True))
        while self._register(RIP) != address + 1:
            self._resume(CONTINUE)
        self._request(POKE_DATA, address, int.from_bytes(code, "little", signed=True))
        self._request(POKE_USER, RIP, address)
        self.address = address

    def _answer_clock(self) -> None:
        """Returns from `clock_gettime` with the time at which that clock stands."""
        clock, result, stack = ctypes.c_int(self._register(RDI)).value, self._register(RSI), self._register(RSP)
        seconds, nanoseconds = divmod(self.readings.setdefault(clock, time.clock_gettime_ns(clock)), 10**9)
        self._request(POKE_DATA, result, seconds)
        self._request(POKE_DATA, result + 8, nanoseconds)
        for register, value in (RAX, 0), (RIP, int.from_bytes(self._read(stack, 8), "little")), (RSP, stack + 8):
            self._request(POKE_USER, register, value)

    def _resume(self, request: int) -> None:
        self._request(request, 0, 0)
        status = os.waitpid(self.tid, WAIT_FOR_THREADS)[1]
        if not os.WIFSTOPPED(status) or os.WSTOPSIG(status) not in (signal.SIGTRAP, signal.SIGCHLD, signal.SIGWINCH):
            raise ChildProcessError(f"thread {self.tid} has ended or got a signal (wait status {status:#x})")

    def _register(self, offset: int) -> int:
        return int(_ptrace(PEEK_USER, self.tid, offset, 0))

    def _read(self, address: int, length: int) -> bytes:
        with open(f"/proc/{self.tid}/mem", "rb", buffering=0) as memory:
            return os.pread(memory.fileno(), length, address)

    def _request(self, request: int, address: int, data: int) -> None:
        if _ptrace(request, self.tid, address, data) != 0:
            raise OSError(f"ptrace of thread {self.tid} has failed: {os.strerror(ctypes.get_errno())}")


def _clock_gettime_in(tid: int) -> int:
    """The address of that function. All processes have the same vDSO, each at its own place."""

    def vdso(of: int) -> int:
        [line] = (line for line in Path(f"/proc/{of}/maps").read_text().splitlines() if line.endswith("[vdso]"))
        return int(line.split("-")[0], 16)

    own = ctypes.cast(ctypes.CDLL("linux-vdso.so.1")["__vdso_clock_gettime"], ctypes.c_void_p).value
    assert own is not None
    return own - vdso(os.getpid()) + vdso(tid)
