"""Cold requests, compared with going to the origin directly."""

import base64
import hashlib
import io
import json
import random
import tarfile
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median

from .client import Site, WrongAnswer, clone, download
from .cluster import Cluster
from .lab import MIB, Lab, timed
from .origin import File, Forge, Origin, Traffic
from .report import Report

AIM = 0.9
CLIENTS = 50
PACKAGES = 300
NPM_RULES = "types { application/json json; } try_files $uri.json $uri =404;"

Workload = Callable[[Sequence[Site]], object]


def measure(report: Report, name: str, cluster: Cluster, origin: Origin, publish: Callable[[str], Workload]) -> None:
    """Runs a workload directly, cold and warm, and reports the medians. `publish` creates new content for each round."""
    places = {"direct": [Site(origin.url)], "cold": cluster.sites(origin), "warm": cluster.sites(origin)}
    seconds: dict[str, list[float]] = {situation: [] for situation in places}
    traffic: dict[str, Traffic] = {}
    for number in range(cluster.lab.options.rounds):
        workload = publish(f"round{number}")
        for situation, sites in places.items():
            before = origin.traffic()
            seconds[situation].append(timed(partial(workload, sites)))
            cluster.until_converged()
            traffic[situation] = origin.traffic() - before
    for situation in places:
        with report.row(name, situation) as row:
            row.seconds, row.traffic = median(seconds[situation]), traffic[situation]
            if situation != "direct":
                report.compare(row, row.seconds, "directly", median(seconds["direct"]), AIM)


def cold_files(lab: Lab, report: Report, nodes: int | None = None) -> None:
    origin = Origin(lab, "files")
    cluster = Cluster(lab, [origin], nodes)

    def publish(folder: str) -> Workload:
        return partial(download, lab, files=origin.put_small_files(folder, 600), clients=CLIENTS)

    measure(report, f"600 files, cluster of {len(cluster.nodes)}", cluster, origin, publish)


def absent_names(lab: Lab, report: Report) -> None:
    def publish(folder: str) -> Workload:
        return partial(download, lab, files=[File(f"{folder}/{n}", None) for n in range(300)], clients=CLIENTS)

    origin = Origin(lab, "files")
    measure(report, "300 absent names", Cluster(lab, [origin]), origin, publish)


def git_clone(lab: Lab, report: Report) -> None:
    def publish(name: str) -> Workload:
        commits = [forge.push(name, 2 * MIB) for _ in range(16)]
        return lambda sites: clone(lab, sites[0], name, commits[-1])

    forge = Forge(lab)
    measure(report, "git clone of 32 MiB", Cluster(lab, [forge]), forge, publish)


def npm_install(lab: Lab, report: Report) -> None:
    def publish(prefix: str) -> Workload:
        # The packages form a tree, in which each has up to seven dependencies.
        names = [f"{prefix}-{n}" for n in range(PACKAGES)]
        code = {name: publish_package(origin, name, names[7 * n + 1 : 7 * n + 8]) for n, name in enumerate(names)}
        return lambda sites: install(lab, sites[0], names[0], code)

    origin = Origin(lab, "npm", "npm", NPM_RULES)
    measure(report, f"npm install of {PACKAGES} packages", Cluster(lab, [origin]), origin, publish)


def publish_package(origin: Origin, name: str, dependencies: list[str]) -> bytes:
    """Returns the content of the package's index.js."""
    manifest = {"name": name, "version": "1.0.0", "dependencies": dict.fromkeys(dependencies, "^1.0.0")}
    code = b"// " + base64.b64encode(random.Random(name).randbytes(13_000))
    path = f"{name}/-/{name}-1.0.0.tgz"
    (origin.root / path).parent.mkdir(parents=True)
    with tarfile.open(origin.root / path, "w:gz", compresslevel=1) as archive:
        for file, content in {"package.json": json.dumps(manifest).encode(), "index.js": code}.items():
            entry = tarfile.TarInfo(f"package/{file}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    digest = base64.b64encode(hashlib.sha512((origin.root / path).read_bytes()).digest()).decode()
    version = manifest | {"dist": {"tarball": f"{origin.url}/{path}", "integrity": f"sha512-{digest}"}}
    index = {"name": name, "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": version}}
    (origin.root / f"{name}.json").write_text(json.dumps(index))
    return code


def install(lab: Lab, site: Site, package: str, expected: dict[str, bytes]) -> None:
    home = Path(tempfile.mkdtemp(dir=lab.folder))
    (home / ".npmrc").write_text(f"registry={site.url}/\n//{site.address}/:_authToken={site.token}\n")
    flags = "--globalconfig=/dev/null --no-audit --no-fund --no-update-notifier --fetch-retries=0"
    lab.run(["npm", "install", package, "--prefix", home, *flags.split()], home)
    if {file.parent.name: file.read_bytes() for file in home.glob("node_modules/*/index.js")} != expected:
        raise WrongAnswer(f"other files were installed\n{home}")
