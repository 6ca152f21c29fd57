"""The measurements by name, and the lines of the table that compare them."""

import statistics
from typing import NamedTuple

from . import handshakes, packets, quiet

OUTER = 'fast_path = ["wan"]'
BOTH = OUTER + '\nfast_path_inner = ["lan"]'

# Measurements of --binary.
OWN = {
    "imix": packets.imix,
    "imix-fast-outer": lambda s: packets.imix(s, dataplane=OUTER),
    "imix-fast": lambda s: packets.imix(s, dataplane=BOTH),
    "tcp": packets.tcp,
    "tcp-plain": lambda s: packets.tcp(s, encap=False),
    "tcp-zero-checksums": lambda s: packets.tcp(s, checksums=False),
    "tcp-checksums": lambda s: packets.tcp(s, checksums=True),
    "latency": lambda s: packets.latency(s, s.binary),
    "one-256": lambda s: handshakes.rate(s, "evergate", 256),
    "one-16": lambda s: handshakes.rate(s, "evergate", 16),
    "three-256": lambda s: handshakes.rate(s, "cluster", 256),
    "three-16": lambda s: handshakes.rate(s, "cluster", 16),
    "memory": lambda s: handshakes.memory(s, "evergate", "10000"),
    "idle": lambda s: quiet.idle(s, s.binary),
    "disk": lambda s: quiet.disk(s, s.binary),
}
OTHERS = {
    "floor-tun": lambda s: packets.imix(s, floor="tun"),
    "floor-xdp": lambda s: packets.imix(s, floor="xdp"),
    "wireguard-go": lambda s: packets.tcp(s, wireguard=True),
    "charon-256": lambda s: handshakes.rate(s, "charon", 256),
    "charon-16": lambda s: handshakes.rate(s, "charon", 16),
    # charon would take a minute for 10,000. It grows linearly, and this omits its fixed cost.
    "charon-memory": lambda s: handshakes.memory(s, "charon", "1000 3000"),
}
BEFORE = {
    "before-latency": lambda s: packets.latency(s, s.before),
    "before-idle": lambda s: quiet.idle(s, s.before),
    "before-disk": lambda s: quiet.disk(s, s.before),
}


FORWARDING = "forwarding.us"


def baseline(figures):
    """The lowest cost of forwarding in a round. That cost varies by half on a virtual machine,
    and a slow sample must not improve a ratio."""
    costs = [value for key, value in figures.items() if key.endswith(".forwarding_us")]
    return {FORWARDING: min(costs)} if costs else {}


class Line(NamedTuple):
    """Two figures, each as MEASUREMENT.FIGURE, and the target for their ratio."""

    row: str
    title: str
    own: str
    peer: str
    at_most: float = None
    at_least: float = None

    def measurements(self):
        return [figure.split(".")[0] for figure in (self.own, self.peer)]


def imix(row, title, name, at_most=None):
    title = f"IMIX, CPU µs per packet: {title}"
    return Line(row, title, f"{name}.us", FORWARDING, at_most)


def tcp(row, title, name, peer, at_most=None, figure="gateways_s_per_gb"):
    return Line(row, f"TCP, CPU s/GB: {title}", f"{name}.{figure}", f"{peer}.{figure}", at_most)


def rate(title, name, concurrency, at_least):
    title = f"handshakes per CPU second: {title}, {concurrency} at a time"
    own, peer = (f"{who}-{concurrency}.per_cpu_second" for who in (name, "charon"))
    return Line("handshakes", title, own, peer, at_least=at_least)


def since(row, title, figure, at_most=None):
    return Line(row, title, f"{row}.{figure}", f"before-{row}.{figure}", at_most)


LINES = [
    imix("imix", "by default", "imix", 7),
    imix("imix", "minimal forwarder by TUN", "floor-tun"),
    imix("fast-path", "fast path, outer side", "imix-fast-outer"),
    imix("fast-path", "fast path, both sides", "imix-fast", 3.5),
    imix("fast-path", "minimal forwarder by AF_XDP", "floor-xdp"),
    tcp("tcp", "ESP in UDP", "tcp", "wireguard-go", 0.3),
    tcp("tcp", "ESP in UDP, with source and sink", "tcp", "wireguard-go", figure="all_s_per_gb"),
    tcp("tcp", "plain ESP", "tcp-plain", "wireguard-go"),
    tcp("checksums", "UDP checksums of zero", "tcp-zero-checksums", "tcp-checksums"),
    since("latency", "latency, µs: half load, median", "half_median_us"),
    since("latency", "latency, µs: half load, 99 %", "half_p99_us"),
    since("latency", "latency: half load in packets per second", "half_pps"),
    since("latency", "latency, µs: low load, median", "low_median_us"),
    since("latency", "latency, µs: low load, 99 %", "low_p99_us"),
    rate("one member", "one", 256, 6),
    rate("three members", "three", 256, 3),
    rate("one member", "one", 16, 3),
    rate("three members", "three", 16, 1.2),
    Line("memory", "memory, KiB per SA at 10,000", "memory.kib", "charon-memory.kib", 0.15),
    since("idle", "idle member, % of a core", "percent", 0.1),
    since("idle", "idle member, wake-ups per second", "wake_ups"),
    since("disk", "disk, MiB per hour at 20 packets per second", "mib_per_hour", 0.02),
]
HEADINGS = ["", "figure", "compared with", "its figure", "ratio", "target", "met", "lost"]


def number(values):
    if not values:
        return "-"
    median = statistics.median(values)
    return f"{median:,.0f}" if median >= 100 else f"{median:.3g}"


def cells(line, rounds, failed):
    """A line of the table. The ratio is the median of the ratios within each round."""
    name, other = line.measurements()
    own, peer = ([r[key] for r in rounds if key in r] for key in (line.own, line.peer))
    ratios = [r[line.own] / r[line.peer] for r in rounds if line.own in r and r.get(line.peer)]
    losses = [r[f"{name}.lost"] for r in rounds if f"{name}.lost" in r]
    target, met = "", ""
    if line.at_most or line.at_least:
        target = f"<= {line.at_most}" if line.at_most else f">= {line.at_least}"
        if ratios:
            ratio = statistics.median(ratios)
            is_met = ratio <= line.at_most if line.at_most else ratio >= line.at_least
            met = "yes" if is_met else "NO"
    if failed & {name, other}:
        met = "FAILED"
    lost = f"{max(losses):.2%}" if losses else ""
    return [line.title, number(own), other, number(peer), number(ratios), target, met, lost]


def table(lines, rounds, failed):
    """The table in Markdown, with aligned columns."""
    rows = [HEADINGS, ["---"] * len(HEADINGS), *(cells(line, rounds, failed) for line in lines)]
    widths = [max(map(len, column)) for column in zip(*rows)]
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows)
