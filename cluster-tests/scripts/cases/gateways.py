"""What forwards between the hosts `a` and `b`: Evergate, wireguard-go, a floor or the kernel."""

import hashlib
import json
import shutil
import socket
from pathlib import Path

from .lab import BATCHED, PEERS, Failure, host_behind, peer_address, run

WIREGUARD_VERSION = "0.0.20260522-1"
WIREGUARD_SHA256 = "12ed4b9ae95bc6b1918aa0269ec3df6e97f68f94213a4cb62411005dc8042adb"
# Private and public keys: the test vectors of RFC 7748, section 6.1.
WIREGUARD_KEYS = {
    "a": (
        "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a",
        "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a",
    ),
    "b": (
        "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb",
        "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f",
    ),
}
# The ends of a tunnel: outer address, and protected network.
A = ("192.0.2.1", "10.10.1.0/24")
B = ("192.0.2.2", "10.20.0.0/16")
MEMBERS = ["m1", "m2", "m3"]
SECRET = "correct horse battery staple"
GCM = "aes256gcm16"


def connection(name, local, remote, start, encap=True, cipher=GCM):
    return f"""
[connections.{name}]
local_addrs = ["{local[0]}"]
remote_addrs = ["{remote[0]}"]
proposals = ["aes256gcm16-prfsha256-x25519"]
encap = {str(encap).lower()}
mobike = false
local = {{ auth = "psk", id = "{local[0]}" }}
remote = {{ auth = "psk", id = "{remote[0]}" }}

[connections.{name}.children.net]
local_ts = ["{local[1]}"]
remote_ts = ["{remote[1]}"]
esp_proposals = ["{cipher}"]
start_action = "{"start" if start else "none"}"
"""


def ctl(lab, binary, host, *words):
    return run(binary, "ctl", "--socket", lab.directory / f"{host}.sock", *words)


def start_member(lab, binary, host, tables, wrapper=()):
    key, file = lab.directory / "key", lab.directory / f"{host}.toml"
    if not key.exists():
        run(binary, "keygen", "--out", key)
    file.write_text(f"""
[member]
name = "{host}"
state_dir = "{lab.directory}/{host}"
key_file = "{key}"
admin_socket = "{lab.directory}/{host}.sock"

[secrets.all]
secret = "{SECRET}"
{tables}""")
    lab.start(host, *wrapper, binary, "run", "--config", file)


def start_cluster(lab, binary, tables):
    """Starts the `MEMBERS`, which reach each other at 10.77.0.1 and the next addresses."""
    ca = lab.directory / "ca"
    run(binary, "pki", "init", ca)
    members = ", ".join(f'{{ name = "{m}", address = "10.77.0.{m[1]}:4510" }}' for m in MEMBERS)
    for number, host in enumerate(MEMBERS, 1):
        run(binary, "pki", "issue", "--name", host, ca)
        own = f"""
[cluster]
listen = "10.77.0.{number}:4510"
ca = "{ca}/ca.pem"
cert = "{ca}/{host}.pem"
key = "{ca}/{host}.key"
members = [{members}]
"""
        start_member(lab, binary, host, own + tables)


def is_active(lab, binary, host):
    status = json.loads(ctl(lab, binary, host, "status", "--json"))
    return any(gateway.get("active") for gateway in status["gateways"])


def evergate(lab, binary, ends, dataplane="", encap=True, wrapper=BATCHED, cipher=GCM):
    """A tunnel from each of the `ends` on `b` to `a`."""
    for host in "ab":
        tables = f"[dataplane]\n{dataplane}\n"
        for number, end in enumerate(ends):
            local, remote = (A, end) if host == "a" else (end, A)
            tables += connection(f"t{number}", local, remote, host == "b", encap, cipher)
        start_member(lab, binary, host, tables, wrapper)
        lab.wait(f"{host} to start", lambda: ctl(lab, binary, host, "status"))

    def is_up():
        return ctl(lab, binary, "b", "sas", "--json").count('"spi_in"') >= len(ends)

    lab.wait(f"{len(ends)} Child SAs", is_up, seconds=60, pause=0.3)


def peers():
    return [(peer_address(peer), f"{host_behind(peer)}/32") for peer in range(PEERS)]


def kernel(lab):
    lab.ip("a", f"route add {B[1]} via {B[0]}")


def floor(lab, bench, kind):
    """The minimal forwarder, by `tun` or `xdp`."""
    if kind == "xdp":
        lab.start("a", *BATCHED, bench, "floor", "--xdp", "lan", "wan")
        lab.start("b", *BATCHED, bench, "floor", "--open", "--xdp", "wan", "lan")
        lab.wait("XDP programs", lambda: has_xdp(lab, "a", "lan") and has_xdp(lab, "b", "wan"))
        return
    lab.start("a", *BATCHED, bench, "floor")
    lab.start("b", *BATCHED, bench, "floor", "--open")
    for host in "ab":
        lab.wait("the TUN device", lambda: lab.ip(host, "link set floor0 up") == "")
    lab.ip("a", f"route add {B[1]} dev floor0")


def has_xdp(lab, host, interface):
    return "xdp" in lab.ip(host, f"link show {interface}")


def wireguard_program(settings):
    """The named wireguard-go, or else the pinned one of Debian forky, which is only unpacked."""
    if settings.wireguard_go:
        return settings.wireguard_go
    root = Path(settings.tools) / f"wireguard-go-{WIREGUARD_VERSION}"
    if not root.exists():
        mirror = run("apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)")
        mirror = next((uri for uri in mirror.split() if "security" not in uri), "")
        url = f"{mirror}pool/main/w/wireguard-go/wireguard-go_{WIREGUARD_VERSION}_amd64.deb"
        new = root.with_name(root.name + ".new")
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(parents=True)
        package = new / "package.deb"
        download = "/usr/lib/apt/apt-helper -o APT::Sandbox::User=root download-file"
        try:
            run(*download.split(), url, package)
        except Failure as error:
            raise Failure(f"{error}\nName a wireguard-go with --wireguard-go.") from error
        if hashlib.sha256(package.read_bytes()).hexdigest() != WIREGUARD_SHA256:
            raise Failure(f"{url} does not have the pinned checksum")
        run("dpkg-deb", "--extract", package, new)
        new.rename(root)
    return root / "usr/bin/wireguard-go"


def wireguard(lab, program):
    for host, other, (address, network) in ("a", "b", B), ("b", "a", A):
        # The control sockets of all namespaces are in one directory.
        device = lab.prefix + host
        path = Path(f"/var/run/wireguard/{device}.sock")
        lab.files.append(path)
        lab.start(host, *BATCHED, program, "--foreground", device)
        request = (
            f"set=1\nprivate_key={WIREGUARD_KEYS[host][0]}\nlisten_port=51820\n"
            f"public_key={WIREGUARD_KEYS[other][1]}\nendpoint={address}:51820\n"
            f"allowed_ip={network}\n\n"
        )
        lab.wait("wireguard-go to take its settings", lambda: is_accepted(path, request))
        lab.ip(host, f"link set {device} mtu 1400 up", f"route add {network} dev {device}")


def is_accepted(path, request):
    with socket.socket(socket.AF_UNIX) as control:
        control.settimeout(5)
        control.connect(str(path))
        control.sendall(request.encode())
        return control.recv(100).startswith(b"errno=0")
