#!/usr/bin/env python3
"""Measures the S3 gateway on one engine, beside MinIO and SeaweedFS on the same disk.

Run it as root with the Python of scripts/venv.sh. It needs wrk, and moves into a network namespace that has only loopback.
Processor time is that of all processes of a server: for this project, the gateway with its engine.
"""

import argparse
import http.client
import json
import os
import re
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))
from cluster import REPOSITORY, Engine, wait_until
from gateways import MIB, Bucket, Gateway, client

PEER_KEY = ("benchmark", "benchmark-secret")
SMALL_OBJECTS = 20_000
GET_SECONDS = 3
# Sends the URLs of a file in turn. With a body it stops after as many answers as there are URLs.
WRK_SCRIPT = """
local urls, sent, answered, body = {}, 0, 0, nil
function init(args)
  for line in io.lines(args[1]) do urls[#urls + 1] = line end
  if args[2] then
    body = io.open(args[2], "rb"):read("*a")
    response = function(status)
      answered = answered + 1
      if status ~= 200 then print("Non-2xx") os.exit(1) end
      if answered == #urls then print(answered .. " requests in") os.exit(0) end
    end
  end
end
function request()
  sent = sent + 1
  return wrk.format(body and "PUT" or "GET", urls[sent % #urls + 1], nil, body)
end
"""


@dataclass
class Server:
    name: str
    url: str
    bucket: Bucket
    processes: list[subprocess.Popen[bytes]]

    def processor_seconds(self) -> float:
        fields = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in self.processes]
        return sum(int(one[11]) + int(one[12]) for one in fields) / os.sysconf("SC_CLK_TCK")

    def path(self, operation: str, **parameters: object) -> str:
        url: str = self.bucket.s3.generate_presigned_url(operation, {"Bucket": self.bucket.name, **parameters})
        return url.removeprefix(self.url)

    def send(self, method: str, path: str, body: bytes | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(self.url.removeprefix("http://"))
        connection.request(method, path, body)
        response = connection.getresponse()
        assert response.status == 200, response.read()
        while response.read(MIB):
            pass
        return response


@contextmanager
def peer(name: str, programs: Path, folder: Path) -> Iterator[Server]:
    """MinIO flushes by default. SeaweedFS is told to."""
    (folder := folder / name).mkdir()
    environment = {"HOME": str(folder), "PATH": os.environ["PATH"], "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    environment |= dict(zip(["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"], PEER_KEY, strict=True))
    identity = {"name": "all", "credentials": [{"accessKey": PEER_KEY[0], "secretKey": PEER_KEY[1]}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    url, command = {
        "MinIO": ("http://127.0.0.1:9100", "minio server --address 127.0.0.1:9100 data"),
        "SeaweedFS": (
            "http://127.0.0.1:8333",
            "weed server -ip=127.0.0.1 -dir=. -volume.max=1000 -master.telemetry=false -s3 -s3.config=s3.json",
        ),
    }[name]
    program, *arguments = command.split()
    with (folder / "log").open("w") as log:
        process = subprocess.Popen([programs / program, *arguments], cwd=folder, env=environment, stdout=log, stderr=log)
    try:
        s3 = client(url, PEER_KEY)

        def serves() -> Bucket | None:
            assert process.poll() is None, (folder / "log").read_text()
            with suppress(Exception):
                return Bucket(s3)
            return None

        bucket = wait_until(f"{name} serves", serves)
        assert bucket
        if program == "weed":
            order, shell = b"fs.configure -locationPrefix=/buckets/ -fsync -apply\n", ["shell", "-master=127.0.0.1:9333"]
            said = subprocess.run(
                [programs / program, *shell], input=order, env=environment, capture_output=True, check=True
            ).stdout
            assert re.search(rb'"fsync":\s+true', said), said
        yield Server(name, url, bucket, [process])
    finally:
        process.kill()
        process.wait()


def spread(values: list[float]) -> str:
    digits = 0 if min(values) >= 100 else 2
    return "{:,.{d}f} ({:,.{d}f}–{:,.{d}f})".format(statistics.median(values), min(values), max(values), d=digits)


def wrk(server: Server, folder: Path, keys: list[str], size: int | None, connections: int) -> tuple[float, float]:
    """PUTs objects of a size, or GETs them. Returns requests for each second of processor time, and for each second."""
    (folder / "urls").write_text("".join(server.path("put_object" if size else "get_object", Key=key) + "\n" for key in keys))
    (folder / "body").write_bytes(os.urandom(size or 0))
    (folder / "script.lua").write_text(WRK_SCRIPT)
    command = f"wrk -t1 -c{connections} -d{300 if size else GET_SECONDS} --timeout 60 -s script.lua {server.url} -- urls".split()
    os.sync()
    used, begun = server.processor_seconds(), time.monotonic()
    said = subprocess.run(command + ["body"] * bool(size), cwd=folder, capture_output=True, text=True, check=True).stdout
    seconds = time.monotonic() - begun
    # What a server puts off counts too.
    time.sleep(1)
    assert "Non-2xx" not in said, said
    count = int(re.findall(r"(\d+) requests in", said)[0])
    return count / (server.processor_seconds() - used), count / seconds


def cold_reads(server: Server, folder: Path, keys: list[str]) -> tuple[float, float]:
    """GETs each object once, two at a time, without the page cache. Engines never use that. Returns the same as `wrk`."""
    for path in (folder / server.name).rglob("*"):
        with suppress(OSError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    used, begun = server.processor_seconds(), time.monotonic()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda key: server.send("GET", server.path("get_object", Key=key)), keys))
    return len(keys) / (server.processor_seconds() - used), len(keys) / (time.monotonic() - begun)


def rates(servers: list[Server], folder: Path, rounds: int) -> None:
    results: dict[str, dict[str, list[tuple[float, float]]]] = defaultdict(lambda: defaultdict(list))
    for number in range(rounds):
        for name, size, count, connections in [("4 KiB", 4096, SMALL_OBJECTS, 64), ("64 MiB", 64 * MIB, 12, 2)]:
            for server in servers:
                # The peers get fewer, because they take far longer.
                keys = [f"{size}-{number}/{index}" for index in range(count if server is servers[0] else min(count, 5000))]
                results[f"PUT {name}"][server.name].append(wrk(server, folder, keys, size, connections))
                results[f"GET {name}"][server.name].append(
                    wrk(server, folder, keys[2 : len(keys) // 2][:1000], None, connections)
                )
                if size > MIB:
                    results[f"GET {name} from the disk"][server.name].append(cold_reads(server, folder, keys[2:]))
    for case, by_server in results.items():
        for name, runs in by_server.items():
            ratios = [ours[0] / theirs[0] for ours, theirs in zip(by_server[servers[0].name], runs, strict=True)]
            costs, speeds = (spread(list(column)) for column in zip(*runs, strict=True))
            print(f"{case}, {name}: {costs} a second of processor time, {speeds}/s; this project has {spread(ratios)} ×")


def upload(server: Server, key: str, size: int) -> float:
    """In parts of 8 MiB, eight at once. Returns the milliseconds of its completion."""
    data, upload_id = os.urandom(8 * MIB), server.bucket.create_multipart_upload(key)["UploadId"]

    def part(number: int) -> dict[str, object]:
        path = server.path("upload_part", Key=key, UploadId=upload_id, PartNumber=number)
        return {"PartNumber": number, "ETag": server.send("PUT", path, data).headers["ETag"]}

    with ThreadPoolExecutor(8) as pool:
        parts = list(pool.map(part, range(1, size // len(data) + 1)))
    begun = time.monotonic()
    server.bucket.complete_multipart_upload(key, UploadId=upload_id, MultipartUpload={"Parts": parts})
    return (time.monotonic() - begun) * 1000


def multipart(server: Server, folder: Path, rounds: int) -> None:
    def written() -> int:
        os.sync()
        device = folder.stat().st_dev
        return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]) * 512

    shares, times = [], []
    for _ in range(rounds):
        before = written()
        times.append(upload(server, "joined", 2 << 30))
        time.sleep(2)
        shares.append((written() - before) / (2 << 30))
    print(f"multipart upload of 2 GiB: {spread(shares)} × its bytes on disk; completion {spread(times)} ms")


def listing(server: Server, engine: Engine, rounds: int) -> None:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as source:
        for first, count in [(0, 10**4), (10**4, 10**6)]:
            for number in range(first, count):
                os.mknod(f"{source}/{number:07}")
            engine.run(
                "daos", "filesystem", "copy", "--src", source, "--dst", f"daos://tank/{server.bucket.name}/{count}", timeout=1800
            )
    times: dict[int, list[float]] = {10**4: [], 10**6: []}
    for number in range(10 * rounds):
        for count, found in times.items():
            page = {"Prefix": f"{count}/", "StartAfter": f"{count}/{(count - 1001) * number // (10 * rounds):07}"}
            path, begun = server.path("list_objects_v2", **page), time.monotonic()
            length = server.send("GET", path).headers["Content-Length"]
            found.append((time.monotonic() - begun) * 1000)
            assert int(length) > 150_000, "the page is not full"
    ratios = [many / few for few, many in zip(*times.values(), strict=True)]
    print(f"a page of 1,000 keys: {spread(times[10**4])} ms among 10^4, {spread(times[10**6])} among 10^6; {spread(ratios)} ×")


def slow_clients(server: Server) -> None:
    """500 download an object of 5 GiB and 500 upload one, at about 64 KiB a second, while another client downloads all of it."""
    upload(server, "huge", 5 << 30)
    host = server.url.removeprefix("http://")
    heads = [
        f"GET {server.path('get_object', Key='huge')} HTTP/1.1\r\nHost: {host}\r\n\r\n",
        f"PUT {server.path('put_object', Key='slow')} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {5 << 30}\r\n\r\n",
    ]
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", int(host.split(":")[1])))) for _ in range(1000)]
        for number, one in enumerate(sockets):
            one.sendall(heads[number % 2].encode())
        assert all(one.recv(12) == b"HTTP/1.1 200" for one in sockets[::2])
        times: list[float] = []
        whole = pool.submit(server.send, "GET", server.path("get_object", Key="huge"))
        while len(times) < 20 or not whole.done():
            for reader, writer in zip(sockets[::2], sockets[1::2], strict=True):
                assert reader.recv(64 << 10)
                writer.sendall(b"x" * (64 << 10))
            time.sleep(1)
            begun = time.monotonic()
            server.bucket.put("other", b"served")
            times.append((time.monotonic() - begun) * 1000)
        whole.result()
    peak = int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{server.processes[0].pid}/status").read_text())[0])
    print(
        f"1,000 slow clients for {len(times)} rounds: the gateway has at most {peak >> 10} MiB; another PUT takes {spread(times)} ms"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="+", choices=["rates", "multipart", "listing", "slow"])
    parser.add_argument("--peers", type=Path, help="folder with the programs minio and weed, for the case rates")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scratch", default="/var/tmp", help="folder on the disk to measure; it needs 24 GiB")
    arguments = parser.parse_args()
    build = [str(REPOSITORY / "scripts/build.sh"), "release", "daos-engine", "daos-cli", "daos-s3"]
    os.environ["DAOS_PROGRAMS"] = subprocess.run(build, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    if not os.environ.get("S3_BENCH_APART"):
        os.execvp("unshare", ["unshare", "--net", "env", "S3_BENCH_APART=1", sys.executable, "-u", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    for case in arguments.cases:
        with tempfile.TemporaryDirectory(dir=arguments.scratch) as scratch, ExitStack() as stack:
            folder = Path(scratch)
            engine = Engine(folder / "engine", "--targets", "2" if case == "listing" else "1", "--size", "14GiB")
            stack.callback(engine.stop)
            engine.start()
            engine.run("dmg", "pool", "create", "--size", "12GiB", "tank")
            gateway = stack.enter_context(Gateway(engine, "--threads", 1 if case == "rates" else 2))
            assert engine.process
            ours = Server("daos_s3", gateway.url, Bucket(gateway.s3), [gateway.process, engine.process])
            if case == "rates":
                peers = [
                    stack.enter_context(peer(name, arguments.peers, folder)) for name in ["MinIO", "SeaweedFS"] if arguments.peers
                ]
                rates([ours, *peers], folder, arguments.rounds)
            elif case == "multipart":
                multipart(ours, folder, arguments.rounds)
            elif case == "listing":
                listing(ours, engine, arguments.rounds)
            else:
                slow_clients(ours)


if __name__ == "__main__":
    main()
