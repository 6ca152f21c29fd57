"""The chart, installed as docs/start/kubernetes.md says, and what can be asked of its members."""

import contextlib
import json
import secrets
import time

from . import cluster, network
from .shell import CHART, EXAMPLES, RUN, Failure, ensure, get, kubectl, run, tools, until, write

NAME = "evergate"
GATEWAY = "main"
# The example that each mode is installed from, and the addresses of its gateway.
MODES = {
    "hostNetwork": ("bare-metal.yaml", ["192.0.2.2", "2001:db8::2"]),
    "service": ("load-balancer.yaml", ["198.51.100.1"]),
    "external": ("bgp.yaml", ["203.0.113.1"]),
}
TIMERS_MS = {"lease": 350, "renew": 40, "heartbeat": 20, "election_min": 60, "election_max": 100}


def timers(pace):
    """The timers of `[cluster]`, slower than the defaults by a factor."""
    return {} if pace == 1 else {key: f"{ms * pace}ms" for key, ms in TIMERS_MS.items()}


@contextlib.contextmanager
def installed(mode, pace, **values):
    """A release for the time of a `with` block. After a failure it stays, to be looked at."""
    release = Release(mode, {"config": {"cluster": timers(pace)}} | values)
    uninstall()
    try:
        release.install()
        yield release
        release.leave_nodes_open()
    except Failure:
        with contextlib.suppress(Failure):
            cluster.keep_logs()
            print(kubectl("get", "pods", "--output=wide"), flush=True)
            write(RUN / "events.log", kubectl("events"))
        raise
    uninstall()


def uninstall():
    run(tools() / "helm", "uninstall", NAME, "--ignore-not-found")
    kinds = "jobs,pods,persistentvolumeclaims,secrets"
    kubectl("delete", kinds, "--all", "--grace-period=3")
    kubectl("delete", "configmaps", f"--selector=evergate.io/cluster={NAME}")
    kubectl("delete", "customresourcedefinitions", "--all")
    kubectl("uncordon", *network.NODES)
    for node in network.NODES:
        network.plug(node, "up")
        # A member that was killed or has moved leaves the protected prefixes blocked.
        for table in tables_of_members(node):
            run(*network.on(node), "nft", "delete", *table.split())
        run(*network.on(node), "sh", "-c", "ip route flush table 220; ip rule del priority 220; :")


def tables_of_members(node: str) -> list[str]:
    tables = run(*network.on(node), "nft", "list", "tables").splitlines()
    return [table for table in tables if " evergate" in table]


class Release:
    def __init__(self, mode, values):
        self.mode = mode
        self.example, self.addresses = MODES[mode]
        self.values = {"replicas": 3} | values
        self.psk = "k" + secrets.token_hex(24)
        self.began = None
        # Both versions of Helm get their turn.
        self.program = tools() / ("helm3" if mode == "external" else "helm")

    def install(self):
        cluster.provide_volumes(8)
        kubectl("create", "secret", "generic", "branch", f"--from-literal=psk={self.psk}")
        self.began = time.time()
        self.helm("install")
        if self.mode == "service":
            status = {"status": {"loadBalancer": {"ingress": [{"ip": self.addresses[0]}]}}}
            kubectl(
                "patch",
                "service",
                f"{NAME}-{GATEWAY}",
                "--subresource=status",
                "--type=merge",
                "--patch",
                json.dumps(status),
            )
            self.enter_at("node4")

    def helm(self, verb):
        values = write(RUN / "values.json", self.values)
        run(self.program, verb, NAME, CHART, "-f", EXAMPLES / self.example, "-f", values)

    def leave_nodes_open(self) -> None:
        """Uninstalls the release, after which its members must have removed their protection."""
        nodes = [self.node(pod) for pod in self.pods()]
        run(self.program, "uninstall", NAME)
        until("the members have stopped", lambda: not self.pods())
        for node in nodes:
            left = [table for table in tables_of_members(node) if "evergate-clear-" in table]
            ensure(not left, f"{node} is still closed: {left}")

    def upgrade(self, **values):
        self.values |= values
        self.helm("upgrade")
        self.settle()

    def test(self):
        run(self.program, "test", NAME)

    def enter_at(self, node):
        """Plays the load balancer, which sends to one of the nodes."""
        via = network.address(node, "outside")
        network.ip("client", f"route replace {self.addresses[0]} via {via}")

    def pods(self):
        found = get("pods", "--selector=app.kubernetes.io/component=member")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def node(self, pod):
        return get("pod", pod)["spec"]["nodeName"]

    def pid(self, pod):
        statuses = get("pod", pod)["status"]["containerStatuses"]
        (status,) = (status for status in statuses if status["name"] == "member")
        return cluster.main_process(status["containerID"])

    def ctl(self, pod, *arguments):
        command = ["evergate", "ctl", "--json", "--timeout=20", *arguments]
        return json.loads(kubectl("exec", pod, "--", *command))

    def gateway(self):
        """The gateway, or behind a Service the sibling, that has the most tunnels."""
        return max(self.ctl(f"{NAME}-0", "gateways"), key=lambda gateway: gateway["children"])

    def endpoints(self):
        """The UIDs of the pods that the gateway's Service leads to."""
        found = get("endpointslices", f"--selector=kubernetes.io/service-name={NAME}-{GATEWAY}")
        endpoints = [endpoint for one in found["items"] for endpoint in one["endpoints"] or []]
        return {endpoint["targetRef"]["uid"] for endpoint in endpoints}

    def owner(self):
        """The pod that serves the gateway."""
        return until("it has an owner", lambda: self.gateway()["member"])

    def settle(self):
        """Waits until the pods are ready, of the latest revision, and the cluster's voters."""
        sets = {NAME: self.values["replicas"]}
        if sets[NAME] == 2:
            sets[f"{NAME}-arbiter"] = 1
        wanted = [f"{name}-{n}" for name, replicas in sets.items() for n in range(replicas)]

        def settled():
            cluster.keep_logs()
            for name, replicas in sets.items():
                found = get("statefulset", name)
                status = found["status"]
                ensure(status.get("observedGeneration") == found["metadata"]["generation"], status)
                for count in ["replicas", "readyReplicas", "updatedReplicas"]:
                    ensure(status.get(count) == replicas, status)
            for name, pod in self.pods().items():
                ensure("deletionTimestamp" not in pod["metadata"], f"{name} is being deleted")
            leader = self.ctl(wanted[0], "status")["leader"]
            ensure(leader, "there is no leader")
            members = self.ctl(leader, "members")
            ensure(sorted(member["name"] for member in members) == wanted, members)
            for member in members:
                heard = "acknowledged_ms" in member and member["acknowledged_ms"] < 300
                ensure(member["voter"] and heard and not member["draining"], member)
            return True

        until(f"{len(wanted)} members are ready", settled, seconds=300, pause=2)
        if self.mode == "service" and self.values.get("service", {}).get("shared", True):
            pods = {pod["metadata"]["uid"] for pod in self.pods().values()}
            until("every pod is an endpoint", lambda: self.endpoints() == pods)
