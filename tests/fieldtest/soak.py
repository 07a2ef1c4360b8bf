"""Ten minutes of traffic over a working set of three times the cache, through the events of a cluster's life."""

import time

from .client import download
from .cluster import Cluster
from .lab import MIB, Failure, Lab
from .load import Load, WorkingSet
from .report import Report

NODES = 3
REPLICAS = 2
DISK_BYTES = 48 * MIB


def soak(lab: Lab, report: Report) -> None:
    tenth = (lab.options.seconds or 600) / 10
    content = WorkingSet(lab, 3 * NODES * DISK_BYTES)
    cluster = Cluster(lab, content.origins, NODES, DISK_BYTES)
    first, second, third = cluster.nodes
    load = Load(report, "soak", cluster, content, pause_seconds=0.25)

    with load.phase("filling", tenth):
        # A scan of rarely used files, as large as all disks.
        scan = [file for origin, file in content.files[len(content.files) // 3 :] if origin is content.maven]
        download(lab, cluster.sites(content.maven), scan, clients=4)
    with load.phase("full", 2 * tenth):
        pass
    with report.row("soak", "replicas of popular keys") as row:
        # The last push may still be on its way to a replica.
        first.ask("wait", "--timeout", "2m")
        held = first.copies()
        popular = [key for key, _ in load.requested.most_common() if key in held][: len(held) // 10]
        lacking = [key for key in popular if held[key] < REPLICAS]
        row.note = f"the most requested {len(popular)} of {len(held)} keys"
        if lacking or not popular:
            raise Failure(f"{len(lacking)} lack a replica\n{lacking}")
    with load.phase("crash", 2 * tenth, broken=second):
        second.crash()
        load.take_out(second)
        time.sleep(1.5 * tenth)  # Beyond the repair delay.
        second.start()
        load.put_in(second)
    with load.phase("rolling restart", 1.5 * tenth):
        for node in cluster.nodes:
            load.restart(node)
            node.ask("wait", "--timeout", "2m")
    with load.phase("outage of one origin", 1.5 * tenth, broken=content.maven), content.maven.outage("503"):
        time.sleep(1.35 * tenth)
    with load.phase("after the outage", tenth):
        pass
    with load.phase("drain", tenth):
        load.take_out(third)
        third.ask("drain")
        third.stop()
