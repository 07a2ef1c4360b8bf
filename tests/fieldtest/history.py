"""Git on a real history: that of this project with generated pull requests, or that of `--repository`."""

import contextlib
import os
import re
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Literal

from .client import Site, WrongAnswer
from .cluster import Cluster
from .lab import REPOSITORY, Failure, Lab, eventually, side_by_side, timed
from .origin import Forge
from .report import Report

Client = Literal["git", "libgit2"]
CLIENTS: list[Client] = ["git", "libgit2"]
NAME = "real history"
PULL_REQUESTS = 150
JOBS = 8
# More than a mirror keeps as separate packs.
PUSHES = 30
SIZE_RATIO_MAX = 1.05


class History:
    """One repository, which the forge serves under the name of each client."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.forge = Forge(lab)
        self.direct = Site(self.forge.url)
        self.folder = self.forge.root / "git.git"
        if lab.options.repository:
            lab.run(["git", "clone", "--quiet", "--mirror", lab.options.repository, self.folder])
        else:
            lab.run(["git", "clone", "--quiet", "--bare", "--no-local", REPOSITORY, self.folder])
            self._add_pull_requests()
        for name in ["libgit2", "raw"]:
            (self.forge.root / f"{name}.git").symlink_to(self.folder)
        self.head = self.git("rev-parse", "HEAD")

    def git(self, *arguments: str) -> str:
        return self.lab.run(["git", "-c", "user.name=test", "-c", "user.email=t@example.org", *arguments], self.folder)

    def _add_pull_requests(self) -> None:
        """Each adds a line to the files that its parent has changed."""
        commits = self.git("rev-list", "HEAD").split()
        for number, parent in enumerate(commits[:: max(1, len(commits) // PULL_REQUESTS)]):
            paths = self.git("diff-tree", "--no-commit-id", "--name-only", "-r", "--diff-filter=M", parent).splitlines()
            self.push(f"refs/pull/{number}/head", parent, paths[:8])

    def push(self, reference: str, parent: str, paths: list[str]) -> None:
        self.git("read-tree", parent)
        for path in paths:
            script = '(git show "$1"; echo more) | git hash-object -w --stdin'
            blob = self.lab.run(["sh", "-c", script, "-", f"{parent}:{path}"], self.folder)
            self.git("update-index", "--cacheinfo", f"100644,{blob},{path}")
        self.git("update-ref", reference, self.git("commit-tree", "-p", parent, "-m", "more", self.git("write-tree")))

    def clone(self, client: Client, site: Site, depth: int = 0, name: str = "") -> int:
        """Returns the size of the pack."""
        url = f"{site.url}/{name or client}.git"
        with tempfile.TemporaryDirectory(dir=self.lab.folder) as folder:
            if client == "git":
                login = f"http.extraHeader=Authorization: Bearer {site.token}"
                options = [f"--depth={depth}"] if depth else []
                command = ["git", "-c", login, "clone", "--quiet", "--bare", *options, url, "."]
            else:
                command = ["python3", "-I", str(Path(__file__).with_name("libgit2.py")), url, site.token, str(depth)]
            self.lab.run(command, Path(folder), {"GIT_HTTP_LOW_SPEED_LIMIT": "1", "GIT_HTTP_LOW_SPEED_TIME": "60"})
            if self.lab.run(["git", "rev-parse", "HEAD"], Path(folder)) != self.head:
                raise WrongAnswer(f"a wrong commit from {url}")
            return sum(pack.stat().st_size for pack in Path(folder).glob("objects/pack/*.pack"))

    def get(self, site: Site, path: str) -> str:
        return self.lab.run(["curl", "-sSf", "-H", f"Authorization: Bearer {site.token}", f"{site.url}/{path}"])


def metric(cluster: Cluster, name: str) -> int:
    texts = (node.get("metrics") for node in cluster.nodes)
    return sum(int(value) for text in texts for value in re.findall(rf"^datad_{name} (\d+)", text, re.MULTILINE))


def settle(cluster: Cluster, name: str) -> None:
    """Waits for all references, copies and indexes."""
    eventually("the mirror exists", lambda: cluster.nodes[0].copies()[name])
    cluster.nodes[0].ask("update", name, "--wait", seconds=1800)
    cluster.until_converged()
    eventually("maintenance has ended", lambda: not metric(cluster, "git_maintenance"))


def niceness_during(cluster: Cluster, action: Callable[[], object]) -> list[tuple[str, int]]:
    """Returns the arguments and the relative nice value of the nodes' git processes."""
    nodes = {node.process.pid for node in cluster.nodes}
    seen = {}
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(action)
        while not running.done():
            for process in Path("/proc").glob("[0-9]*"):
                with contextlib.suppress(OSError):
                    fields = (process / "stat").read_text().rpartition(")")[2].split()
                    if int(fields[1]) in nodes and (command := (process / "cmdline").read_text()):
                        seen[process] = (command, int(fields[16]) - os.nice(0))
            time.sleep(0.02)
        running.result()
    return list(seen.values())


def history(lab: Lab, report: Report) -> None:
    repository = History(lab)
    cluster = Cluster(lab, [repository.forge])
    # Each name costs two more mirrors.
    clients = CLIENTS[:1] if lab.options.repository else CLIENTS
    for client in clients:
        with report.row(NAME, f"cold, depth 1, {client}") as row:
            direct = timed(partial(repository.clone, client, repository.direct, 1))
            before = repository.forge.traffic()
            seconds = timed(partial(repository.clone, client, cluster.sites(repository.forge)[0], 1))
            settle(cluster, client)
            row.traffic = repository.forge.traffic() - before
            report.compare(row, seconds, "directly", direct, 0.8)
        size(report, repository, cluster, client, "warm clone")
    jobs(report, repository, cluster)
    if lab.options.repository:
        return
    with report.row(NAME, "a cold file") as row:
        direct = timed(partial(repository.clone, "git", repository.direct, 1))
        seconds = timed(lambda: repository.get(cluster.sites(repository.forge)[0], "raw/-/raw/HEAD/README.md"))
        settle(cluster, "raw")
        report.compare(row, seconds, "for a direct shallow clone", direct, 0.8)
    slow_requests(report, repository, cluster)
    pushes(report, repository, cluster)
    for client in clients:
        size(report, repository, cluster, client, "clone after a repack")


def size(report: Report, repository: History, cluster: Cluster, client: Client, situation: str) -> None:
    with report.row(NAME, f"{situation}, {client}") as row:
        direct = repository.clone(client, repository.direct)
        largest = max(repository.clone(client, site, name="git") for site in cluster.sites(repository.forge))
        row.note = f"{largest:,} bytes, {largest / direct:.3f} of the origin's"
        if largest > SIZE_RATIO_MAX * direct:
            raise Failure("too large")


def jobs(report: Report, repository: History, cluster: Cluster) -> None:
    """Compares the CPU time of the servers. With one push, it shows what a job costs apart from mirroring the pushes."""
    site = cluster.sites(repository.forge)[0]
    repository.git("branch", "--force", "busy", "HEAD")
    for situation, pushes in [("between pushes", JOBS), ("after one more push", 1)]:
        with report.row(NAME, f"{JOBS} jobs {situation}") as row:
            direct = 0.0
            cached = 0.0
            hits = metric(cluster, "git_answers_reused_total")
            for job in range(JOBS):
                if job < pushes:
                    repository.push("refs/heads/busy", "busy", ["README.md"])
                direct -= repository.forge.cpu_seconds()
                repository.clone("git", repository.direct, 1)
                direct += repository.forge.cpu_seconds()
                cached -= sum(node.cpu_seconds() for node in cluster.nodes)
                repository.clone("git", site, 1)
                cached += sum(node.cpu_seconds() for node in cluster.nodes)
            row.note = f"{cached:.2f} CPU seconds, {direct:.2f} directly; aim a third"
            # The capabilities and the pack, which each of two holders may produce once.
            if metric(cluster, "git_answers_reused_total") - hits < 2 * (JOBS - 2):
                raise Failure("a push has emptied the pack cache")


def slow_requests(report: Report, repository: History, cluster: Cluster) -> None:
    sites = cluster.sites(repository.forge)
    with report.row(NAME, "slow packs and searches") as row:
        hedged = 'attempts_total{reason="hedge"}'
        before = metric(cluster, hedged)
        for number, site in enumerate(sites):
            for client in CLIENTS:
                repository.clone(client, site, 100 + number)
            repository.get(site, f"git/-/blame/{repository.git('rev-parse', f'HEAD~{number}')}/Cargo.lock")
            repository.get(site, f"git/-/grep/{repository.head}?q=absent-{number}")
        hedges = metric(cluster, hedged) - before
        row.note = f"{hedges} hedged"
        if report.judges_time and hedges >= len(sites):
            raise Failure("requests that made progress were hedged")
    with report.row(NAME, "concurrent requests of a client") as row:
        clone = partial(repository.clone, site=sites[0], depth=50, name="git")
        seen = niceness_during(cluster, lambda: side_by_side(clone, CLIENTS))
        lowest = max(niceness for command, niceness in seen if "http-backend" in command)
        row.note = f"nice {lowest} at most"
        if lowest > 5:
            raise Failure("a request ran as background work")


def pushes(report: Report, repository: History, cluster: Cluster) -> None:
    def files(pattern: str) -> set[Path]:
        return set(repository.lab.folder.glob(f"node-*/data/**/{pattern}"))

    def push_all() -> None:
        for _ in range(PUSHES):
            repository.push("refs/heads/busy", "busy", ["README.md"])
            waits.append(timed(lambda: repository.get(cluster.sites(repository.forge)[0], "git/-/commit/busy")))
        settle(cluster, "git")

    with report.row(NAME, f"{PUSHES} pushes") as row:
        waits: list[float] = []
        bitmaps = files("*.bitmap")
        seen = niceness_during(cluster, push_all)
        row.seconds = max(waits)
        row.note = f"the longest wait; the median is {sorted(waits)[PUSHES // 2]:.2f} s"
        if not bitmaps or files("*.bitmap") != bitmaps:
            raise Failure("a bitmap is missing, or was written again")
        if any(niceness < 10 for command, niceness in seen if re.search("pack-objects|commit-graph", command)):
            raise Failure("maintenance ran beside the clients")


def oversized(lab: Lab, report: Report) -> None:
    repository = History(lab)
    whole = repository.clone("git", repository.direct)
    cluster = Cluster(lab, [repository.forge], disk_bytes=whole // 2)
    for client in CLIENTS:
        with report.row(NAME, f"fits on no node, {client}") as row:
            before = repository.forge.traffic()
            sites = cluster.sites(repository.forge)
            received = repository.clone(client, sites[0], 1)
            eventually("it is reported", lambda: metric(cluster, "keys_too_large") > CLIENTS.index(client))
            received += sum(repository.clone(client, site, 1) for site in sites * 2)
            row.traffic = repository.forge.traffic() - before
            if row.traffic.body_bytes > received + 1.5 * whole:
                raise Failure("the history was downloaded more than once")
