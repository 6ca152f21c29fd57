"""Handshakes and memory, as the script `bench-handshake` measures them."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

from .lab import Failure, profiled

SCRIPT = Path(__file__).resolve().parent.parent / "bench-handshake"
# More would flatter Evergate, since charon's user-space ESP searches its SAs linearly.
HANDSHAKES = 1000


def last_run(settings, responder, **variables):
    with tempfile.NamedTemporaryFile("r") as results, profiled(settings):
        variables |= {"EVERGATE_BIN": settings.binary, "BENCH_BIN": settings.bench, "THREADS": 1}
        variables |= {"COUNT": HANDSHAKES, "CASES": "psk-x25519", "RESULTS": results.name}
        environment = os.environ | {name: str(value) for name, value in variables.items()}
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen([SCRIPT, responder], env=environment, **quiet) as script:
            try:
                _, errors = script.communicate()
            finally:
                # Unlike SIGKILL, this lets the script remove its namespaces.
                script.terminate()
                script.wait()
        if script.returncode != 0:
            raise Failure(errors.strip()[-2000:])
        report = json.loads(results.readlines()[-1])
    if report["established"] != report["count"]:
        raise Failure(f"only {report['established']} handshakes succeeded: {report['failures']}")
    return report


def rate(settings, responder, concurrency):
    report = last_run(settings, responder, RUNS=1, CONCURRENCY=concurrency, SIZES="")
    return {
        "per_cpu_second": report["responder"]["handshakes_per_cpu_second"],
        "per_second": report["handshakes_per_second"],
        "median_ms": report["latency_ms"]["median"],
    }


def memory(settings, responder, sizes):
    """The growth per SA while the responder goes to the last of the sizes."""
    report = last_run(settings, responder, RUNS=0, CONCURRENCY=16, SIZES=sizes)
    return {"kib": report["responder"]["rss_kib_per_sa"]}
