"""Git requests that must not wait for downloads that they did not ask for, and the mirrors that follow them."""

import dataclasses
import os
import shlex
import shutil
import tempfile
import time
from collections.abc import Callable
from functools import partial
from hashlib import sha256
from pathlib import Path
from statistics import median

from .client import Site, WrongAnswer
from .cluster import Cluster
from .lab import KIB, MIB, Failure, Lab, eventually, timed
from .origin import Forge
from .report import Report

NAME = "git answers"
AIM = 0.9
SUBMODULES = 16
PROGRAMS_MAX = 8
# Longer than a fetch without a waiting client may stall.
PREPARE_SECONDS = 45
# Large packs are imitated by a low rate.
THROTTLE = "limit_rate_after 256k; limit_rate 256k;"
# The batch API of Git LFS, for the one object that the file `batch` describes.
LFS = """
    location ~ /info/lfs/objects/batch$ { error_page 405 =200 /batch; return 405; }
    location ~ ^/(batch|object)$ { default_type application/vnd.git-lfs+json; }
"""


class Bench:
    """A forge, and clients that take turns at it and at the cluster."""

    def __init__(self, lab: Lab, forge: Forge, cluster: Cluster) -> None:
        self.lab = lab
        self.forge = forge
        self.cluster = cluster
        self.direct = Site(forge.url)
        self.cached = cluster.sites(forge)[0]

    def at_origin(self, name: str, *arguments: str) -> str:
        author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        return self.lab.run(["git", *author, *arguments], self.forge.root / f"{name}.git")

    def create(self, name: str, history_bytes: int) -> str:
        """Publishes a small tip on a large history, and returns the tip."""
        self.forge.push(name, history_bytes)
        self.at_origin(name, "config", "uploadpack.allowFilter", "true")
        return self.forge.push(name, KIB)

    def folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.lab.folder))

    def git(self, site: Site, folder: Path, *arguments: str) -> str:
        """Runs git with the origin's URLs leading to `site`."""
        login = f"http.extraHeader=Authorization: Bearer {site.token}"
        rewrite = f"url.{site.url}/.insteadOf={self.forge.url}/"
        return self.lab.run(["git", "-c", login, "-c", rewrite, *arguments], folder)

    def clone(self, site: Site, name: str, *options: str) -> Path:
        folder = self.folder()
        self.git(site, folder, "clone", "--quiet", *options, f"{self.forge.url}/{name}.git", "work")
        self.require(folder / "work", "HEAD", self.at_origin(name, "rev-parse", "main"))
        return folder / "work"

    def fetch(self, site: Site, work: Path, name: str, branch: str, *options: str) -> None:
        self.git(site, work, "fetch", "--quiet", *options, "origin", f"{branch}:fetched")
        self.require(work, "fetched", self.at_origin(name, "rev-parse", branch))

    def require(self, work: Path, revision: str, commit: str) -> None:
        if (found := self.lab.run(["git", "rev-parse", revision], work)) != commit:
            raise WrongAnswer(f"a wrong commit\n{work}: {found} instead of {commit}")

    def compare(self, report: Report, situation: str, action: Callable[[Site], object]) -> None:
        with report.row(NAME, situation) as row:
            direct = timed(partial(action, self.direct))
            report.compare(row, timed(partial(action, self.cached)), "directly", direct, AIM)

    def until_mirrored(self, name: str) -> None:
        nodes = self.cluster.nodes
        eventually("the mirror exists", lambda: nodes[0].copies()[name])
        eventually("no fetch is pending", lambda: all('"pending_fetches":0' in node.get("status") for node in nodes))
        self.cluster.until_converged()


def answers(lab: Lab, report: Report) -> None:
    forge = Forge(lab, THROTTLE + LFS)
    bench = Bench(lab, forge, Cluster(lab, [forge]))
    after_a_large_push(bench, report)
    cold_workspace(bench, report)
    cold_lfs(bench, report)
    cold_submodules(bench, report)
    slow_origin(bench, report)


def after_a_large_push(bench: Bench, report: Report) -> None:
    bench.create("site", KIB)
    workspaces = {site: bench.clone(site, "site", "--filter=blob:none") for site in [bench.direct, bench.cached]}
    bench.until_mirrored("site")
    bench.at_origin("site", "switch", "--create", "gh-pages")
    bench.forge.push("site", 6 * MIB)
    bench.at_origin("site", "switch", "main")
    url = f"{bench.forge.url}/site.git"
    bench.compare(report, "ls-remote after a large push", lambda site: bench.git(site, bench.folder(), "ls-remote", url))
    bench.compare(report, "depth 1 of another branch", lambda site: bench.clone(site, "site", "--depth=1"))
    bench.compare(report, "a blobless fetch of it", lambda site: bench.fetch(site, workspaces[site], "site", "gh-pages"))
    bench.until_mirrored("site")


def cold_workspace(bench: Bench, report: Report) -> None:
    bench.create("workspace", 6 * MIB)
    workspaces = {site: bench.folder() for site in [bench.direct, bench.cached]}
    for work in workspaces.values():
        bench.lab.run(["git", "clone", "--quiet", bench.forge.root / "workspace.git", "."], work)
        bench.lab.run(["git", "remote", "set-url", "origin", f"{bench.forge.url}/workspace.git"], work)
    bench.forge.push("workspace", KIB)
    bench.compare(report, "a cold workspace", lambda site: bench.fetch(site, workspaces[site], "workspace", "main"))


def cold_lfs(bench: Bench, report: Report) -> None:
    def clone(site: Site) -> None:
        work = bench.clone(site, "large", "--depth=1")
        bench.git(site, work, "lfs", "install", "--local")
        bench.git(site, work, "lfs", "pull")
        if (work / "model.bin").read_bytes() != content:
            raise WrongAnswer(f"a wrong LFS object\n{work}")

    content = os.urandom(100 * KIB)
    oid = sha256(content).hexdigest()
    root = bench.forge.root
    bench.create("large", 6 * MIB)
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {len(content)}\n"
    (root / "large.git/model.bin").write_text(pointer)
    (root / "large.git/.gitattributes").write_text("*.bin filter=lfs -text\n")
    bench.at_origin("large", "add", ".")
    bench.at_origin("large", "commit", "--message=model")
    (root / "object").write_bytes(content)
    link = f'{{"download": {{"href": "{bench.forge.url}/object"}}}}'
    (root / "batch").write_text(f'{{"objects": [{{"oid": "{oid}", "size": {len(content)}, "actions": {link}}}]}}')
    bench.compare(report, "cold, depth 1, with LFS", clone)


def cold_submodules(bench: Bench, report: Report) -> None:
    """Runs the commands of actions/checkout."""

    def check_out(site: Site) -> None:
        work = bench.clone(site, "parent", "--depth=1")
        bench.git(site, work, "submodule", "update", "--init", "--force", "--depth=1")
        for number, commit in enumerate(commits):
            bench.require(work / f"module-{number}", "HEAD", commit)

    bench.create("parent", KIB)
    commits = [bench.create(f"module-{number}", 3 * MIB) for number in range(SUBMODULES)]
    for number, commit in enumerate(commits):
        name = f"module-{number}"
        bench.at_origin("parent", "update-index", "--add", "--cacheinfo", f"160000,{commit},{name}")
        for setting, value in [("path", name), ("url", f"{bench.forge.url}/{name}.git")]:
            bench.at_origin("parent", "config", "--file=.gitmodules", f"submodule.{name}.{setting}", value)
    bench.at_origin("parent", "add", ".gitmodules")
    bench.at_origin("parent", "commit", "--message=modules")
    bench.compare(report, f"{SUBMODULES} cold submodules", check_out)
    bench.until_mirrored(f"module-{SUBMODULES - 1}")


def slow_origin(bench: Bench, report: Report) -> None:
    """The origin takes long to prepare a full pack."""
    with report.row(NAME, "a cold clone by isomorphic-git") as row, bench.forge.preparing(12):
        commit = bench.create("isomorphic", MIB)
        work = bench.folder()
        # isomorphic-git has a program too, which is in `node_modules/.bin`.
        modules = Path(shutil.which("isogit") or "").parent.parent
        command = ["node", Path(__file__).with_name("isomorphic.cjs"), f"{bench.cached.url}/isomorphic.git"]
        row.seconds = timed(lambda: bench.lab.run([*command, bench.cached.token], work, {"NODE_PATH": str(modules)}))
        bench.require(work, "HEAD", commit)
    for name, situation in [("prepared", "the mirror of a slow origin"), ("restarted", "the same after a crash")]:
        with report.row(NAME, situation) as row:
            bench.create(name, MIB)
            began = time.monotonic()
            with bench.forge.preparing(PREPARE_SECONDS if name == "prepared" else 5):
                bench.clone(bench.cached, name, "--depth=1")
                for node in bench.cluster.nodes if name == "restarted" else []:
                    node.crash()
                    node.start()
                bench.until_mirrored(name)
            row.seconds = time.monotonic() - began
            with bench.forge.outage("503"):
                bench.clone(dataclasses.replace(bench.cached, url=f"{bench.cached.url}/-/stale"), name)


def speed(lab: Lab, report: Report) -> None:
    forge = Forge(lab)
    bench = Bench(lab, forge, Cluster(lab, [forge]))
    rounds = range(lab.options.rounds)
    shallow = {site: [] for site in [bench.direct, bench.cached]}
    for number in rounds:
        name = f"round{number}"
        bench.create(name, 8 * MIB)
        forge.push(name, MIB)
        for site, seconds in shallow.items():
            seconds.append(timed(partial(bench.clone, site, name, "--depth=1")))
        bench.until_mirrored(name)
    workspaces = {site: bench.clone(site, "round0") for site in shallow}
    fetches = {site: [] for site in shallow}
    for _ in rounds:
        forge.push("round0", 10 * KIB)
        for site, seconds in fetches.items():
            seconds.append(timed(partial(bench.fetch, site, workspaces[site], "round0", "main")))
        bench.until_mirrored("round0")
    for situation, seconds in [("cold, depth 1", shallow), ("a fetch after a push", fetches)]:
        with report.row(NAME, situation) as row:
            report.compare(row, median(seconds[bench.cached]), "directly", median(seconds[bench.direct]), AIM)


def programs(lab: Lab, report: Report) -> None:
    """Counts with git's own trace, which each program of git writes to, also those that another one starts."""
    trace = lab.folder / "programs"
    wrapper = lab.folder / "bin/git"
    wrapper.parent.mkdir()
    real = shlex.quote(shutil.which("git") or "git")
    wrapper.write_text(f'#!/bin/sh\nGIT_TRACE2={shlex.quote(str(trace))} exec {real} "$@"\n')
    wrapper.chmod(0o755)
    forge = Forge(lab)
    path = lab.env["PATH"]
    lab.env["PATH"] = f"{wrapper.parent}:{path}"
    cluster = Cluster(lab, [forge], 1)
    lab.env["PATH"] = path
    bench = Bench(lab, forge, cluster)
    bench.create("one", KIB)
    work = bench.clone(bench.cached, "one")
    with report.row(NAME, "programs for a fetch after a push") as row:
        # The first fetch fills the cache of the handshake.
        for _ in range(2):
            bench.until_mirrored("one")
            trace.write_text("")
            forge.push("one", KIB)
            bench.fetch(bench.cached, work, "one", "main")
        bench.until_mirrored("one")
        started = [line for line in trace.read_text().splitlines() if " start " in line]
        row.note = f"{len(started)} on one node; aim {PROGRAMS_MAX}"
        if not 0 < len(started) <= PROGRAMS_MAX:
            raise Failure("too many programs\n" + "\n".join(started))
