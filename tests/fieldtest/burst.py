"""A burst of cold requests at one node stays within the memory and descriptors that the manual states."""

import contextlib
import re
import time
from concurrent.futures import ThreadPoolExecutor

from .client import Connection, require_none
from .cluster import Cluster
from .lab import KIB, MIB, REPOSITORY, Failure, Lab, timed
from .origin import Origin
from .report import Report

REQUESTS = 2000
NAME = f"{REQUESTS:,} concurrent cold requests"


def stated_limits() -> tuple[int, int]:
    """Returns the bytes of memory and the number of descriptors."""
    manual = (REPOSITORY / "docs/sizing.md").read_text()
    stated = re.search(rf"{NAME}[^.]*?([\d,]+)\sMiB[^.]*?([\d,]+)\s(?:file\s)?descriptors", manual)
    if not stated:
        raise Failure(f"docs/sizing.md lacks '{NAME} ... N MiB ... N descriptors'")
    memory, descriptors = (int(number.replace(",", "")) for number in stated.groups())
    return memory * MIB, descriptors


def burst(lab: Lab, report: Report) -> None:
    origin = Origin(lab, "files")
    cluster = Cluster(lab, [origin])
    files = [origin.put(str(n), 2 * MIB if n % 50 == 0 else 64 * KIB) for n in range(REQUESTS)]
    connections = [lab.enter_context(contextlib.closing(Connection(lab, cluster.sites(origin)[0]))) for _ in files]
    failures = []

    def exchange() -> None:
        # The link is paused until all requests are sent, so that none ends before the last one begins.
        with origin.paused():
            for connection, file in zip(connections, files):
                connection.send(file)
        for connection, file in zip(connections, files):
            try:
                connection.receive(file)
            except Failure as failure:
                failures.append(failure)

    with report.row(NAME, "at one node") as row, ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda connection: connection.http.connect(), connections))
        running, descriptors = pool.submit(timed, exchange), 0
        while not running.done():
            descriptors = max(descriptors, *(node.descriptors() for node in cluster.nodes))
            time.sleep(0.05)
        memory = max(node.peak_memory_bytes() for node in cluster.nodes)
        row.seconds, row.traffic = running.result(), origin.traffic()
        row.note = f"peak of {memory // MIB} MiB and {descriptors} descriptors"
        require_none(failures, REQUESTS)
        memory_max, descriptors_max = stated_limits()
        if memory > memory_max or descriptors > descriptors_max:
            raise Failure(f"docs/sizing.md states {memory_max // MIB} MiB and {descriptors_max} descriptors")
