"""What three members with one tunnel use when it is idle, and when it carries little."""

import re
import time
from pathlib import Path

from . import gateways
from .gateways import MEMBERS
from .lab import Failure, Lab, cpu_seconds, profiled, run

PACKETS_PER_SECOND = 20


def cluster(lab, binary):
    """source - a - three members - sink, with default settings."""
    lab.add("source", "a", "sink", *MEMBERS)
    lab.link("source", "out", "a", "lan")
    lab.bridge("outer", *((host, "wan") for host in ["a", *MEMBERS]))
    lab.bridge("inner", ("sink", "in"), *((host, "lan") for host in MEMBERS))
    lab.bridge("raft", *((host, "raft") for host in MEMBERS))
    lab.ip("a", "addr add 10.10.1.1/24 dev lan", "addr add 192.0.2.1/24 dev wan")
    lab.hosts_with_addresses()
    for number, host in enumerate(MEMBERS, 1):
        networks = {"wan": "192.0.2.10", "lan": "10.10.2.10", "raft": "10.77.0."}
        lab.ip(host, *(f"addr add {net}{number}/24 dev {name}" for name, net in networks.items()))
        lab.ip(host, "route add 10.20.0.0/16 via 10.10.2.2")
    tables = '[gateways.g1]\nouter = ["192.0.2.2/24"]\ninner = ["10.10.2.1/24"]\n'
    tables += gateways.connection("t", gateways.B, gateways.A, start=False)
    gateways.start_cluster(lab, binary, tables)

    def is_served():
        return any(gateways.is_active(lab, binary, host) for host in MEMBERS)

    lab.wait("an active member", is_served, pause=0.2)
    gateways.start_member(lab, binary, "a", gateways.connection("t", gateways.A, gateways.B, True))
    lab.wait_for_ping()


def field(file, name):
    return int(re.search(rf"^{name}:\s*(\d+)", file.read_text(), re.MULTILINE)[1])


def counters(pid):
    """Counters that only grow, by name and thread."""
    process = Path(f"/proc/{pid}")
    found = {("cpu", pid): cpu_seconds(pid), ("bytes", pid): field(process / "io", "write_bytes")}
    for thread in (process / "task").iterdir():
        try:
            found["wake-ups", thread.name] = field(thread / "status", "voluntary_ctxt_switches")
        except OSError:
            pass  # The thread has ended.
    return found


def rates_during(lab, activity):
    """The growth per second of each counter, on the member where it is highest."""
    pids = [lab.processes[host].pid for host in MEMBERS]
    before, began = [counters(pid) for pid in pids], time.monotonic()
    activity()
    after, seconds = [counters(pid) for pid in pids], time.monotonic() - began

    def growth(name, old, new):
        return sum(value - old.get(key, 0) for key, value in new.items() if key[0] == name)

    return {
        name: max(growth(name, old, new) for old, new in zip(before, after)) / seconds
        for name in ["cpu", "wake-ups", "bytes"]
    }


def idle(settings):
    with Lab() as lab:
        cluster(lab, settings.binary)
        # What the start and the handshake have set off ends first.
        time.sleep(2)
        with profiled(settings):
            rates = rates_during(lab, lambda: time.sleep(2 * settings.seconds))
    return {"percent": rates["cpu"] * 100, "wake_ups": rates["wake-ups"]}


def disk(settings):
    count = 5 * settings.seconds * PACKETS_PER_SECOND
    ping = ["ping", "-q", "-c", count, "-i", 1 / PACKETS_PER_SECOND, "10.20.0.1"]
    output = []
    with Lab() as lab:
        if run("stat", "--file-system", "--format=%T", lab.directory).strip() == "tmpfs":
            raise Failure("the state would be in memory: set TMPDIR to a directory on a disk")
        cluster(lab, settings.binary)
        time.sleep(1)
        with profiled(settings):
            rates = rates_during(lab, lambda: output.append(lab.run("source", *ping, timeout=None)))
    received = int(re.search(r"(\d+) received", output[0])[1])
    if received < 0.99 * count:
        raise Failure(f"only {received} of {count} echo requests were answered")
    return {"mib_per_hour": rates["bytes"] * 3600 / 2**20, "lost": 1 - received / count}
