"""Stands between a keeper and a real successor, and fails at one step: successor.py PROGRAM FAULT MESSAGE ARGUMENT ...

FAULT is `kill` or `hang`, and strikes in place of passing MESSAGE on. With `old` the successor reads no image of today.
With `copy:FILE` nothing fails, and the image is also written to FILE.
"""

import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path


def main() -> None:
    program, fault, step, *arguments = sys.argv[1:]
    keeper, (server, other) = socket.socket(fileno=0), socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    process = subprocess.Popen([program, *arguments], stdin=other.fileno())
    other.close()
    while True:
        source = select.select([keeper, server], [], [])[0][0]
        message, descriptors, _, _ = socket.recv_fds(source, 1 << 16, 16)
        if not message:
            sys.exit(process.wait() if source is server else 1)
        if f'"{step}"'.encode() in message:
            if fault == "kill":
                process.kill()
                os.kill(os.getpid(), signal.SIGKILL)
            elif fault == "hang":
                signal.pause()
            elif fault == "old":
                message = b'{"Ready":{"release":"0.0.1","versions":[0]}}'
            else:
                Path(fault.removeprefix("copy:")).write_bytes(os.pread(descriptors[1], 1 << 30, 0))
        socket.send_fds(server if source is keeper else keeper, [message], descriptors)
        for descriptor in descriptors:
            os.close(descriptor)


if __name__ == "__main__":
    main()
