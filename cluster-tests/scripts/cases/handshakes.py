"""The CPU time and the memory that a responder takes for IKE SAs, with the same clients for each.

The figures of a cluster are those of all its members together.
"""

import json

from . import gateways
from .gateways import MEMBERS, SECRET
from .lab import Failure, Lab, profiled, run

# More would flatter Evergate, since charon's user-space ESP searches its SAs linearly.
HANDSHAKES = 1000
# The number of the first client that warms a responder up.
WARM_UP = 5_000_000
IKE = "aes256gcm16-prfsha256-x25519"
ESP = "aes256gcm16"
CLIENT = "192.0.2.1"
RESPONDER = "192.0.2.2"
# Each client has an address of its own in the first network, and wants to reach the second.
CLIENT_NET = "10.128.0.0/9"
PROTECTED_NET = "10.10.2.0/24"


def network(lab, address):
    """client - m1, which has this address."""
    lab.add("client", "m1")
    lab.link("client", "wan", "m1", "wan")
    lab.ip("client", f"addr add {CLIENT}/24 dev wan")
    lab.ip("m1", f"addr add {address}/24 dev wan", "addr add 10.10.2.1/32 dev lo")


def certificates(lab):
    """Writes a CA, and a key of P-256 with a certificate for `client` and for `b`."""
    files = lab.directory
    for name in "ca", "client", "b":
        key = run(*"pki --gen --type ecdsa --size 256 --outform pem".split())
        (files / f"{name}.key").write_text(key)
    form = "--digest sha256 --outform pem".split()
    own = ["--in", files / "ca.key", "--type", "ecdsa", "--dn", "CN=ecdsa authority"]
    (files / "ca.pem").write_text(run("pki", "--self", "--ca", *own, *form))
    issue = ["pki", "--issue", "--cacert", files / "ca.pem", "--cakey", files / "ca.key", *form]
    for name in "client", "b":
        key = ["--in", files / f"{name}.key", "--type", "priv"]
        names = ["--dn", f"CN={name}.test", "--san", f"{name}.test"]
        (files / f"{name}.pem").write_text(run(*issue, *key, *names))


def policy(lab, ecdsa):
    auth = "pubkey" if ecdsa else "psk"
    text = f"""
[limits]
cookie_threshold = 0
cookie_threshold_ip = 0
block_threshold = 0
half_open = 100000

[connections.bench]
local_addrs = ["{RESPONDER}"]
proposals = ["{IKE}"]
unique = "never"
max_devices = 0
rekey_time = "0s"
dpd_delay = "0s"
remote = {{ auth = "{auth}", id = "*.test" }}

[connections.bench.children.net]
local_ts = ["{PROTECTED_NET}"]
remote_ts = ["{CLIENT_NET}"]
esp_proposals = ["{ESP}"]
rekey_time = "0s"

[connections.bench.local]
auth = "{auth}"
id = "b.test"
"""
    if ecdsa:
        text += f"""certs = ["{lab.directory}/b.pem"]

[secrets.key]
file = "{lab.directory}/b.key"

[authorities.bench]
cacert = "{lab.directory}/ca.pem"
"""
    return text


def member(lab, binary, ecdsa):
    network(lab, RESPONDER)
    gateways.start_member(lab, binary, "m1", policy(lab, ecdsa))
    lab.wait("m1 to start", lambda: gateways.ctl(lab, binary, "m1", "status"))


def cluster(lab, binary, ecdsa):
    """Three members. Only the first has a link to the clients, so it gets the gateway."""
    network(lab, "192.0.2.251")
    lab.ip("m1", "link add raft up type bridge", "addr add 10.77.0.1/24 dev raft")
    for number, host in enumerate(MEMBERS[1:], 2):
        lab.add(host)
        lab.link(host, "raft", "m1", f"to-{host}")
        lab.ip("m1", f"link set to-{host} master raft")
        lab.ip(host, f"addr add 10.77.0.{number}/24 dev raft")
        lab.ip(host, "link add wan up type bridge", f"addr add 192.0.2.25{number}/24 dev wan")
    gateway = f'[gateways.g1]\nouter = ["{RESPONDER}/24"]\ninner = []\n'
    gateways.start_cluster(lab, binary, gateway + policy(lab, ecdsa))

    def has_the_gateway():
        if gateways.is_active(lab, binary, "m1"):
            return True
        gateways.ctl(lab, binary, "m1", "move", "g1", "m1")
        return False

    lab.wait("m1 to serve the gateway", has_the_gateway, pause=0.1)


def charon(lab, _binary, _ecdsa):
    """As an operator with many peers would have it: a hash table for its SAs, and a log of what is
    established only. ESP is in user space, as with the member."""
    network(lab, RESPONDER)
    files = lab.directory
    plugins = "random nonce openssl pem pkcs1 pubkey kdf drbg sha1 sha2 aes hmac gcm curve25519 gmp"
    plugins += " x509 constraints kernel-libipsec kernel-netlink socket-default vici updown"
    (files / "strongswan.conf").write_text(f"""
charon-systemd {{
    load = {plugins}
    dos_protection = no
    cookie_threshold = 0
    block_threshold = 0
    ikesa_table_size = 16384
    ikesa_table_segments = 16
    filelog {{ log {{ path = {files}/charon.log
        default = 0 }} }}
    journal {{ default = -1 }}
    plugins {{
        vici {{ socket = unix://{files}/vici.sock }}
        kernel-libipsec {{ allow_peer_ts = yes }}
    }}
}}
swanctl {{ load = pem pkcs1 x509 pubkey openssl random nonce sha1 sha2 hmac }}
""")
    (files / "swanctl.conf").write_text(f"""
connections {{ bench {{
    version = 2
    mobike = no
    local_addrs = {RESPONDER}
    remote_addrs = %any
    proposals = {IKE}
    unique = never
    rekey_time = 0s
    dpd_delay = 0s
    local {{ auth = psk
        id = b.test }}
    remote {{ auth = psk
        id = *.test }}
    children {{ net {{
        local_ts = {PROTECTED_NET}
        remote_ts = {CLIENT_NET}
        esp_proposals = {ESP}
        rekey_time = 0s }} }} }} }}
secrets {{ ike-all {{ secret = "{SECRET}" }} }}
""")
    environment = ["env", f"STRONGSWAN_CONF={files}/strongswan.conf", f"SWANCTL_DIR={files}"]
    lab.start("m1", *environment, "/usr/sbin/charon-systemd")
    lab.wait("charon to start", (files / "vici.sock").exists)
    load = ["/usr/sbin/swanctl", "--load-all", "--noprompt", "--uri", f"unix://{files}/vici.sock"]
    run(*environment, *load)


def connect(lab, settings, clients, concurrency, ecdsa=False):
    """Sets up an IKE SA for each number in `clients`, and returns the report of evergate-bench."""
    options = f"""--against {RESPONDER} --local {CLIENT} --remote-id b.test
        --first {clients.start} --count {len(clients)} --concurrency {concurrency}
        --proposal {IKE} --esp-proposal {ESP} --local-net {CLIENT_NET} --remote-ts {PROTECTED_NET}
        --timeout 600 --keep --json""".split()
    options += [f"--responder-pid={process.pid}" for process in lab.processes.values()]
    if ecdsa:
        options += ["--id-template", "client.test", "--cacert", lab.directory / "ca.pem"]
        options += ["--cert", lab.directory / "client.pem", "--key", lab.directory / "client.key"]
    else:
        options += ["--psk", SECRET]
    report = json.loads(lab.run("client", settings.bench, "handshake", *options, timeout=660))
    if report["established"] != len(clients):
        raise Failure(f"only {report['established']} handshakes succeeded: {report['failures']}")
    return report


def rate(settings, responder, concurrency, ecdsa=False):
    with Lab() as lab:
        if ecdsa:
            certificates(lab)
        responder(lab, settings.binary, ecdsa)
        # The first handshakes pay for what is set up once.
        connect(lab, settings, range(WARM_UP, WARM_UP + 20), concurrency, ecdsa)
        with profiled(settings):
            report = connect(lab, settings, range(HANDSHAKES), concurrency, ecdsa)
    return {
        "per_cpu_second": report["responder"]["handshakes_per_cpu_second"],
        "per_second": report["handshakes_per_second"],
        "median_ms": report["latency_ms"]["median"],
    }


def memory(settings, responder, sizes):
    """The growth per SA while the responder goes to the last of the sizes."""
    with Lab() as lab:
        responder(lab, settings.binary, False)
        with profiled(settings):
            for held, size in zip([0, *sizes], sizes):
                report = connect(lab, settings, range(held, size), 16)
    return {"kib": report["responder"]["rss_kib_per_sa"]}
