"""Kubernetes itself: the control plane, CoreDNS, and nodes with containerd, kubelet and kube-proxy.

What a cloud would add, the tests play themselves: they provide volumes and load balancer addresses.
"""

import contextlib
import time
import uuid
from pathlib import Path

from . import network
from .images import IMAGES, PAUSE
from .network import CONTROL, NODES, on
from .shell import RUN, TOP, apply, ensure, get, kubectl, run, say, spawn, tools, until, write

API = RUN / "api"
KUBECONFIG = f"--kubeconfig={API}/admin.kubeconfig"
# The mode of each node's kube-proxy. The node at which a packet enters decides where it goes.
PROXY_MODES = dict.fromkeys(NODES, "nftables") | {"node5": "iptables"}

# Gives containerd and kubelet their usual paths, in the node's directory.
BOOT = """
mkdir -p lib log
hostname "$0"
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs run /run
mount --make-rshared /
exec containerd --config containerd.toml
"""

CONTAINERD = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
# Lowering the score needs CAP_SYS_RESOURCE, which root in a container may lack.
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{directory}/cni" }}
"""

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "featureGates": {"KubeletCrashLoopBackOffMax": True},
    "crashLoopBackOff": {"maxContainerRestartPeriod": "3s"},
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "failSwapOn": False,
    "maxOpenFiles": 4096,
    "evictionHard": {"memory.available": "1Mi"},
    "imageGCHighThresholdPercent": 100,
    "localStorageCapacityIsolation": False,
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    "clusterDomain": "cluster.local",
    "clusterDNS": [CONTROL],
    "resolvConf": "",
}

COREFILE = f"""
. {{
    bind {CONTROL}
    errors
    kubernetes cluster.local {{
        kubeconfig {API}/admin.kubeconfig test
    }}
}}
"""


def start():
    """Starts the cluster unless it runs, and gives its nodes the current images."""
    if not (RUN / "started").exists():
        began = time.monotonic()
        network.create()
        start_control_plane()
        for node in NODES:
            start_node(node)
        until("the nodes have registered", lambda: kubectl("get", "nodes", *NODES), pause=2)
        kubectl("wait", "--for=condition=Ready", "--timeout=300s", "nodes", "--all")
        version = get("nodes")["items"][0]["status"]["nodeInfo"]["kubeletVersion"]
        say(f"Kubernetes {version} with {len(NODES)} nodes after {time.monotonic() - began:.0f} s")
        (RUN / "started").touch()
    for archive in IMAGES.glob("*.tar"):
        loaded = RUN / f"{archive.stem}.loaded"
        if not loaded.exists() or loaded.stat().st_mtime < archive.stat().st_mtime:
            for node in NODES:
                run(*within(node), "ctr", "--namespace=k8s.io", "images", "import", archive)
            loaded.touch()


def start_control_plane():
    run("setsid", "--wait", TOP / "cluster-tests/scripts/kubernetes-api", "start", API, CONTROL)
    alone = [KUBECONFIG, "--leader-elect=false", "--secure-port=0"]
    spawn(
        API / "controllers.log",
        tools() / "kube-controller-manager",
        *alone,
        f"--root-ca-file={API}/ca.crt",
        f"--service-account-private-key-file={API}/tokens.key",
        f"--flex-volume-plugin-dir={API}/volume-plugins",
        "--pvclaimbinder-sync-period=2s",
    )
    spawn(API / "scheduler.log", tools() / "kube-scheduler", *alone)
    spawn(API / "dns.log", tools() / "coredns", "-conf", write(API / "Corefile", COREFILE))
    apply(
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {
                "name": "directories",
                "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
            },
            "provisioner": "kubernetes.io/no-provisioner",
        }
    )


def within(node):
    """The beginning of a command that runs on a node, and sees its mounts."""
    pid = (RUN / node / "pid").read_text()
    return ["nsenter", f"--target={pid}", "--net", "--mount", "--uts"]


def start_node(node):
    directory = RUN / node
    write(directory / "containerd.toml", CONTAINERD.format(pause=PAUSE, directory=directory))
    addresses = {
        "type": "host-local",
        "subnet": network.pods(node),
        "routes": [{"dst": "0.0.0.0/0"}],
    }
    plugin = {"type": "ptp", "ipam": addresses}
    write(
        directory / "cni/pods.conflist",
        {"cniVersion": "0.4.0", "name": "pods", "plugins": [plugin]},
    )
    containerd = spawn(
        directory / "containerd.log",
        *on(node),
        "unshare",
        "--mount",
        "--uts",
        "sh",
        "-ec",
        BOOT,
        node,
        cwd=directory,
    )
    write(directory / "pid", str(containerd.pid))
    until(
        "containerd listens",
        lambda: "successfully booted" in (directory / "containerd.log").read_text(),
    )
    zone = "abcab"[NODES.index(node)]
    spawn(
        directory / "kubelet.log",
        *within(node),
        tools() / "kubelet",
        KUBECONFIG,
        f"--config={write(directory / 'kubelet.json', KUBELET)}",
        f"--node-ip={network.address(node)}",
        f"--node-labels=topology.kubernetes.io/zone={zone}",
    )
    # The zeros keep it from changing the limits of connection tracking, which are the machine's.
    spawn(
        directory / "kube-proxy.log",
        *within(node),
        tools() / "kube-proxy",
        KUBECONFIG,
        f"--proxy-mode={PROXY_MODES[node]}",
        "--cluster-cidr=10.212.0.0/16",
        "--conntrack-max-per-core=0",
        "--conntrack-min=0",
        "--oom-score-adj=0",
    )


def provide_volumes(count):
    """Adds empty volumes that any node can mount, like those of a storage network."""
    anywhere = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]
    volumes = []
    for _ in range(count):
        directory = RUN / "volumes" / uuid.uuid4().hex[:8]
        directory.mkdir(parents=True)
        spec = {
            "storageClassName": "directories",
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": anywhere}},
        }
        metadata = {"name": f"volume-{directory.name}"}
        volumes.append(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
        )
    apply(*volumes)


def keep_logs():
    """Links the containers' logs into one directory, where they outlive their pods."""
    (RUN / "pods").mkdir(exist_ok=True)
    for log in RUN.glob("node*/log/pods/*/*/*.log"):
        _, pod, uid = log.parts[-3].split("_")
        with contextlib.suppress(OSError):
            (RUN / "pods" / f"{pod}-{uid[:4]}-{log.parent.name}-{log.name}").hardlink_to(log)


def main_process(container_id):
    """The PID of a container's first process."""
    name = container_id.removeprefix("containerd://")
    files = [
        Path(f"/proc/{(RUN / node / 'pid').read_text()}/root/run/containerd")
        / f"io.containerd.runtime.v2.task/k8s.io/{name}/init.pid"
        for node in NODES
    ]
    found = [file for file in files if file.exists()]
    ensure(found, f"no node runs container {name}")
    return int(found[0].read_text())
