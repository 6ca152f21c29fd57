"""One tunnel, and everything that happens to the release that serves it."""

import contextlib
import json
import os
import signal
import time
from datetime import datetime

from . import cluster, network, outside
from .images import OLDER
from .release import NAME, installed
from .shell import EXAMPLES, RUN, ensure, get, kubectl, run, running, say, tools, until


def test(release, _):
    """helm test, and a sign-in at the console"""
    release.test()
    pod, url = f"{NAME}-0", "https://localhost:8443"
    curl = ["curl", "-sS", "--fail", "--insecure", "--noproxy", "*", "--cookie", ""]
    with running(RUN / "port-forward.log", tools() / "kubectl", "port-forward", pod, "8443"):
        until("the console answers", lambda: run(*curl, f"{url}/sign-in"), 60)
        form = "credential=" + release.ctl(pod, "console", "link", "--url", url)["code"]
        page = run(*curl, "--location", "--data", form, f"{url}/sign-in")
    ensure(f'data-member="{NAME}-2"' in page, f"the overview lacks a member:\n{page}")


def kill(release, _):
    """kill -9 of the active member"""
    pod = release.owner()
    os.kill(release.pid(pod), signal.SIGKILL)
    told = "its gateway addresses are blocked, and other members were notified at 2 addresses"
    until("its fencer tells", lambda: told in kubectl("logs", pod, "--container=fencer"), 30)


def delete(release, _):
    """the active pod is deleted"""
    kubectl("delete", "pod", release.owner())


def cut(release, pings):
    """the active member's node is cut off"""
    node = release.node(release.owner())
    if release.mode == "service":
        release.enter_at("node5" if node == "node4" else "node4")
        pings.flow()
    network.plug(node, "down")
    pings.flow()
    network.plug(node, "up")


def api(release, pings):
    """the API server hangs for 20 s; without a Service, the active member is then killed"""
    member = release.pid(release.owner())
    server = int((cluster.API / "kube-apiserver.pid").read_text())
    os.kill(server, signal.SIGSTOP)
    try:
        time.sleep(20)
        if release.mode != "service":
            os.kill(member, signal.SIGKILL)
        pings.flow()
    finally:
        os.kill(server, signal.SIGCONT)


def drain(release, _):
    """the active member's node is drained"""
    owner = release.owner()
    node = release.node(owner)
    kubectl("drain", node, "--delete-emptydir-data", "--timeout=180s")
    release.settle()
    ensure(release.node(owner) != node, f"{owner} is still on {node}")
    kubectl("uncordon", node)


def scale(release, _):
    """3 → 5 → 3 members, with the gateway on one that leaves"""
    before = containers(release)
    release.upgrade(replicas=5)
    release.ctl(f"{NAME}-0", "move", release.gateway()["name"], f"{NAME}-4")
    release.upgrade(replicas=3)
    ensure(containers(release) == before, "scaling restarted a container")


def upgrade(release, _):
    """helm upgrade replaces every pod"""
    before = containers(release)
    release.upgrade(podAnnotations={"upgraded": str(time.time())})
    ensure(not containers(release) & before, "the upgrade left a container running")


def volume(release, _):
    """the active member's volume is deleted"""
    owner = release.owner()

    def claim():
        return get("pvc", f"state-{owner}")["spec"].get("volumeName")

    before = claim()
    kubectl("delete", "pvc", f"state-{owner}", "--wait=false")
    kubectl("delete", "pod", owner)
    until("it has another volume", lambda: claim() not in (None, before))
    release.settle()
    # The SAs can only have come from the other members.
    release.ctl(owner, "move", release.gateway()["name"], owner)


def key(release, _):
    """the active member gets another key, as the manual says"""
    owner = release.owner()
    other = next(pod for pod in release.pods() if pod != owner)

    def keys():
        return {m["name"]: m["keys"] for m in release.ctl(other, "members")}.get(owner, [])

    before = set(keys())
    release.ctl(other, "drain", owner)
    removal = json.dumps([{"op": "remove", "path": f"/data/{owner}.key"}])
    kubectl("patch", "secret", f"{NAME}-members", "--type=json", "--patch", removal)
    release.helm("upgrade")
    kubectl("delete", "pod", owner)
    release.ctl(other, "member", "remove", owner)
    release.settle()
    ensure(keys() and not before & set(keys()), f"{owner} has the keys {keys()}")
    # Behind a Service, the member has got a sibling by itself.
    if release.mode != "service":
        release.ctl(owner, "move", release.gateway()["name"], owner)


STEPS = {s.__name__: s for s in [test, kill, delete, cut, api, drain, scale, upgrade, volume, key]}
# Steps in which a member with the host's network hands its gateway over, which loses nothing.
LOSSLESS = {"test", "delete", "drain", "scale", "upgrade", "volume", "key"}


def containers(release):
    statuses = [pod["status"] for pod in release.pods().values()]
    kinds = ["initContainerStatuses", "containerStatuses"]
    return {c["containerID"] for status in statuses for kind in kinds for c in status[kind]}


def member_spis(release):
    spis = []
    for sa in release.ctl(release.owner(), "sas", "--connection=branch"):
        spis += [sa["id"], sa["remote_spi"]]
        spis += [child[key] for child in sa["children"] for key in ("spi_in", "spi_out")]
    return {int(spi) for spi in spis}


def first_tunnel(release):
    kubectl("apply", f"--filename={EXAMPLES}/first-tunnel.yaml")
    outside.connect()
    now = time.time()
    created = min(pod["metadata"]["creationTimestamp"] for pod in release.pods().values())
    since_pods = now - datetime.fromisoformat(created).timestamp()
    say(
        f"  first tunnel: {now - release.began:.0f} s after helm install, {since_pods:.0f} s after "
        "the pods were created"
    )
    kubectl("wait", "--for=condition=Up", "--timeout=120s", "vpnconnection/branch")
    release.settle()


def play(mode, steps, pace):
    with contextlib.ExitStack() as stack:
        if mode == "external":
            stack.enter_context(outside.routers())
        release = stack.enter_context(installed(mode, pace, spread={"readZones": True}))
        # With two families, the tunnel is over IPv6 and `helm test` over IPv4.
        say(f"{mode}, at {release.addresses[-1]}")
        stack.enter_context(outside.strongswan(release.addresses[-1], release.psk))
        first_tunnel(release)
        zones = {member["zone"] for member in release.ctl(f"{NAME}-0", "members")}
        ensure(zones == {"a", "b", "c"}, f"the members are in the zones {zones}")
        spis = outside.peer_spis()
        ensure(len(spis) == 4, f"not one IKE SA and one Child SA: {spis}")
        pings = stack.enter_context(outside.pings())
        for name in steps:
            pings.begin()
            STEPS[name](release, pings)
            pings.flow()
            release.settle()
            sent, lost, gap = pings.end()
            say(f"  {STEPS[name].__doc__}: {lost} of {sent} pings lost, gap {gap * 1000:.0f} ms")
            ensure(outside.peer_spis() == spis, "strongSwan has other SAs than before")
            ensure(member_spis(release) == spis, "the cluster has other SAs than before")
            # BGP's hold time of three seconds is the longest wait besides the lease.
            ensure(gap < 4 + pace, "the gap is too long")
            ensure(
                not lost or mode != "hostNetwork" or name not in LOSSLESS, "a handover lost packets"
            )
        outside.swanctl("--rekey", "--child=net")
        until("the Child SA is rekeyed", lambda: len(outside.peer_spis() - spis) == 2)
        pings.flow()
        say("  the same SAs lived through all of it, and can be rekeyed")


def small(options):
    say("one member, and two with an arbiter")
    with contextlib.ExitStack() as stack:
        release = stack.enter_context(installed("hostNetwork", options.pace, replicas=1))
        stack.enter_context(outside.strongswan(release.addresses[0], release.psk))
        first_tunnel(release)
        spis, pings = outside.peer_spis(), stack.enter_context(outside.pings())
        arbiter = f"{NAME}-arbiter-0"
        steps = {
            "the one pod is deleted": lambda: delete(release, pings),
            "1 → 2 members": lambda: release.upgrade(replicas=2),
            cut.__doc__: lambda: cut(release, pings),
            upgrade.__doc__: lambda: upgrade(release, pings),
            "the arbiter is removed": lambda: release.ctl(f"{NAME}-0", "member", "remove", arbiter),
            "2 → 3 members": lambda: release.upgrade(replicas=3),
            "3 → 2 members": lambda: release.upgrade(replicas=2),
            "2 → 1 members": lambda: release.upgrade(replicas=1),
        }
        for what, step in steps.items():
            pings.begin()
            step()
            pings.flow()
            release.settle()
            sent, lost, gap = pings.end()
            say(f"  {what}: {lost} of {sent} pings lost, gap {gap * 1000:.0f} ms")
            ensure(outside.peer_spis() == member_spis(release) == spis, "the SAs have changed")


def recovery(options):
    say("recovery")
    with installed("hostNetwork", options.pace) as release:
        with outside.strongswan(release.addresses[0], release.psk):
            first_tunnel(release)
        survivor, *lost = sorted(release.pods())
        kubectl("delete", "pvc", "--wait=false", *(f"state-{pod}" for pod in lost))
        kubectl("delete", "pod", *lost)
        for value in (survivor, ""):
            release.values["recoverFrom"] = value
            release.helm("upgrade")
        release.settle()
        ensure(release.ctl(survivor, "status")["generation"] == 2, "it is no new generation")
        with outside.strongswan(release.addresses[0], release.psk):
            outside.connect()
            with outside.pings() as pings:
                pings.flow()
        say("  two of three volumes were lost; the cluster has three members again, and a tunnel")


def migration(options):
    say("migration")
    with installed("hostNetwork", options.pace, image={"tag": OLDER}) as release:
        release.settle()
        first, *others = sorted(release.pods())
        # That release refuses the policy of today's controller. A token tells a migration from a
        # recovery, which would drop it.
        release.ctl(first, "token", "create", "kept", "--role=reader")
        del release.values["image"]
        for value in (first, ""):
            release.values["recoverFrom"] = value
            release.helm("upgrade")
        release.settle()
        for pod in others:
            tokens = release.ctl(pod, "token", "list")
            ensure("kept" in [token["name"] for token in tokens], f"{pod} has {tokens}")
        with outside.strongswan(release.addresses[0], release.psk):
            first_tunnel(release)
            with outside.pings() as pings:
                pings.flow()
        say("  the older release's state was migrated; three members have it, and a tunnel")
