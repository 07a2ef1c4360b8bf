"""A cluster of the previous release is upgraded node by node under traffic, serves its data without origins, and is rolled back."""

import contextlib
import json
from pathlib import Path

from .client import download
from .cluster import Cluster
from .lab import MIB, Failure, Lab
from .load import Load, WorkingSet
from .origin import Origin
from .report import Report
from .situations import check_answer, check_traffic
from .workflow import Outcome, Workflow

# Together, the steps outlast the lifetime of metadata, so nodes of both versions validate for each other.
STEP_SECONDS = 25


def upgrade(lab: Lab, report: Report) -> None:
    if not lab.options.previous:
        raise Failure("--previous must name the binary of the previous release")
    content, archive = WorkingSet(lab, 64 * MIB), Origin(lab, "archive")
    pinned = [Workflow(lab, name) for name in ["skopeo", "hf-snapshot"]]
    origins = [*content.origins, archive, *(workflow.origin for workflow in pinned)]
    cluster, installed = Cluster(lab, origins, size=3, program=lab.options.previous), {}

    def install(workflow: Workflow) -> Outcome:
        client = "snapshot_download" if workflow.recipe.kind == "hf" else None
        return workflow.install(lambda origin: cluster.site(origin, cluster.nodes[0]), client)

    for workflow in pinned:
        workflow.change_origin("publish 1.0.0")
        installed[workflow] = install(workflow)
        cluster.nodes[0].ask("pin", f"{workflow.name}/team/demo")
    old_files = [archive.put("in-blocks.bin", 256 * MIB), *archive.put_small_files("small", 30)]
    download(lab, cluster.sites(archive), old_files, clients=3)
    cluster.until_converged()

    load = Load(report, "upgrade", cluster, content, pause_seconds=0.25)
    with load.phase("before", STEP_SECONDS):
        pass

    def restart_all(program: Path, situation: str) -> None:
        with archive.outage("503"):
            for node in cluster.nodes:
                cluster.until_converged()
                with load.phase(f"{node.name}, {situation}", STEP_SECONDS):
                    node.program = program
                    load.restart(node)
                    download(lab, cluster.sites(archive), old_files, clients=3)
                    node.ask("deny", "archive/bad")

    restart_all(lab.options.program, "upgraded")
    with report.row("upgrade", "without origins"), contextlib.ExitStack() as outages:
        for origin in content.origins:
            outages.enter_context(origin.outage("503"))
            held = [file for at, file in content.files if at is origin and load.requested[at.key(file.path)]]
            download(lab, cluster.sites(origin), held, clients=6)
    for workflow, before in installed.items():
        with report.row("upgrade", f"{workflow.name}, pinned") as row:
            with workflow.origin.outage("503"):
                check_answer(install(workflow), before)
            found = install(workflow)
            row.traffic = found.traffic
            check_answer(found, before)
            check_traffic(found, before, is_held=True, probes=0)
            space = json.loads(cluster.nodes[0].get(f"space?prefix={workflow.name}/"))["sources"][0]
            if before.error or space["pinned_bytes"] != space["bytes"]:
                raise Failure(f"{before.summary}, and {space}")
    restart_all(lab.options.previous, "rolled back")
