"""Real resolvers avoid denied and young versions, and explain why a lock file that demands one fails."""

from .client import Site
from .cluster import Cluster
from .lab import REPOSITORY, Failure, Lab
from .report import Report
from .workflow import Outcome, Workflow

REASON = "steals tokens"
# For each workflow: the clients that resolve, and those that demand the newest version.
CLIENTS = {
    "npm": (["npm", "pnpm"], ["npm_origin_lock", "pnpm_origin_lock"]),
    "pip": (["pip", "uv"], ["pip demo==$(cat $ROOT/newest)", "uv_origin_lock"]),
}
# pnpm prints neither the reason phrase nor the body of a response, as docs/control.md says.
PNPM_REFUSAL = "Tarball server returned HTTP 403"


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


def overrides(lab: Lab, report: Report) -> None:
    """A rule does not block its fix, and the manual's recipe finds exactly the clients that have downloaded a version."""
    go, maven, image, wheel = workflows = [Workflow(lab, name) for name in ["go", "mvn", "containerd", "uv-two-indexes"]]
    for workflow in workflows:
        workflow.change_origin("publish 1.0.0")
    go.change_origin("publish_tool tool; publish 1.1.0; publish 1.2.0")
    maven.change_origin("publish 1.1.0; publish 1.2.0; publish_override")
    cluster = Cluster(lab, [workflow.origin for workflow in workflows], size=1)
    node = cluster.nodes[0]
    node.stop()
    node.flags = [*node.flags, "--access-log=access.log"]
    node.start()
    cluster.until_converged()
    for version in ["1.0.0", "1.2.0"]:
        node.ask("deny", f"go/example.test/Demo@v{version}")
        node.ask("deny", f"mvn/test:demo:{version}")
    for workflow, client, version in [
        (go, "go", "1.1.0"),
        (go, "go_override", "1.1.0"),
        (maven, "mvn", "1.1.0"),
        (maven, "mvn_override", "1.1.0"),
        (image, "containerd", "1.0.0"),
        (wheel, "uv_lock", "1.0.0"),
    ]:
        with report.row(client, "beside deny rules"):
            if (found := workflow.install(lambda origin: cluster.site(origin, node), client)).version != version:
                raise Failure(f"{found.summary}\n{found.error}")
    node.stop()
    recipe = "jq " + (REPOSITORY / "docs/control.md").read_text().partition("```sh\njq ")[2].partition("```")[0]
    for package, version, downloads in [
        ("go/example.test/!demo", "v1.0.0", 0),
        ("go/example.test/!demo", "v1.1.0", 2),
        ("mvn/test/demo", "1.0.0", 0),
        ("mvn/test/demo", "1.1.0", 2),
        ("containerd/team/demo", "latest", 1),
        ("uv-two-indexes/demo", "1.0.0+cpu", 0),
    ]:
        with report.row(f"{package}@{version}", "access log"):
            lines = lab.run(["sh", "-c", recipe.replace("npm/demo", package).replace("1.0.1", version)], node.folder)
            is_logged = f'"package":"{package}","version":"{version}"' in (node.folder / "access.log").read_text()
            if not is_logged or len(lines.splitlines()) != downloads:
                raise Failure(f"expected {downloads} downloads among its requests\n{lines}")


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
            expected = [PNPM_REFUSAL] if resolver == "pnpm" else messages
            if not any(message in " ".join(found.error.split()) for message in expected):
                raise Failure(f"{found.summary}, without the reason\n{found.error}")
