"""Stops a thread of a process while it works: `stop_thread.py PID`. It goes on when the standard input ends."""

import contextlib
import ctypes
import os
import sys
from pathlib import Path

SEIZE, INTERRUPT, DETACH, TO_NEXT_CALL, ALL_THREADS = 0x4206, 0x4207, 17, 24, 0x40000000
# writev and sendto. Only a worker that is polling a task writes to a connection; any other thread is allowed to wait.
WRITES = {"x86_64": ("20", "44"), "aarch64": ("66", "206")}[os.uname().machine]
libc = ctypes.CDLL(None, use_errno=True)
libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


def ptrace(request: int, thread: int) -> None:
    if libc.ptrace(request, thread, None, None) != 0:
        raise OSError(ctypes.get_errno(), "ptrace")


tasks = Path(f"/proc/{sys.argv[1]}/task")
traced = set()
for task in tasks.iterdir():
    # A thread of the blocking pool may end at any time.
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        if (task / "comm").read_text().startswith("tokio"):
            ptrace(SEIZE, int(task.name))
            ptrace(INTERRUPT, int(task.name))
            traced.add(int(task.name))

while True:
    thread, status = os.waitpid(-1, ALL_THREADS)
    if not os.WIFSTOPPED(status):
        traced.discard(thread)
    elif (tasks / f"{thread}/syscall").read_text().split()[0] in WRITES:
        break
    else:
        ptrace(TO_NEXT_CALL, thread)

for other in traced - {thread}:
    with contextlib.suppress(ProcessLookupError):
        ptrace(INTERRUPT, other)
        os.waitpid(other, ALL_THREADS)
        ptrace(DETACH, other)
print("stopped", flush=True)
sys.stdin.read()
