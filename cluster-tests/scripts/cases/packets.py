"""The cost and the delay of packets that two gateways forward."""

import json
import re
import resource
import statistics

from . import gateways
from .lab import BATCHED, CPUS, NEXT_HOP, PEERS, PINNED, Failure, Lab
from .lab import cpu_seconds, peer_address, profiled, softirq_thread

# Tunnel, forwarding and bare link take this many turns, so that they meet the same drift.
TURNS = 4
# Packets per second.
LOW_LOAD = 1000
# In a closed loop, a path that loses more than this share is broken rather than slow.
MOST_LOST = 0.001
ZERO_CHECKSUMS = """table bridge bench {
    chain wire {
        type filter hook forward priority 0
        udp dport 4500 @th,48,16 set 0
    }
}"""
COUNT_CHECKSUMS = """table ip bench {
    chain arrivals {
        type filter hook prerouting priority -500
        udp dport 4500 udp checksum != 0 counter
    }
}"""


def concentrator(lab):
    """One program is source and sink. `b` has the outer addresses of all peers."""
    lab.gateways("ends", "ends")
    lab.ip("a", "route add 198.18.0.0/16 via 192.0.2.2")
    lab.ip("b", *(f"addr add {peer_address(peer)}/32 dev lo" for peer in range(PEERS)))
    # The sink has another link address, so only its packet socket sees the frames.
    lab.ip("b", f"neigh add 10.10.2.2 lladdr {NEXT_HOP} dev lan")


def send(lab, settings, seconds, *more, ends=("out", "in"), wrapper=BATCHED):
    """Runs `evergate-bench imix`, and adds the CPU time of all else on the path to its report."""
    pids = {host: process.pid for host, process in lab.processes.items()}
    pids["softirq"] = softirq_thread()
    load = [settings.bench, "imix", *ends, "--peers", PEERS, "--milliseconds", int(seconds * 1000)]
    before = {name: cpu_seconds(pid) for name, pid in pids.items()}
    report = json.loads(lab.run("ends", *wrapper, *load, *more, timeout=seconds + 30))
    report["others"] = {name: cpu_seconds(pid) - before[name] for name, pid in pids.items()}
    if report["received"] == 0:
        raise Failure("\n".join(["no packet has arrived", *map(lab.log, lab.processes)]))
    return report


def warm_up(lab, settings):
    """Resolves neighbours and makes keys, until all packets for all peers arrive."""

    def is_complete():
        report = send(lab, settings, 0.3)
        return report["received"] == report["sent"] >= PEERS

    lab.wait("a run without loss", is_complete, seconds=10)


def lost(reports):
    return 1 - sum(r["received"] for r in reports) / sum(r["sent"] for r in reports)


def microseconds(report):
    """The CPU time of the whole path for each packet that has arrived."""
    return (report["cpu_seconds"] + sum(report["others"].values())) * 1e6 / report["received"]


def check_fast_path(lab, dataplane):
    for host, name in ("a", "lan"), ("b", "wan"):
        if f'"{name}"' in dataplane and not gateways.has_xdp(lab, host, name):
            raise Failure(f"{name} has no XDP program on {lab.log(host)}")


def imix(settings, floor=None, dataplane=""):
    with Lab() as lab, Lab() as plain:
        concentrator(plain)
        gateways.kernel(plain)
        plain.link("ends", "bare-out", "ends", "bare-in")
        concentrator(lab)
        if floor:
            gateways.floor(lab, settings.bench, floor)
        else:
            gateways.evergate(lab, settings.binary, gateways.peers(), dataplane)
        warm_up(plain, settings)
        warm_up(lab, settings)
        check_fast_path(lab, dataplane)
        bare, forwarded, tunnelled = [], [], []
        seconds = settings.seconds / TURNS
        for _ in range(TURNS):
            bare.append(send(plain, settings, seconds / 4, ends=("bare-out", "bare-in")))
            forwarded.append(send(plain, settings, seconds / 4))
            tunnelled.append(send(lab, settings, seconds))
        if settings.perf:
            with profiled(settings):
                send(lab, settings, settings.seconds)
    if lost(tunnelled) > MOST_LOST:
        raise Failure(f"{lost(tunnelled):.2%} of the packets were lost")
    ends = statistics.median(map(microseconds, bare))
    packets = sum(report["received"] for report in tunnelled)
    figures = {
        "us": statistics.mean(map(microseconds, tunnelled)) - ends,
        "forwarding_us": statistics.median(map(microseconds, forwarded)) - ends,
        "ends_us": ends,
        "packets": packets,
        "lost": lost(tunnelled),
    }
    for name in tunnelled[0]["others"]:
        figures[f"{name}_us"] = sum(r["others"][name] for r in tunnelled) * 1e6 / packets
    return figures


def latency(settings):
    """One-way delays. The source has a CPU of its own, and does not wait for arrivals."""
    if len(CPUS) < 2:
        raise Failure("this needs two CPUs")
    apart = ["taskset", "--cpu-list", CPUS[0]]
    with Lab() as lab:
        concentrator(lab)
        gateways.evergate(lab, settings.binary, gateways.peers(), wrapper=PINNED)
        warm_up(lab, settings)
        full = send(lab, settings, settings.seconds / 4, wrapper=apart)
        # A closed loop leaves the gateways' CPU idle at times, so its own rate is too low.
        capacity = full["received"] / sum(full["others"].values())
        rates = {"half": int(capacity / 2), "low": LOW_LOAD}
        with profiled(settings):
            reports = {
                load: send(lab, settings, settings.seconds / 2, "--rate", rate, wrapper=apart)
                for load, rate in rates.items()
            }
    figures = {"half_pps": rates["half"], "lost": lost(reports.values())}
    for load, report in reports.items():
        figures[f"{load}_median_us"] = report["median_ns"] / 1000
        figures[f"{load}_p99_us"] = report["p99_ns"] / 1000
    return figures


def prepare_stream(lab, settings, wireguard=False, encap=True, checksums=None, dataplane=""):
    """With `checksums` a bridge joins the gateways, and clears them if it is false."""
    lab.gateways("source", "sink", bridged=checksums is not None)
    lab.hosts_with_addresses()
    ports = [("wire", "to-a"), ("wire", "to-b")] if checksums is not None else []
    for host, name in [("a", "wan"), ("b", "wan"), *ports]:
        lab.single_packets(host, name, gro=host != "wire")
    # A sender on a host of its own would fill its bursts of 64 KB.
    lab.run("source", "sysctl", "-qw", "net.ipv4.tcp_min_tso_segs=45")
    if checksums is False:
        lab.run("wire", "nft", "--file", "-", stdin=ZERO_CHECKSUMS)
    if checksums is not None:
        lab.run("b", "nft", "--file", "-", stdin=COUNT_CHECKSUMS)
    if wireguard:
        gateways.wireguard(lab, gateways.wireguard_program(settings))
    else:
        gateways.evergate(lab, settings.binary, [gateways.B], dataplane, encap)
    lab.wait_for_ping()
    check_fast_path(lab, dataplane)
    lab.start("sink", *BATCHED, "iperf3", "--server")
    if checksums is False:
        stream(lab, "--bytes 1M")
        counter = re.search(r"packets (\d+)", lab.run("b", "nft", "list table ip bench"))
        if counter[1] != "0":
            raise Failure(f"{counter[1]} packets have kept their checksums")


def tcp(settings, **options):
    """One stream. `prepare_stream` takes the options."""
    with Lab() as lab:
        prepare_stream(lab, settings, **options)
        with profiled(settings):
            return stream(lab, f"--time {settings.seconds}", settings.seconds + 30)


def stream(lab, length, timeout=30):
    """`length` is an option of iperf3."""

    def client_seconds():
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def clocks():
        inner = sum(map(cpu_seconds, pids))
        return inner, inner + cpu_seconds(lab.processes["sink"].pid) + client_seconds()

    pids = [softirq_thread(), *(lab.processes[host].pid for host in "ab")]
    lab.wait("iperf3 to listen", lambda: ":5201" in lab.run("sink", "ss", "-Hltn"))
    client = f"iperf3 --json --client 10.20.0.1 --congestion cubic {length}"
    before = clocks()
    report = json.loads(lab.run("source", *BATCHED, *client.split(), timeout=timeout))
    after = clocks()
    if "error" in report:
        raise Failure(f"iperf3: {report['error']}")
    received = report["end"]["sum_received"]
    return {
        "gateways_s_per_gb": (after[0] - before[0]) * 1e9 / received["bytes"],
        "all_s_per_gb": (after[1] - before[1]) * 1e9 / received["bytes"],
        "mbit": received["bits_per_second"] / 1e6,
        "retransmits": report["end"]["sum_sent"]["retransmits"],
    }
