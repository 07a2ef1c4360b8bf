"""Real resolvers avoid denied and young versions, and explain why a lock file that demands one fails."""

from .client import Site
from .cluster import Cluster
from .lab import Failure, Lab
from .report import Report
from .workflow import Outcome, Workflow

REASON = "steals tokens"
# For each workflow: the clients that resolve, and those that demand the newest version.
CLIENTS = {
    "npm": (["npm", "pnpm"], ["npm_origin_lock", "pnpm_origin_lock"]),
    "pip": (["pip", "uv"], ["pip demo==$(cat $ROOT/newest)", "uv_origin_lock"]),
}


def control(lab: Lab, report: Report) -> None:
    workflows = [Workflow(lab, name) for name in CLIENTS]
    for workflow in workflows:
        # Its page has no times.
        workflow.origin.directives = " min-age=3d exempt=setuptools"
        workflow.change_origin("publish 1.0.0")
    cluster = Cluster(lab, [workflow.origin for workflow in workflows], size=2)
    for workflow in workflows:
        cluster.nodes[1].ask("deny", f"{workflow.name}/demo@1.1.0", "--reason", REASON)
        workflow.change_origin("publish 1.1.0; echo 1.1.0 >$ROOT/newest")
        check(report, cluster, workflow, "denied", [REASON])
        workflow.change_origin("PUBLISHED=yesterday publish 1.2.0; echo 1.2.0 >$ROOT/newest")
        cluster.nodes[1].ask("update", f"{workflow.name}/*", "--wait")
        check(report, cluster, workflow, "young", ["will be allowed at", "No matching distribution"])


def check(report: Report, cluster: Cluster, workflow: Workflow, situation: str, messages: list[str]) -> None:
    def install(client: str) -> Outcome:
        return workflow.install(lambda origin: cluster.site(origin, cluster.nodes[0]), client)

    for resolver, locked in zip(*CLIENTS[workflow.name], strict=True):
        with report.row(resolver, situation):
            if (found := install(resolver)).version != "1.0.0":
                raise Failure(f"{found.summary}\n{found.error}")
        with report.row(resolver, f"{situation}, locked"):
            if error := workflow.install(lambda origin: Site(origin.url), locked).error:
                raise Failure(f"fails at the origin too\n{error}")
            found = install(locked)
            if not any(message in " ".join(found.error.split()) for message in messages):
                raise Failure(f"{found.summary}, without the reason\n{found.error}")
