"""Records the IP packets on loopback, until standard input ends. Run it only in a network namespace of the test's own.

It prints an empty line when it is ready, and then writes all packets to standard output.
"""

import socket
import struct
import sys

ETH_P_IP, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 0x800, 33, 263, 6

with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as tap:
    # The kernel keeps all packets, so none is lost while this process waits for a core.
    tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
    tap.bind(("lo", ETH_P_IP))
    print(flush=True)
    sys.stdin.read()
    packets, dropped = struct.unpack("II", tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
    assert dropped == 0, f"{dropped} of {packets} packets are lost"
    for _ in range(packets):
        sys.stdout.buffer.write(tap.recv(1 << 18))
