"""The recipe of docs/prefetch.md: prefetch, carry the data folder to an offline node, and install with real clients."""

import shutil
import tomllib

from .client import Site
from .cluster import Cluster, Node
from .lab import Failure, Lab, eventually, side_by_side
from .report import Report
from .situations import CORES, check_answer
from .workflow import Workflow

# For each workflow: its lock file or its reference, and further clients that must work.
PREFETCHED = {
    "npm-origin-lock": ("package-lock.json", ["npm", "pnpm"]),
    "uv-origin-lock": ("uv.lock", ["pip", "uv"]),
    "cargo": ("Cargo.lock", []),
    "skopeo": ("skopeo/team/demo:latest", ["containerd"]),
    "hf-file": ("hf-file/team/demo@main", ["snapshot_download", "transformers"]),
}


def offline(lab: Lab, report: Report) -> None:
    workflows = side_by_side(lambda name: Workflow(lab, name), PREFETCHED, CORES)
    cluster = Cluster(lab, [workflow.origin for workflow in workflows], size=1)
    connected, direct = cluster.nodes[0], {}
    for workflow in workflows:
        workflow.change_origin("publish 1.0.0")
        direct[workflow] = workflow.install(lambda origin: Site(origin.url))
        with report.row(workflow.name, "prefetch") as row:
            row.note = connected.ask("prefetch", "--pin", *arguments(workflow))
    connected.stop()

    isolated = Node(lab, connected.program, lab.folder / "isolated", lab.port(), [*cluster.flags, "--offline"])
    shutil.copytree(connected.folder / "data", isolated.folder / "data", ignore=shutil.ignore_patterns("*.sock"))
    before = [workflow.origin.traffic() for workflow in workflows]
    isolated.start()
    eventually("the offline node is ready", isolated.is_ready)
    for workflow in workflows:
        with report.row(workflow.name, "offline"):
            check_answer(workflow.install(lambda origin: cluster.site(origin, isolated)), direct[workflow])
        for client in PREFETCHED[workflow.name][1]:
            with report.row(client, "offline"):
                if (found := workflow.install(lambda origin: cluster.site(origin, isolated), client)).version != "1.0.0":
                    raise Failure(f"{found.summary}\n{found.error}")
    with report.row("doctor", "offline"):
        isolated.ask("doctor")
        if before != [workflow.origin.traffic() for workflow in workflows]:
            raise Failure("the node has contacted an origin")


def arguments(workflow: Workflow) -> list[str]:
    name = PREFETCHED[workflow.name][0]
    if "/" in name:
        return [name]
    # As Windows PowerShell saves a file.
    text, copy = (workflow.origin.root / name).read_text(), workflow.lab.folder / name
    copy.write_text(text, encoding="utf-16", newline="\r\n")
    if workflow.name != "cargo":
        return [str(copy)]
    # The project replaces the default registry, which its lock file still names.
    return [str(copy), f"--mirror=cargo={tomllib.loads(text)['package'][-1]['source']}"]
