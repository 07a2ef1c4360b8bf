"""Takes all workflows through the same situations, side by side, and compares each outcome with a direct run."""

import contextlib
import itertools
import os
import time
from collections.abc import Iterable, Iterator
from typing import Literal, get_args

from .client import Site
from .cluster import Cluster
from .lab import KIB, Failure, Lab, eventually, side_by_side
from .origin import SLOW_SECONDS, Outage
from .report import Report, Row
from .workflow import RECIPES, Outcome, Workflow

# By default, metadata expires after 60 s and an absence after 30 s.
LONGEST_TTL_SECONDS = 62
# A client may lose this much time to the failing validations of one origin, but it must not wait for the request timeout of 60 s.
OUTAGE_DELAY_SECONDS_MAX = 45
# Before a removal counts, a node probes the other held names of its origin, to rule out an outage.
OTHER_NAMES_MAX = 5
# By default, the other kinds do not lead a client that asks for the newest version to an older one.
KINDS_WITH_FALLBACK = {"apt"}
CORES = len(os.sched_getaffinity(0))


class Trial:
    def __init__(self, lab: Lab, report: Report, names: Iterable[str], *, has_lower_tier: bool = False) -> None:
        self.report = report
        self.workflows = side_by_side(lambda name: Workflow(lab, name), lab.options.workflows or names, CORES)
        self.origins = [origin for workflow in self.workflows for origin in workflow.origins]
        self.cluster = Cluster(lab, self.origins, size=3)
        self.lower = Cluster(lab, self.origins, size=2, upstream=self.cluster) if has_lower_tier else None
        # The tier that clients use.
        self.front = self.lower or self.cluster
        self.direct: dict[Workflow, Outcome] = {}
        # Each situation enters it at another node.
        self.entries = (node for node in itertools.cycle(self.front.nodes) if node.process.poll() is None)

    def label(self, situation: str) -> str:
        return f"{situation}, lower tier" if self.lower else situation

    def until_converged(self) -> None:
        self.cluster.until_converged()
        if self.lower:
            self.lower.until_converged()

    def empty_lower_tier(self) -> None:
        """Makes the lower tier depend on what its upstream holds."""
        for workflow in self.workflows:
            self.front.nodes[0].ask("forget", pattern_of(workflow))
        self.front.until_converged()

    def change_origins(self, version: str | None) -> None:
        """Publishes a version, or removes the package, and records what clients then get directly."""

        def change(workflow: Workflow) -> None:
            workflow.change_origin(f"publish {version}" if version else "remove")
            if workflow.recipe.is_locked and not version:
                return
            outcome = self.direct[workflow] = workflow.install(lambda origin: Site(origin.url))
            if not (outcome.version == version and outcome.files if version else outcome.error):
                problem = f"{outcome.summary} and {len(outcome.files)} files\n{outcome.error}"
                self.report.add(Row(workflow.name, "direct", problem=problem))
                # There is nothing to compare with, but the other workflows go on.
                self.workflows.remove(workflow)
                del self.direct[workflow]

        side_by_side(change, list(self.workflows), CORES)

    def refresh_indexes(self, version: str | None = None) -> None:
        """Makes the cluster read all indexes again, without a download of what is new in them.

        `version` is published first where a client would still install its predecessor in an outage.
        """

        def refresh(workflow: Workflow) -> None:
            if version and workflow.recipe.kind in KINDS_WITH_FALLBACK:
                workflow.change_origin(f"publish {version}")
            with self.report.row(workflow.name, "refreshed"):
                self.front.nodes[0].ask("update", pattern_of(workflow), "--wait")

        side_by_side(refresh, self.workflows, CORES)

    def begin(self) -> None:
        self.change_origins("1.0.0")
        for workflow, outcome in self.direct.items():
            with self.report.row(workflow.name, "direct") as row:
                row.seconds, row.traffic = outcome.seconds, outcome.traffic
        self.compare("cold")
        self.until_converged()
        self.compare("warm", is_held=True)

    def compare(self, situation: str, *, is_held: bool = False, is_outage: bool = False, probes: int = 0) -> None:
        node = next(self.entries)

        def check(workflow: Workflow) -> None:
            client = workflow.recipe.outage_client if is_outage else None
            direct, found = self.direct[workflow], workflow.install(lambda at: self.front.site(at, node), client)
            with self.report.row(workflow.name, self.label(situation)) as row:
                row.seconds, row.speed, row.traffic = found.seconds, direct.seconds / found.seconds, found.traffic
                check_answer(found, direct)
                if not is_outage:
                    check_traffic(found, direct, is_held, probes)
                # These installs are too short for a tight bound; speed.py has the measurements.
                origins = 2 if workflow.recipe.has_two_origins else 1
                seconds_max = 2 * direct.seconds + (origins * OUTAGE_DELAY_SECONDS_MAX if is_outage else 2)
                if self.report.judges_time and found.seconds > seconds_max:
                    raise Failure("too slow")

        # In an outage, clients spend more of their time waiting.
        side_by_side(check, self.workflows, CORES * (3 if is_outage else 1))

    def compare_slow(self, version: str, *, is_known: bool) -> None:
        """Installs `version` from slow origins. The cluster holds only its predecessor, and with `is_known` has read the new indexes."""
        self.change_origins(version)
        if is_known:
            self.refresh_indexes()
        with outlasting_ttls():
            self.until_converged()
        node = next(self.entries)
        situation = f"slow by {SLOW_SECONDS} s" if is_known else f"published, slow by {SLOW_SECONDS} s"

        def check(workflow: Workflow) -> None:
            direct = self.direct[workflow]
            found = workflow.install(lambda at: self.front.site(at, node))
            with self.report.row(workflow.name, self.label(situation)) as row:
                row.seconds = found.seconds
                row.traffic = found.traffic
                check_answer(found, direct)

        with self.outage("slow"):
            side_by_side(check, self.workflows, CORES * 3)

    @contextlib.contextmanager
    def outage(self, kind: Outage | Literal["slow"]) -> Iterator[None]:
        with contextlib.ExitStack() as outages:
            for origin in self.origins:
                outages.enter_context(origin.outage(kind))
            yield

    def restart_without_one_node(self) -> None:
        """Also restarts the lower tier, whose first upstream node is the lost one."""
        lost, *others = self.cluster.nodes
        others += self.lower.nodes if self.lower else []
        lost.crash()
        side_by_side(lambda node: node.stop(), others)
        for node in others:
            node.start()
        eventually("the restarted nodes are ready", lambda: all(node.is_ready() for node in others))


def pattern_of(workflow: Workflow) -> str:
    return "team/demo" if workflow.recipe.kind == "git" else f"{workflow.name}/*"


def check_answer(found: Outcome, direct: Outcome) -> None:
    if found.summary != direct.summary:
        raise Failure(f"{found.summary} instead of {direct.summary}\n{found.error}")
    if found.files != direct.files:
        names = sorted({name for name, _ in set(found.files) ^ set(direct.files)})
        raise Failure(f"the installed files differ\n{names}")


def check_traffic(found: Outcome, direct: Outcome, is_held: bool, probes: int) -> None:
    """Allows a validation for each request, and a few small documents more than the client needs."""
    if found.traffic.requests > 2 * direct.traffic.requests + 2 + probes:
        raise Failure(f"too many origin requests: {direct.traffic.requests} directly")
    if found.traffic.body_bytes > (0 if is_held else 1.1 * direct.traffic.body_bytes) + 8 * KIB:
        raise Failure(f"too many origin bytes: {direct.traffic.body_bytes:,} directly")


@contextlib.contextmanager
def outlasting_ttls() -> Iterator[None]:
    """Ends when all that the cluster knew at its start has expired."""
    expiry = time.monotonic() + LONGEST_TTL_SECONDS
    yield
    time.sleep(max(0, expiry - time.monotonic()))


def short(lab: Lab, report: Report) -> None:
    trial = Trial(lab, report, ["git", "curl-probe", "pip", "npm", "skopeo", "cargo", "apt"])
    trial.begin()
    with trial.outage("503"):
        trial.restart_without_one_node()
        trial.compare("brief 503, restarted", is_outage=True)


def workflows(lab: Lab, report: Report, *, has_lower_tier: bool = False) -> None:
    trial = Trial(lab, report, RECIPES, has_lower_tier=has_lower_tier)
    trial.begin()
    with outlasting_ttls():
        trial.change_origins("1.1.0")
    trial.compare("published")
    trial.compare_slow("1.2.0", is_known=True)
    trial.compare_slow("1.3.0", is_known=False)
    trial.until_converged()
    for kind in get_args(Outage):
        with trial.outage(kind):
            time.sleep(LONGEST_TTL_SECONDS)
            trial.compare(kind, is_outage=True)
    # The last rate limit ends.
    time.sleep(LONGEST_TTL_SECONDS)
    trial.refresh_indexes("1.4.0")
    with outlasting_ttls():
        trial.until_converged()
    # A restart also resets what the nodes have learned about the outage.
    for kind in get_args(Outage):
        with trial.outage(kind):
            trial.restart_without_one_node()
            trial.compare(f"{kind}, refreshed, restarted", is_outage=True)
    with outlasting_ttls():
        trial.cluster.nodes[0].start()
        trial.change_origins(None)
    # Each tier probes by itself, and the lower one's probes may show the upstream a further removal.
    trial.compare("removed", probes=OTHER_NAMES_MAX * (3 if has_lower_tier else 1))
    if has_lower_tier:
        trial.empty_lower_tier()
        trial.compare("removed, emptied", probes=OTHER_NAMES_MAX)
    trial.until_converged()
    with trial.outage("503"):
        trial.restart_without_one_node()
        trial.compare("removed, 503", is_outage=True)
