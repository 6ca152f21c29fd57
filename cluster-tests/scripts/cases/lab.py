"""Network namespaces and the processes in them, which are removed together."""

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

# Measured gateways share the last CPU. It is then never idle, and wake-ups need no interrupts.
CPUS = sorted(os.sched_getaffinity(0))
PINNED = ["taskset", "--cpu-list", str(CPUS[-1])]
# A task that wakes another one keeps the CPU, as it would on a host of its own.
BATCHED = [*PINNED, "chrt", "--batch", "0"]
# `LINK_HEADER` in cluster-tests/bench/src/packets/frame.rs has this destination.
NEXT_HOP = "02:00:00:00:00:01"
PEERS = 1000


class Failure(Exception):
    """A measurement has no result."""


def run(*command, stdin="", timeout=60):
    """Returns the output of a command that succeeds."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=timeout)
    if done.returncode != 0:
        raise Failure(f"{' '.join(words)}: {(done.stderr or done.stdout).strip()[-1000:]}")
    return done.stdout


def peer_address(peer):
    """As `peer_of` in frame.rs."""
    return f"198.18.{1 + peer // 256}.{peer % 256}"


def host_behind(peer):
    """As `host_behind` in frame.rs."""
    return f"10.20.{1 + peer // 256}.{peer % 256}"


def cpu_seconds(pid):
    """The CPU time of all present and former threads, by the clock of clock_getcpuclockid(3).

    Unless the kernel has IRQ_TIME_ACCOUNTING, it includes the softirqs that ran in those threads.
    """
    return time.clock_gettime(~pid << 3 | 2)


def softirq_thread():
    """The process that runs the deferred softirqs of the gateways' CPU."""
    for name in Path("/proc").glob("[0-9]*/comm"):
        with contextlib.suppress(OSError):
            if name.read_text() == f"ksoftirqd/{CPUS[-1]}\n":
                return int(name.parent.name)
    raise Failure("ksoftirqd is not visible: run this outside a PID namespace")


@contextlib.contextmanager
def profiled(settings):
    """Records all CPUs while the body runs, if --perf asks for that."""
    if not settings.perf:
        yield
        return
    Path(settings.perf).parent.mkdir(parents=True, exist_ok=True)
    record = "perf record --quiet --all-cpus -g --event cpu-clock --freq 4999 --no-buildid-cache"
    command = [*record.split(), "--output", settings.perf]
    perf = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    try:
        time.sleep(1)
        yield
    finally:
        perf.send_signal(signal.SIGINT)
        perf.wait()


class Lab:
    """Hosts, which are namespaces, and a directory for their files."""

    numbers = itertools.count()

    def __init__(self):
        self.prefix = f"egt{os.getpid()}-{next(Lab.numbers)}"
        self.directory = Path(tempfile.mkdtemp(prefix="evergate-bench."))
        self.hosts = []
        self.processes = {}
        self.files = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes.values():
            process.kill()
            process.wait()
        for host in self.hosts:
            subprocess.run(["ip", "netns", "delete", self.prefix + host], check=False)
        for file in self.files:
            file.unlink(missing_ok=True)
        shutil.rmtree(self.directory)

    def add(self, *hosts):
        for host in hosts:
            run("ip", "netns", "add", self.prefix + host)
            self.hosts.append(host)
            settings = ["ipv6.conf.default.disable_ipv6=1", "ipv4.ip_forward=1"]
            settings += ["ipv4.conf.all.rp_filter=0", "ipv4.conf.default.rp_filter=0"]
            self.run(host, "sysctl", "-qew", *(f"net.{setting}" for setting in settings))
            self.ip(host, "link set lo up")

    def on(self, host):
        """The words that run a command on a host."""
        return ["ip", "netns", "exec", self.prefix + host]

    def run(self, host, *command, **options):
        return run(*self.on(host), *command, **options)

    def ip(self, host, *lines):
        return run("ip", "-netns", self.prefix + host, "-batch", "-", stdin="\n".join(lines) + "\n")

    def link(self, host, name, other, other_name, address=None):
        """A veth pair. The link address is that of the second end."""
        peer = f"name {other_name} netns {self.prefix}{other}"
        peer += f" address {address}" if address else ""
        self.ip(host, f"link add {name} up type veth peer {peer}")
        self.ip(other, f"link set {other_name} up")

    def bridge(self, name, *ends):
        """Joins interfaces, given as pairs of host and name, on a host of its own."""
        self.add(name)
        self.run(name, "sysctl", "-qew", "net.bridge.bridge-nf-call-iptables=0")
        self.ip(name, "link add bridge0 up type bridge")
        for host, interface in ends:
            self.link(name, f"to-{host}", host, interface)
            self.ip(name, f"link set to-{host} master bridge0")

    def single_packets(self, host, interface, gro=True):
        """As on a real wire, single packets cross, and the receiver may join them again."""
        offloads = f"tso off tx-udp-segmentation off gro {'on' if gro else 'off'}"
        self.run(host, "ethtool", "--features", interface, *offloads.split())

    def start(self, host, *command):
        """Starts the daemon of a host."""
        with open(self.directory / f"{host}.log", "w") as log:
            self.processes[host] = subprocess.Popen(
                [*self.on(host), *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def log(self, host):
        return f"{host}: " + (self.directory / f"{host}.log").read_text().strip()[-600:]

    def wait(self, what, condition, seconds=30, pause=0.05):
        """Waits until `condition` returns true instead of failing, while all daemons live."""
        deadline, last = time.monotonic() + seconds, ""
        while time.monotonic() < deadline:
            for host, process in self.processes.items():
                if process.poll() is not None:
                    raise Failure(f"a daemon has ended on {self.log(host)}")
            try:
                if condition():
                    return
            except (Failure, OSError) as error:
                last = str(error)
            time.sleep(pause)
        logs = [self.log(host) for host in self.processes]
        raise Failure("\n".join([f"waited {seconds} s for {what}. {last}", *logs]))

    def gateways(self, source, sink, bridged=False):
        """source - a - b - sink. The interface `out` sends, and `in` receives."""
        self.add(*dict.fromkeys([source, "a", "b", sink]))
        self.link(source, "out", "a", "lan", NEXT_HOP)
        if bridged:
            self.bridge("wire", ("a", "wan"), ("b", "wan"))
        else:
            self.link("a", "wan", "b", "wan", NEXT_HOP)
        self.link("b", "lan", sink, "in")
        self.ip("a", "addr add 10.10.1.1/24 dev lan", "addr add 192.0.2.1/24 dev wan")
        self.ip("b", "addr add 10.10.2.1/24 dev lan", "addr add 192.0.2.2/24 dev wan")
        self.ip("b", "route add 10.20.0.0/16 via 10.10.2.2")

    def hosts_with_addresses(self):
        """Lets `source` reach 10.20.0.1 on `sink`."""
        self.ip("source", "link set out mtu 1400", "addr add 10.10.1.2/24 dev out")
        self.ip("source", "route add default via 10.10.1.1")
        self.ip("sink", "link set in mtu 1400", "addr add 10.10.2.2/24 dev in")
        self.ip("sink", "addr add 10.20.0.1/32 dev lo", "route add default via 10.10.2.1")

    def wait_for_ping(self):
        ping = "ping -c 1 -W 0.2 10.20.0.1".split()
        self.wait("an answer through the tunnel", lambda: self.run("source", *ping))
