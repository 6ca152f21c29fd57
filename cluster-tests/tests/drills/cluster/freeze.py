"""Stops the threads of a process whose names begin with a prefix, until that process ends."""

import ctypes
import os
import sys
from pathlib import Path

SEIZE, INTERRUPT, ALL_THREADS = 0x4206, 0x4207, 0x40000000

process, prefix = sys.argv[1:]
ptrace = ctypes.CDLL(None, use_errno=True).ptrace
ptrace.argtypes = [ctypes.c_long] * 4
for task in Path(f"/proc/{process}/task").iterdir():
    if (task / "comm").read_text().startswith(prefix):
        for request in (SEIZE, INTERRUPT):
            if ptrace(request, int(task.name), 0, 0) != 0:
                sys.exit(os.strerror(ctypes.get_errno()))
try:
    while True:
        os.waitpid(-1, ALL_THREADS)
except ChildProcessError:
    pass
