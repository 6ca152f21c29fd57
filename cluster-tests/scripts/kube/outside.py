"""What is around the cluster: strongSwan as a peer, its traffic, and routers that speak BGP."""

import contextlib
import os
import re
import time

from .network import POOL, SERVER, on
from .shell import RUN, ensure, run, running, until, write

PEER = RUN / "strongswan"
SETTINGS = f"""
charon-systemd {{
    load = random nonce openssl kdf drbg kernel-libipsec kernel-netlink socket-default vici
    retransmit_timeout = 0.5
    retransmit_base = 1
    retransmit_tries = 240
    plugins {{ vici {{ socket = unix://{PEER}/vici }} }}
    journal {{ default = -1 }}
    filelog {{
        stderr {{
            time_format = %T
            default = 1
        }}
    }}
}}
swanctl {{ load = pem }}
"""
CONNECTION = """
connections {{
    gateway {{
        remote_addrs = {address}
        version = 2
        vips = 0.0.0.0
        encap = yes
        dpd_delay = 5s
        local {{
            auth = psk
            id = branch.example
        }}
        remote {{
            auth = psk
            id = gw.example
        }}
        children {{
            net {{
                remote_ts = 10.10.2.0/24
                esp_proposals = aes256gcm16
            }}
        }}
    }}
}}
secrets {{ ike {{ secret = {psk} }} }}
"""


def swanctl(*arguments):
    settings = f"STRONGSWAN_CONF={PEER}/strongswan.conf"
    return run("env", settings, "swanctl", *arguments, f"--uri=unix://{PEER}/vici")


@contextlib.contextmanager
def strongswan(address, psk):
    """The peer of helm/examples/first-tunnel.yaml, with ESP in user space."""
    settings = write(PEER / "strongswan.conf", SETTINGS)
    connection = write(PEER / "swanctl.conf", CONNECTION.format(address=address, psk=psk))
    environment = os.environ | {"STRONGSWAN_CONF": str(settings)}
    with running(PEER / "charon.log", *on("client"), "charon-systemd", env=environment):
        until("strongSwan listens", lambda: swanctl("--load-all", f"--file={connection}"))
        yield


def connect():
    """Sets the tunnel up, as soon as the gateway lets it."""

    def attempt():
        return peer_spis() or swanctl("--initiate", "--child=net", "--timeout=120")

    until("strongSwan has a tunnel", attempt, pause=1)


def peer_spis():
    """The SPIs of strongSwan's SAs, as numbers."""
    listing = swanctl("--list-sas", "--raw")
    spis = re.findall(r"(?:initiator-spi|responder-spi|spi-in|spi-out)=(\w+)", listing)
    return {int(spi, 16) for spi in spis} if "state=INSTALLED" in listing else set()


class Pings:
    """Echo requests from the client to the server, through the tunnel."""

    def __init__(self, log):
        self.log = log
        self.since = 0

    def replies(self):
        """The time of each reply since `begin`, by its number."""
        with open(self.log) as log:
            log.seek(self.since)
            found = re.findall(r"\[([\d.]+)\] \d+ bytes from .*icmp_seq=(\d+) ", log.read())
        return {int(number): float(when) for when, number in found}

    def flow(self):
        """Waits for ten more replies."""
        now = time.time()

        def fresh():
            return sum(when > now for when in self.replies().values()) >= 10

        until("packets pass the tunnel", fresh, seconds=60, pause=0.1)

    def begin(self):
        self.since = self.log.stat().st_size
        self.flow()

    def end(self):
        """The requests since `begin`, those without a reply, and the longest silence in seconds."""
        self.flow()
        replies = self.replies()
        times = sorted(replies.values())
        sent = max(replies) - min(replies) + 1
        return sent, sent - len(replies), max(b - a for a, b in zip(times, times[1:]))


@contextlib.contextmanager
def pings():
    log = write(RUN / "pings.log", "")
    ensure("ipsec0" in run(*on("client"), "ip", "route", "get", SERVER), "no route into the tunnel")
    with running(log, *on("client"), "stdbuf", "-oL", "ping", "-Dn", "-i0.02", SERVER):
        yield Pings(log)


ROUTER = """
log stderr all;
router id {address};
protocol device {{}}
protocol kernel {{ ipv4 {{ export all; }}; }}
protocol bgp members {{
    local {address} as 65000;
    neighbor range {address_range} as 65001;
    error wait time 1, 5;
    ipv4 {{ import where net ~ {accepted}; export none; }};
}}
"""


@contextlib.contextmanager
def routers():
    """The two neighbours of helm/examples/bgp.yaml."""
    with contextlib.ExitStack() as stack:
        for host, address, address_range, accepted in [
            ("client", "192.0.2.1", "192.0.2.0/24", "203.0.113.0/24"),
            ("server", SERVER, "10.10.2.0/24", POOL),
        ]:
            text = ROUTER.format(address=address, address_range=address_range, accepted=accepted)
            bird = ["bird", "-f", "-c", write(RUN / f"{host}.bird", text), "-s", f"/run/{host}.ctl"]
            stack.enter_context(running(RUN / f"{host}-bird.log", *on(host), *bird))
        yield
