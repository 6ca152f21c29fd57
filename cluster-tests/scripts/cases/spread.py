"""The throughput of one flow in one Child SA, in each direction, by the number of workers.

Two CPUs cannot also hold a source and a peer, so only one gateway runs at a time. Both are stopped
while the source fills the TUN device of `a`. Then `a` seals those packets into the sockets of `b`,
and then `b` opens them into the socket of the sink. Each of the two steps is timed.
"""

import contextlib
import ctypes
import os
import re
import signal
import socket
import statistics
import struct
import time
from pathlib import Path

from . import gateways
from .lab import Failure, Lab, profiled

# The payload that fills a packet of the tunnel's MTU, and the datagrams of one send call.
PAYLOAD = 1372
SEGMENTS = 44
# 240 MB, which takes a tenth of a second at 20 Gbit/s.
SENDS = 4000
PACKETS = SENDS * SEGMENTS
# Room for all of them in a socket, in bytes.
BUFFER = 1 << 29
METRICS = ("127.0.0.1", 9451)
# From linux/udp.h, asm-generic/socket.h and asm-generic/unistd.h.
UDP_SEGMENT, UDP_GRO, SO_RCVBUFFORCE, SYS_PIDFD_GETFD = 103, 104, 33, 438
LIBC = ctypes.CDLL(None, use_errno=True)


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def socket_on(lab, host, kind):
    with open("/proc/self/ns/net") as own, open(f"/run/netns/{lab.prefix}{host}") as other:
        checked(LIBC.setns(other.fileno(), 0))
        try:
            return socket.socket(socket.AF_INET, kind)
        finally:
            checked(LIBC.setns(own.fileno(), 0))


def enlarge_sockets(pid):
    """Makes room for all packets in the outer sockets of a gateway."""
    process = os.pidfd_open(pid)
    for link in Path(f"/proc/{pid}/fd").iterdir():
        # The gateway may close a descriptor meanwhile.
        with contextlib.suppress(FileNotFoundError):
            if not os.readlink(link).startswith("socket:"):
                continue
            copy = LIBC.syscall(SYS_PIDFD_GETFD, process, int(link.name), 0)
            if copy >= 0:
                with socket.socket(fileno=copy) as outer:
                    if outer.family == socket.AF_INET and outer.type != socket.SOCK_STREAM:
                        outer.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER)
    os.close(process)


def stop(pid):
    os.kill(pid, signal.SIGSTOP)
    os.waitid(os.P_PID, pid, os.WSTOPPED)


def sent(pid, interface, unit):
    """What an interface on the host of a process has sent, in `bytes` or `packets`."""
    line = re.search(rf"\b{interface}:(.*)", Path(f"/proc/{pid}/net/dev").read_text())
    return int(line[1].split()[8 + ("bytes", "packets").index(unit)])


def mbit(pid, interface, unit, amount):
    """Lets a gateway run until an interface has sent all packets, and returns their rate."""
    goal = sent(pid, interface, unit) + amount
    began = time.monotonic()
    os.kill(pid, signal.SIGCONT)
    while sent(pid, interface, unit) < goal:
        if time.monotonic() > began + 30:
            raise Failure(f"{interface} lacks {goal - sent(pid, interface, unit)} {unit}")
        time.sleep(0.002)
    return PACKETS * PAYLOAD * 8 / 1e6 / (time.monotonic() - began)


def fill(source):
    """Sends datagrams that begin with their numbers."""
    data = bytearray(SEGMENTS * PAYLOAD)
    for first in range(0, PACKETS, SEGMENTS):
        for segment in range(SEGMENTS):
            struct.pack_into("I", data, segment * PAYLOAD, first + segment)
        source.send(data)


def check_order(sink):
    expected, data = 0, bytearray(1 << 16)
    while expected < PACKETS:
        for start in range(0, sink.recv_into(data), PAYLOAD):
            (number,) = struct.unpack_from("I", data, start)
            if number != expected:
                raise Failure(f"packet {number} has arrived in place of {expected}")
            expected += 1


def serial_share(lab, host, direction):
    """The longer of the stages that keep the order, as a share of all time with helpers."""
    with socket_on(lab, host, socket.SOCK_STREAM) as scrape:
        scrape.settimeout(10)
        scrape.connect(METRICS)
        scrape.sendall(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        text = scrape.makefile().read()
    series = rf'spread_seconds_total{{direction="{direction}",stage="(\w+)"}} (\S+)'
    stages = {stage: float(seconds) for stage, seconds in re.findall(series, text)}
    if not any(stages.values()):
        return None
    return max(stages["read"], stages["write"]) / sum(stages.values())


def cycle(a, b, source, sink):
    """Returns the outbound and the inbound rate."""
    stop(a)
    stop(b)
    fill(source)
    outbound = mbit(a, "wan", "packets", PACKETS)
    inbound = mbit(b, "lan", "bytes", PACKETS * PAYLOAD)
    check_order(sink)
    return outbound, inbound


def throughput(settings, cipher, encap, workers):
    with Lab() as lab:
        lab.gateways("source", "sink")
        lab.hosts_with_addresses()
        for host in "ab":
            lab.single_packets(host, "wan")
        tables = f'workers = {workers}\n[telemetry]\nmetrics = "{METRICS[0]}:{METRICS[1]}"'
        gateways.evergate(lab, settings.binary, [gateways.B], tables, encap, (), cipher)
        lab.wait_for_ping()
        a, b = (lab.processes[host].pid for host in "ab")
        lab.ip("a", f"link set evergate0 txqueuelen {2 * SENDS}")
        enlarge_sockets(b)
        source, sink = (socket_on(lab, host, socket.SOCK_DGRAM) for host in ("source", "sink"))
        with source, sink:
            sink.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER)
            sink.setsockopt(socket.SOL_UDP, UDP_GRO, 1)
            sink.settimeout(10)
            sink.bind(("10.20.0.1", 9))
            source.setsockopt(socket.SOL_UDP, UDP_SEGMENT, PAYLOAD)
            source.connect(("10.20.0.1", 9))
            # The first use of that much memory is slow.
            cycle(a, b, source, sink)
            with profiled(settings):
                rates = [cycle(a, b, source, sink) for _ in range(settings.seconds)]
        figures = {}
        for (direction, host), own in zip([("out", "a"), ("in", "b")], zip(*rates)):
            figures[f"{direction}_mbit"] = statistics.median(own)
            if share := serial_share(lab, host, direction):
                figures[f"{direction}_serial"] = share
        return figures
