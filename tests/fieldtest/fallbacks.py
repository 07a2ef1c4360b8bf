"""What has worked once still works in an outage, although the cluster has seen a newer index since."""

import time
from dataclasses import dataclass

from .cluster import Cluster
from .lab import Failure, Lab, side_by_side
from .report import Report
from .situations import LONGEST_TTL_SECONDS
from .workflow import Workflow


@dataclass(frozen=True)
class Case:
    client: str
    # It runs after the change at the origin.
    other_client: str
    first: str = "publish 1.0.0"
    change: str = "publish 1.1.0"
    version_in_outage: str = "1.0.0"


CASES = {
    "apt": Case("apt 'main contrib'", "apt_update", "publish_components 1.0.0", "publish_components 1.1.0"),
    "pixi-shards": Case("pixi", "pixi_for_another"),
    "go": Case("go_install tool", "go_install other", "publish 1.0.0; publish_tool tool", "publish_tool other"),
    # It comes of age during the outage.
    "npm": Case("npm", "npm", change="PUBLISHED=now publish 1.1.0"),
    "pip": Case("uv_lock", "uv_lock", version_in_outage="1.1.0"),
    "cargo": Case("cargo_lock", "cargo_lock", version_in_outage="1.1.0"),
}


def fallbacks(lab: Lab, report: Report) -> None:
    workflows = {name: Workflow(lab, name) for name in CASES}
    workflows["npm"].origin.directives = f" min-age={2 * LONGEST_TTL_SECONDS}s fallback=held"
    workflows["pixi-shards"].origin.directives = " fallback=held"
    cluster = Cluster(lab, [workflow.origin for workflow in workflows.values()], size=3)
    side_by_side(lambda workflow: run(report, cluster, workflow), workflows.values())


def run(report: Report, cluster: Cluster, workflow: Workflow) -> None:
    def install(situation: str, node: int, client: str, version: str | None) -> None:
        with report.row(client, situation) as row:
            found = workflow.install(lambda origin: cluster.site(origin, cluster.nodes[node]), client)
            row.seconds = found.seconds
            if found.error or version and found.version != version:
                raise Failure(f"{found.summary}\n{found.error}")

    case = CASES[workflow.name]
    workflow.change_origin(case.first)
    install("first", 0, case.client, "1.0.0")
    workflow.change_origin(case.change)
    time.sleep(LONGEST_TTL_SECONDS)
    install("refreshes", 1, case.other_client, None)
    time.sleep(LONGEST_TTL_SECONDS)
    with workflow.origin.outage("503"):
        install("refreshed, 503", 2, case.client, case.version_in_outage)
    with workflow.origin.outage("hang"):
        install("refreshed, hang", 0, case.client, case.version_in_outage)
