"""A node with three mirrors stays within a memory limit of 256 MiB. Needs root.

The node reads the limit from files that stand in for its control group. The kernel does not enforce it, so the peak is known.
"""

import json
import random
import shlex
from pathlib import Path

from .client import download
from .cluster import Cluster
from .lab import KIB, MIB, Failure, Lab, side_by_side
from .origin import Origin
from .report import Report

LIMIT_BYTES = 256 * MIB
# What the program's code and the kernel's socket buffers need beside the heap.
RESERVE_BYTES = 48 * MIB
PACKAGES = 150


def with_limit(lab: Lab) -> Path:
    """Returns a script that runs the program with the limit, in both versions of control groups."""
    groups = lab.folder / "cgroup"
    (groups / "memory").mkdir(parents=True)
    for name in ["memory.max", "memory/memory.limit_in_bytes"]:
        (groups / name).write_text(str(LIMIT_BYTES))
    inner = 'mount --bind "$0" /sys/fs/cgroup && exec "$@"'
    command = shlex.join(["unshare", "--mount", "sh", "-c", inner, str(groups), str(lab.options.program)])
    script = lab.folder / "limited"
    script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    script.chmod(0o755)
    return script


def memory(lab: Lab, report: Report) -> None:
    origins = [Origin(lab, name) for name in ["one", "two", "three"]]
    npm = Origin(lab, "npm", "npm", "default_type application/json;")
    for number in range(PACKAGES):
        index = {"name": f"p{number}", "versions": {}, "readme": random.randbytes(512 * KIB).hex()}
        (npm.root / f"p{number}").write_text(json.dumps(index))
    cluster = Cluster(lab, [*origins, npm], size=1, program=with_limit(lab))

    def read(origin: Origin) -> None:
        [site] = cluster.sites(origin)
        if origin is npm:
            options = f"-sSf --compressed --parallel --parallel-max 16 -o /dev/null --oauth2-bearer {site.token}"
            lab.run(["curl", *options.split(), f"{site.url}/p[0-{PACKAGES - 1}]"])
            return
        files = [origin.put(f"{origin.name}-{n}", 30 * MIB if n % 100 == 0 else 400 * KIB) for n in range(400)]
        download(lab, [site], files * 3, clients=16)

    with report.row("four busy mirrors", "in 256 MiB") as row:
        side_by_side(read, [*origins, npm])
        peak = cluster.nodes[0].peak_memory_bytes()
        row.note = f"peak of {peak // MIB} MiB"
        if peak > LIMIT_BYTES - RESERVE_BYTES:
            raise Failure("too much memory")
