"""Nodes that compete with 40 busy processes get slower, but do not declare each other dead."""

import contextlib
from collections.abc import Iterator

from .cluster import Cluster
from .lab import MIB, Failure, Lab, kill
from .load import Load, WorkingSet
from .report import Report

PROCESSES = 40
NAME = f"beside {PROCESSES} busy processes"


@contextlib.contextmanager
def busy_processes(lab: Lab) -> Iterator[None]:
    with contextlib.ExitStack() as processes:
        for _ in range(PROCESSES):
            # The loop also ends if this test is killed.
            processes.callback(kill, lab.spawn(["sh", "-c", "while kill -0 $PPID; do :; done"], lab.folder))
        yield


def busy(lab: Lab, report: Report) -> None:
    seconds = lab.options.seconds or 300
    content = WorkingSet(lab, 256 * MIB)
    cluster = Cluster(lab, content.origins, size=3)
    load = Load(report, NAME, cluster, content, pause_seconds=0)
    with busy_processes(lab), load.phase("requests", seconds):
        pass
    with report.row(NAME, "membership"):
        if deaths := sum(node.events("member_dead") for node in cluster.nodes):
            raise Failure(f"{deaths} false deaths")
