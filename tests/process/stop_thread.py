"""Stops a thread of a process while it works: `stop_thread.py PID`. It goes on when the standard input ends."""

import ctypes
import os
import random
import sys

SEIZE, INTERRUPT, DETACH, ALL_THREADS = 0x4206, 0x4207, 17, 0x40000000
# writev and sendto. Only a worker that is polling a task writes to a connection; any other thread is allowed to wait.
WRITES = {"x86_64": ("20", "44"), "aarch64": ("66", "206")}[os.uname().machine]
libc = ctypes.CDLL(None, use_errno=True)
libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


def ptrace(request, thread):
    if libc.ptrace(request, thread, None, None) != 0:
        raise OSError(ctypes.get_errno(), "ptrace")


tasks = f"/proc/{sys.argv[1]}/task"
while True:
    thread = int(random.choice(os.listdir(tasks)))
    with open(f"{tasks}/{thread}/comm") as name:
        if not name.read().startswith("tokio"):
            continue
    ptrace(SEIZE, thread)
    ptrace(INTERRUPT, thread)
    os.waitpid(thread, ALL_THREADS)
    with open(f"{tasks}/{thread}/syscall") as call:
        if call.read().split()[0] in WRITES:
            break
    ptrace(DETACH, thread)
print("stopped", flush=True)
sys.stdin.read()
