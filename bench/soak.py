"""The workers of scripts/soak.sh: soak.py MINUTES [PLOT.svg], with the programs in PATH."""

import json
import os
import pathlib
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time

WORKERS = 6
FILES_MAX = 6
POOL = "320MiB"
TREE = "daos://tank/home"
# One of so many processes is killed in the middle.
KILLED = 25
ENGINE_LIVES_S = 20
SAMPLE_S = 5
SETTLED_S = 1
LINE = 64
# What a restart of the engine may make of a command: it comes too early, or its connection breaks.
INTERRUPTED = ("no engine", "refused", "starting", "stopping", "connection", "timed out", "not answer", "reach")


class Engine:
    """One engine, which is killed and started again."""

    def __init__(self, folder):
        self.folder = folder
        self.log = open(folder / "log", "ab")
        self.kills = 0
        self.start()

    def start(self):
        command = ["daos_engine", "--dev", "--dir", str(self.folder / "engine"), "--targets", "2", "--size", "1GiB"]
        self.process = subprocess.Popen(command, stderr=self.log)

    def replace(self):
        self.process.kill()
        self.process.wait()
        self.kills += 1
        self.start()

    def stop(self):
        self.process.terminate()
        return self.process.wait(60)

    def grown(self):
        """Memory in MiB and descriptors."""
        process = pathlib.Path("/proc") / str(self.process.pid)
        try:
            status = (process / "status").read_text()
            rss = next(line for line in status.splitlines() if line.startswith("VmRSS"))
            return int(rss.split()[1]) / 1024, len(os.listdir(process / "fd"))
        except (OSError, StopIteration):
            return None


class Soak:
    """What all workers share."""

    def __init__(self, folder):
        self.folder = folder
        self.engine = Engine(folder)
        self.ending = threading.Event()
        self.lock = threading.Lock()
        self.latencies = []
        self.done = self.killed = 0
        self.faults = []
        self.lines = set()
        self.doubted = set()

    def fault(self, text):
        with self.lock:
            self.faults.append(text)
        self.ending.set()

    def run(self, *words, data=b"", kill=False):
        """Runs a command. Gives its output, or None if it was killed or the engine was; whatever else fails is a fault."""
        command = ["daos", "--dir", str(self.folder / "engine"), *words]
        begun = time.monotonic()
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        if kill:
            timer = threading.Timer(random.uniform(0.002, 0.08), process.kill)
            timer.start()
        out, error = process.communicate(data)
        with self.lock:
            self.done += 1
            self.latencies.append(time.monotonic() - begun)
            self.killed += process.returncode == -signal.SIGKILL
        if process.returncode == 0:
            return out
        text = error.decode(errors="replace").strip()
        if process.returncode != -signal.SIGKILL and not any(word in text for word in INTERRUPTED):
            self.fault(f"{' '.join(words)}: {text}")
        # What a dead process had asked for may still be on its way.
        time.sleep(SETTLED_S)
        return None

    def insist(self, *words, data=b""):
        """Runs a command that can be repeated until it has worked."""
        while not self.faults:
            out = self.run(*words, data=data)
            if out is not None:
                return out
            time.sleep(0.2)
        return b""


class Worker(threading.Thread):
    """Has a folder of its own, and knows what is in it."""

    def __init__(self, soak, number):
        super().__init__(daemon=True)
        self.soak, self.number, self.files, self.lines = soak, number, {}, 0
        self.home = f"{TREE}/worker{number}"
        self.random = random.Random(number)

    def run(self):
        self.soak.insist("fs", "mkdir", "-p", self.home)
        while not self.soak.ending.is_set():
            work = self.random.choice([self.put, self.put, self.append, self.move, self.remove, self.compare, self.list, self.log])
            work()
        self.list()
        for name in list(self.files):
            self.check(name)

    def bytes(self):
        size = self.random.choice([0, 100, 5000, 90_000, 90_000, 1_500_000])
        return self.random.randbytes(min(size, 64)) * (size // 64 + 1)

    def chosen(self):
        return self.random.choice(sorted(self.files)) if self.files else None

    def kills(self):
        return self.random.randrange(KILLED) == 0

    def forget(self, name):
        """Nobody knows what became of this file: it is removed, and then that is known."""
        self.soak.insist("fs", "rm", "-f", f"{self.home}/{name}")
        self.files.pop(name, None)

    def put(self):
        name = self.chosen() if len(self.files) >= FILES_MAX or self.random.random() < 0.5 else None
        name = name or f"file{self.random.randrange(1000)}"
        data = self.bytes()
        if self.soak.run("fs", "put", f"{self.home}/{name}", data=data, kill=self.kills()) is None:
            return self.forget(name)
        self.files[name] = data

    def append(self):
        if name := self.chosen():
            data = self.random.randbytes(500)
            if self.soak.run("fs", "put", "-a", f"{self.home}/{name}", data=data, kill=self.kills()) is None:
                return self.forget(name)
            self.files[name] += data

    def move(self):
        if name := self.chosen():
            to = f"moved{self.random.randrange(1000)}"
            if self.soak.run("fs", "mv", f"{self.home}/{name}", f"{self.home}/{to}", kill=self.kills()) is not None:
                self.files[to] = self.files.pop(name)
                return
            # Either name has it, and never both.
            there = self.names()
            if (name in there) == (to in there) and to not in self.files and not self.soak.faults:
                self.soak.fault(f"worker {self.number}: after mv {name} {to} there is {sorted(there)}")
            if name not in there:
                self.files[to] = self.files.pop(name)

    def remove(self):
        if len(self.files) > FILES_MAX // 2 and (name := self.chosen()):
            self.soak.run("fs", "rm", f"{self.home}/{name}", kill=self.kills())
            self.forget(name)

    def check(self, name):
        data = self.soak.insist("fs", "cat", f"{self.home}/{name}")
        if data != self.files[name] and not self.soak.faults:
            self.soak.fault(f"worker {self.number}: {name} has {len(data)} bytes, not the {len(self.files[name])} written")

    def compare(self):
        if name := self.chosen():
            self.check(name)

    def names(self):
        return set(self.soak.insist("fs", "ls", self.home).decode().split())

    def list(self):
        there = self.names()
        if there != set(self.files) and not self.soak.faults:
            self.soak.fault(f"worker {self.number}: listed are {sorted(there)}, written were {sorted(self.files)}")

    def log(self):
        """All append to one file."""
        line = f"worker {self.number} line {self.lines}".ljust(LINE - 1) + "\n"
        self.lines += 1
        told = self.soak.run("fs", "put", "-a", f"{TREE}/log", data=line.encode(), kill=self.kills())
        with self.soak.lock:
            (self.soak.lines if told is not None else self.soak.doubted).add(line)


def check_log(soak):
    text = soak.insist("fs", "cat", f"{TREE}/log").decode()
    lines = text.splitlines(keepends=True)
    if len(lines) != len(set(lines)):
        soak.fault("the common log has a line twice")
    if lost := soak.lines - set(lines):
        soak.fault(f"the common log has lost {len(lost)} lines, such as {min(lost)!r}")
    if foreign := set(lines) - soak.lines - soak.doubted:
        soak.fault(f"the common log has {len(foreign)} mixed lines, such as {min(foreign)!r}")


def space(soak):
    """MiB: free of the memory tier, free of the block tier, history."""
    response = json.loads(soak.insist("-j", "pool", "query", "tank"))["response"]
    return [response[key] / (1 << 20) for key in ("memory_bytes_free", "block_bytes_free", "history_bytes")]


HEAD = ["seconds", "memory free MiB", "block free MiB", "history MiB", "engine MiB", "descriptors", "commands/s", "median ms", "slowest ms"]


def sample(soak, begun):
    with soak.lock:
        latencies, soak.latencies = soak.latencies, []
    grown = soak.engine.grown() or (0, 0)
    row = [time.monotonic() - begun, *space(soak), *grown, len(latencies) / SAMPLE_S]
    row += [statistics.median(latencies) * 1000, max(latencies) * 1000] if latencies else [0, 0]
    print("  ".join(f"{value:{len(name)}.0f}" for name, value in zip(HEAD, row)), flush=True)
    return row


def plot(rows, path):
    """Every column over time, each on its own scale."""
    width, height, gap = 760, 70, 24
    parts = []
    for column in range(1, len(HEAD)):
        values = [row[column] for row in rows]
        top, end = max(values) or 1, rows[-1][0] or 1
        base = column * (height + gap)
        points = " ".join(f"{row[0] / end * width:.0f},{base - row[column] / top * height:.0f}" for row in rows)
        parts.append(f'<text x="0" y="{base - height - 6}">{HEAD[column]}, up to {top:.0f}</text>')
        parts.append(f'<polyline fill="none" stroke="#2563eb" points="{points}"/>')
    size = f'width="{width}" height="{len(HEAD) * (height + gap)}"'
    svg = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">{"".join(parts)}</svg>\n'
    pathlib.Path(path).write_text(svg)


def judge(soak, rows):
    """What has grown between the second quarter and the last."""
    quarter = max(len(rows) // 4, 1)
    early, late = rows[quarter : 2 * quarter] or rows, rows[-quarter:]
    for column, most, slack in [(4, 1.25, 20), (5, 1.1, 8), (7, 2, 20)]:
        before, after = (statistics.median(row[column] for row in part) for part in (early, late))
        if after > before * most + slack:
            soak.fault(f"{HEAD[column]} has grown from {before:.0f} to {after:.0f}")


def main():
    minutes = float(sys.argv[1])
    folder = pathlib.Path(tempfile.mkdtemp(prefix="daos-soak.", dir=os.environ.get("TMPDIR", "/var/tmp")))
    soak = Soak(folder)
    try:
        dmg = ["dmg", "--dir", str(folder / "engine")]
        while subprocess.run([*dmg, "system", "query"], capture_output=True).returncode:
            time.sleep(0.1)
        subprocess.run([*dmg, "pool", "create", "--size", POOL, "tank"], check=True, stdout=subprocess.DEVNULL)
        soak.insist("container", "create", "tank", "home", "--type", "POSIX")
        soak.insist("fs", "put", f"{TREE}/log")
        first = space(soak)
        workers = [Worker(soak, number) for number in range(WORKERS)]
        begun = time.monotonic()
        for worker in workers:
            worker.start()
        print("  ".join(HEAD))
        rows, killed = [], begun
        while not soak.ending.wait(SAMPLE_S):
            rows.append(sample(soak, begun))
            if time.monotonic() - killed > ENGINE_LIVES_S:
                killed = time.monotonic()
                soak.engine.replace()
            if time.monotonic() - begun > minutes * 60:
                soak.ending.set()
        for worker in workers:
            worker.join(300)
            if worker.is_alive():
                soak.fault(f"worker {worker.number} hangs")
        if not soak.faults:
            check_log(soak)
            judge(soak, rows)
        if not soak.faults:
            soak.insist("container", "destroy", "--force", "tank", "home")
            last = space(soak)
            if last[0] < 0.95 * first[0] or last[1] < 0.95 * first[1]:
                soak.fault(f"space does not come back: free were {first}, and free are {last}")
        if rows and len(sys.argv) > 2:
            plot(rows, sys.argv[2])
        if code := soak.engine.stop():
            soak.fault(f"the engine ends with {code}")
        print(f"{soak.done} commands, {soak.killed} of them killed; {soak.engine.kills} kills of the engine; {len(soak.lines)} lines in one log")
        for fault in soak.faults[:5]:
            print(f"FAULT: {fault}")
        if soak.faults:
            print(f"the engine's log: {folder}/log")
            sys.exit(1)
        shutil.rmtree(folder)
    finally:
        soak.engine.process.kill()


main()
