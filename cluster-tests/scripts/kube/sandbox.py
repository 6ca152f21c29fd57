"""Namespaces and a cgroup that hold the whole cluster.

Kubelets and container runtimes start daemons, mount file systems, make cgroups and change kernel
settings. Here they do so in their own PID, mount, network and cgroup namespaces, with the machine's
settings read-only, so that killing one process removes all of it.
"""

import contextlib
import os
import shutil
import signal
import subprocess
from pathlib import Path

from .shell import RUN, WORK, ensure, spawn, tools, until, write

CGROUP = "evergate-kubernetes"
# The sandbox's cgroup in each hierarchy, one a line.
CGROUPS = WORK / "cgroups"
# A kubelet does not start unless it finds or can set these. It is shown files in their place.
KUBELET_WANTS = {
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}


def init():
    """The PID of the sandbox's first process, or None."""
    with contextlib.suppress(OSError, ValueError):
        parent = int((WORK / "pid").read_text())
        if Path(f"/proc/{parent}/cwd").samefile(RUN):
            return int(Path(f"/proc/{parent}/task/{parent}/children").read_text())
    return None


def exists():
    return init() is not None


def hierarchies():
    """The mount point, type and options of each cgroup hierarchy."""
    mounts = [line.split()[1:4] for line in Path("/proc/mounts").read_text().splitlines()]
    return [mount for mount in mounts if mount[1] in ("cgroup", "cgroup2")]


def make_cgroups():
    """Makes them below ours, so that our limits hold. Version 2 allows that only at the root."""
    ours = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().split())
    made = []
    for point, _, options in hierarchies():
        below = next((v for k, v in ours.items() if k and f",{k}," in f",{options},"), "/")
        made.append(Path(point + below, CGROUP))
    write(CGROUPS, "\n".join(map(str, made)))
    for cgroup in [path for top in made for path in (top, top / "daemons")]:
        cgroup.mkdir(exist_ok=True)
        for name in ["cpuset.cpus", "cpuset.mems"]:
            if (cgroup / name).exists() and (cgroup.parent / name).exists():
                (cgroup / name).write_text((cgroup.parent / name).read_text())


def cgroups():
    return [Path(line) for line in CGROUPS.read_text().splitlines()] if CGROUPS.exists() else []


def join(below, pid=0):
    for cgroup in cgroups():
        (cgroup / below / "cgroup.procs").write_text(str(pid))


def create():
    remove()
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)
    make_cgroups()
    script = ["mount -t tmpfs run /run", "umount -R /sys/fs/cgroup"]
    script += ["mount -t tmpfs cgroups /sys/fs/cgroup"]
    for point, kind, options in hierarchies():
        script += [f"mkdir -p {point}", f"mount -t {kind} -o {options} {kind} {point}"]
    script += [f"mount --bind -o ro /proc/sys/{name} /proc/sys/{name}" for name in ("kernel", "vm")]
    for name, value in KUBELET_WANTS.items():
        script += [f"echo {value} >/run/value", f"mount --bind /run/value /proc/sys/{name}"]
        script += ["rm /run/value"]
    script += ["touch ready", "exec catatonit -P"]
    parent = spawn(
        RUN / "sandbox.log",
        "unshare",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "--net",
        "--cgroup",
        "sh",
        "-ec",
        "\n".join(script),
        cwd=RUN,
        preexec_fn=lambda: join("."),
    )
    write(WORK / "pid", str(parent.pid))
    until("the sandbox is ready", (RUN / "ready").exists, seconds=30, pause=0.05)
    # In version 2, a cgroup with processes cannot pass controllers on to its children.
    for pid in (parent.pid, init()):
        join("daemons", pid)


def call(command):
    """Runs a command in the sandbox, on the control plane's network. Returns its status."""
    ensure(exists(), "No cluster is running. Start one with: cargo xtask kubernetes up")
    environment = os.environ | {
        "KUBECONFIG": str(RUN / "api/admin.kubeconfig"),
        "KUBECACHEDIR": str(RUN / "kubectl"),
        "PATH": f"{tools()}:{os.environ['PATH']}",
    }
    enter = ["nsenter", f"--target={init()}", "--pid", "--mount", "--net", "--cgroup"]
    enter += ["env", f"--chdir={os.getcwd()}"]
    return subprocess.call([*enter, *command], env=environment, preexec_fn=lambda: join("daemons"))


def remove():
    if pid := init():
        os.kill(pid, signal.SIGKILL)
    until("the cluster's processes have ended", remove_cgroups, seconds=60, pause=0.1)
    CGROUPS.unlink(missing_ok=True)
    for node in RUN.glob("node*"):
        shutil.rmtree(node / "lib", ignore_errors=True)


def remove_cgroups():
    for cgroup in cgroups():
        for directory, _, _ in os.walk(cgroup, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)
    return not any(cgroup.exists() for cgroup in cgroups())
