"""Running programs, and waiting for conditions."""

import contextlib
import functools
import json
import subprocess
import time
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
CHART = TOP / "helm/evergate"
EXAMPLES = TOP / "helm/examples"
WORK = TOP / "target/cluster-tests/kubernetes"
# What belongs to one cluster. It stays for its logs until the next one starts.
RUN = WORK / "run"


class Failure(Exception):
    """Something is not as it should be."""


def ensure(condition, complaint):
    if not condition:
        raise Failure(complaint)


def say(text):
    print(time.strftime("%H:%M:%S"), text, flush=True)


def run(*command, stdin="", timeout=None):
    """Returns a program's output, or fails with what it said."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(
            words, input=stdin, capture_output=True, text=True, timeout=timeout, check=False
        )
    except subprocess.TimeoutExpired as late:
        raise Failure(f"{' '.join(words)}: no end after {timeout} s") from late
    ensure(done.returncode == 0, f"{' '.join(words)}:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
    return done.stdout


def spawn(log, *command, **options):
    """Starts a program in a session of its own, so that it can outlive us."""
    log.parent.mkdir(parents=True, exist_ok=True)
    with open(log, "a") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        words = [str(word) for word in command]
        return subprocess.Popen(words, start_new_session=True, **(streams | options))


@contextlib.contextmanager
def running(log, *command, **options):
    """Runs a program for the time of a `with` block."""
    process = spawn(log, *command, **options)
    try:
        yield process
    finally:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(10)
        process.kill()
        process.wait()


def until(what, condition, seconds=180, pause=0.5):
    """Returns the first true result of `condition`. A Failure in it means: not yet."""
    deadline, reason = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except Failure as failure:
            reason = f" ({failure})"
        time.sleep(pause)
    raise Failure(f"not within {seconds} s: {what}{reason}")


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text if isinstance(text, str) else json.dumps(text, indent=1))
    return path


@functools.cache
def tools():
    """The directory of kubectl, helm and the others."""
    return Path(run(TOP / "cluster-tests/scripts/kubernetes-tools").strip())


def kubectl(*arguments, stdin=""):
    return run(tools() / "kubectl", *arguments, stdin=stdin, timeout=400)


def get(*arguments):
    return json.loads(kubectl("get", "--output=json", *arguments))


def apply(*objects):
    kubectl("apply", "--filename=-", stdin="\n".join(map(json.dumps, objects)))
