"""Three networks, and the hosts on them.

    client 192.0.2.1 ───── outside ─┐
    control plane 10.211.0.10 ─ lan ─┼─ node1 … node5 (.11 … .15; pods in 10.212.N.0/24)
    server 10.10.2.100 ───── inside ─┘

The sandbox's own namespace is the control plane's.
"""

from .shell import run

NODES = [f"node{n}" for n in range(1, 6)]
CONTROL = "10.211.0.10"
SERVER = "10.10.2.100"
NETWORKS = {"lan": "10.211.0", "outside": "192.0.2", "inside": "10.10.2"}
# The addresses of peers inside their tunnels: the examples' pool, and the benchmark's.
POOL = "10.99.0.0/24"
CROWD = "10.128.0.0/16"


def on(host):
    """The beginning of a command that runs on a host's network."""
    return ["nsenter", f"--net=/run/netns/{host}"] if host else []


def ip(host, *commands):
    run(*on(host), "ip", "-batch", "-", stdin="\n".join(commands))


def address(node, network="lan"):
    return f"{NETWORKS[network]}.1{node[-1]}"


def pods(node):
    return f"10.212.{node[-1]}.0/24"


def add_host(host, number, networks):
    run("ip", "netns", "add", host)
    ip(host, "link set lo up")
    for network in networks:
        port = f"{host}-{network}"
        ip(
            "switch",
            f"link add {port} type veth peer {network} netns {host}",
            f"link set {port} master {network} up",
        )
        ip(
            host,
            f"address add {NETWORKS[network]}.{number}/24 dev {network}",
            f"link set {network} up",
        )
    if "outside" in networks:
        ip(host, f"address add 2001:db8::{number}/64 dev outside nodad")
    run(*on(host), "sysctl", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")


def plug(node, state):
    """Sets a node's ports at the switches `up` or `down`."""
    ip("switch", *(f"link set {node}-{network} {state}" for network in NETWORKS))


def create():
    run("ip", "netns", "add", "switch")
    for network in NETWORKS:
        ip("switch", f"link add {network} up type bridge mcast_snooping 0")
    ip(
        None,
        "link set lo up",
        "link add lan type veth peer control netns switch",
        f"address add {CONTROL}/24 dev lan",
        "link set lan up",
    )
    ip("switch", "link set control master lan up")
    add_host("client", 1, ["outside"])
    add_host("server", 100, ["inside"])
    for node in NODES:
        add_host(node, f"1{node[-1]}", NETWORKS)
    for node in NODES:
        # The client is also the router that learns the address of mode external.
        ip(node, f"route add default via {CONTROL}", "route add 203.0.113.0/24 via 192.0.2.1")
        ip("server", f"route add {pods(node)} via {address(node, 'inside')}")
        ip("client", f"route add {pods(node)} via {address(node, 'outside')}")
        for other in {None, *NODES} - {node}:
            ip(other, f"route add {pods(node)} via {address(node)}")
    # With mode external, BGP brings a better route.
    ip("server", *(f"route add {net} via 10.10.2.1 metric 1000" for net in (POOL, CROWD)))
