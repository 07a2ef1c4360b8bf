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
    "skopeo": ("skopeo/team/demo:latest", ["containerd", "one_media_type", "cosign"]),
    "hf-file": ("hf-file/team/demo@main", ["snapshot_download", "transformers"]),
}
# What happens at an origin between the lock file and the prefetch.
CHANGES = {"npm-origin-lock": "publish 1.0.1", "uv-origin-lock": "publish 1.0.1", "skopeo": "sign"}


def offline(lab: Lab, report: Report) -> None:
    workflows = side_by_side(lambda name: Workflow(lab, name), PREFETCHED, CORES)
    cluster = Cluster(lab, [workflow.origin for workflow in workflows], size=1)
    connected, direct = cluster.nodes[0], {}
    for workflow in workflows:
        workflow.change_origin("publish 1.0.0")
        direct[workflow] = workflow.install(lambda origin: Site(origin.url))
        workflow.change_origin(CHANGES.get(workflow.name, "true"))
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
    with report.row("prefetch", "second delivery"):
        deliver_again(cluster, isolated, workflows)


def deliver_again(cluster: Cluster, isolated: Node, workflows: list[Workflow]) -> None:
    """Joins a node with newer versions of some packages to the offline one, and drains it."""
    lab = isolated.lab
    renewed = [workflow for workflow in workflows if workflow.recipe.kind in ("npm", "oci")]
    folder = lab.folder / "delivery-2"
    carrier = Node(lab, isolated.program, folder, lab.port(), cluster.flags)
    carrier.start()
    eventually("the carrier is ready", carrier.is_ready)
    for workflow in renewed:
        workflow.change_origin("publish 1.1.0")
        workflow.install(lambda origin: Site(origin.url))
        carrier.ask("prefetch", "--pin", *arguments(workflow))
    carrier.stop()
    carrier.flags += ["--offline", f"--seed={isolated.address}"]
    carrier.start()
    eventually("the carrier is ready", carrier.is_ready)
    carrier.ask("wait", "--members", "2")
    carrier.ask("drain")
    carrier.stop()
    for workflow in workflows:
        client = "npm" if workflow.recipe.kind == "npm" else None
        found = workflow.install(lambda origin: cluster.site(origin, isolated), client)
        if found.version != ("1.1.0" if workflow in renewed else "1.0.0"):
            raise Failure(f"{workflow.name}: {found.summary}\n{found.error}")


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
