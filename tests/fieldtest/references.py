"""A large, busy repository: 200,000 references and a push every second, some of them forced."""

import contextlib
import itertools
import shutil
import tempfile
import time
from functools import partial
from pathlib import Path

from .busy import NAME as BESIDE_BUSY
from .busy import busy_processes
from .client import Site, WrongAnswer, require_none
from .cluster import Cluster
from .lab import KIB, Failure, Lab, side_by_side, timed
from .origin import Forge
from .report import Report

REFERENCES = 200_000
NAME = f"{REFERENCES:,} references"
EXTRA_BYTES_MAX = 20_000


class Repository:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.forge = lab, Forge(lab)
        self.folder = self.forge.root / "large.git"
        # All tips of `main`, of which the first `pushed` have reached the origin.
        self.tips, self.pushed = [self.forge.push("large", 64 * KIB)], 1
        lines = sorted(f"{self.tips[0]} refs/pull/{number}/head\n" for number in range(REFERENCES))
        (self.folder / ".git/packed-refs").write_text("# pack-refs with: peeled fully-peeled sorted \n" + "".join(lines))
        # As forges do. Otherwise a forced push also fails direct fetches.
        self.git(self.folder, "config", "uploadpack.allowAnySHA1InWant", "true")

    def git(self, folder: Path, *arguments: str, token: str = "unused") -> str:
        settings = ["user.name=test", "user.email=test@example.org", f"http.extraHeader=Authorization: Bearer {token}"]
        return self.lab.run(["git", *(word for setting in settings for word in ("-c", setting)), *arguments], folder)

    def push(self) -> None:
        parent = self.tips[-1 if self.pushed % 5 else -3]
        self.tips.append(self.git(self.folder, "commit-tree", "-p", parent, "-m", str(self.pushed), "main^{tree}"))
        for name in ["refs/heads/main", f"refs/pull/{self.pushed}/head"]:
            self.git(self.folder, "update-ref", name, self.tips[-1])
        self.pushed += 1

    def clone(self, site: Site) -> Path:
        folder = Path(tempfile.mkdtemp(dir=self.lab.folder))
        self._get(folder, site, "HEAD", "clone", "--quiet", f"{site.url}/large.git", ".")
        return folder

    def fetch(self, folder: Path, site: Site) -> None:
        self._get(folder, site, "FETCH_HEAD", "fetch", "--quiet", "origin", "main")

    def _get(self, folder: Path, site: Site, result: str, *command: str) -> None:
        pushed = self.pushed
        self.git(folder, *command, token=site.token)
        if self.git(folder, "rev-parse", result) not in self.tips[pushed - 1 :]:
            raise WrongAnswer(f"a stale {command[0]}")


def references(lab: Lab, report: Report) -> None:
    repository = Repository(lab)
    cluster = Cluster(lab, [repository.forge], size=3)
    with report.row(NAME, "first clone") as row:
        row.seconds = timed(lambda: repository.clone(cluster.sites(repository.forge)[0]))
        row.speed = timed(lambda: repository.clone(Site(repository.forge.url))) / row.seconds
    cluster.nodes[0].ask("update", "large", "--wait")
    one_branch(report, repository, cluster)
    for situation in ["a push every second", BESIDE_BUSY]:
        load = busy_processes(lab) if situation == BESIDE_BUSY else contextlib.nullcontext()
        with report.row(NAME, situation) as row, load:
            row.note = f"{under_pushes(repository, cluster, lab.options.seconds or 90)} fetches and clones"


def one_branch(report: Report, repository: Repository, cluster: Cluster) -> None:
    forge, sites = repository.forge, [Site(repository.forge.url), *cluster.sites(repository.forge)]
    folders = [repository.clone(site) for site in sites]
    for number, node in enumerate(cluster.nodes, 1):
        with report.row(NAME, f"fetch after a push, {node.name}") as row:
            cluster.until_converged()
            repository.push()
            before, direct_seconds = forge.traffic(), timed(lambda: repository.fetch(folders[0], sites[0]))
            between, cpu = forge.traffic(), sum(node.cpu_seconds() for node in cluster.nodes)
            row.seconds = timed(partial(repository.fetch, folders[number], sites[number]))
            cluster.until_converged()
            row.speed, row.traffic = direct_seconds / row.seconds, forge.traffic() - between
            cpu = sum(node.cpu_seconds() for node in cluster.nodes) - cpu
            row.note = f"{(between - before).body_bytes} bytes directly; {cpu:.2f} CPU seconds, aim 1"
            if row.traffic.body_bytes > (between - before).body_bytes + EXTRA_BYTES_MAX:
                raise Failure("too many origin bytes")


def under_pushes(repository: Repository, cluster: Cluster, seconds: float) -> int:
    """Returns the number of fetches and clones."""
    end, failures, requests = time.monotonic() + seconds, [], itertools.count()

    def push() -> None:
        while time.monotonic() < end:
            time.sleep(max(0, 1 - timed(repository.push)))

    def read(site: Site) -> None:
        folder = repository.clone(site)
        while time.monotonic() < end:
            try:
                if next(requests) % 4:
                    repository.fetch(folder, site)
                else:
                    shutil.rmtree(repository.clone(site))
            except Failure as failure:
                failures.append(failure)

    side_by_side(lambda site: read(site) if site else push(), [None, *cluster.sites(repository.forge)])
    total = next(requests)
    require_none(failures, total)
    return total
