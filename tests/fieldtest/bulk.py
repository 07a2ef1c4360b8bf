"""Small requests beside bulk work, compared with their time alone."""

import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean

from .client import clone, download
from .cluster import Cluster
from .lab import MIB, Lab, side_by_side, timed
from .origin import Forge, Origin
from .report import Report

AIM = 0.5
# The link makes each kind of bulk work last over ten seconds, so there are several samples.
SAMPLE_INTERVAL_SECONDS = 1


def measure(
    report: Report, name: str, situation: str, small: Callable[[str], float], bulk: Callable[[], object]
) -> None:
    """Repeats `small` for as long as `bulk` runs. It gets an unused name, and returns the time that it took."""
    samples = (small(f"sample{number}") for number in itertools.count())
    with report.row(name, situation) as row, ThreadPoolExecutor() as pool:
        # The first samples open the connections to the origin.
        alone = list(itertools.islice(samples, 6, 12))
        running = pool.submit(timed, bulk)
        beside: list[float] = []
        time.sleep(SAMPLE_INTERVAL_SECONDS)
        while not (beside and running.done()):
            beside.append(next(samples))
            time.sleep(SAMPLE_INTERVAL_SECONDS)
        bulk_seconds = running.result()
        # A median would hide the one sample that waits for all of the bulk work.
        report.compare(row, mean(beside), "alone", mean(alone), AIM)
        row.note += f"; slowest of {len(beside)}: {max(beside):.2f} s; bulk work: {bulk_seconds:.0f} s"


def beside_downloads(lab: Lab, report: Report) -> None:
    origin, other = Origin(lab, "files"), Origin(lab, "large")
    cluster = Cluster(lab, [origin, other])
    large = [other.put(f"{n}.bin", 16 * MIB) for n in range(24)]

    def small(folder: str) -> float:
        files = origin.put_small_files(folder, 20)
        return timed(lambda: download(lab, cluster.sites(origin), files, len(files)))

    def bulk() -> None:
        download(lab, cluster.sites(other), large, len(large))

    measure(report, "20 small files", "beside 24 large ones", small, bulk)


def yielding_git(lab: Lab) -> list[str]:
    """Returns a git that indexes packs at the lowest priority. Real clients do that on other machines than the nodes'.

    The rest keeps its priority, or its TLS handshake could time out.
    """
    programs = Path(lab.run(["git", "--exec-path"]))
    folder = lab.folder / "yielding-git"
    folder.mkdir()
    (folder / "git-remote-https").symlink_to(programs / "git-remote-https")
    wrapper = folder / "git"
    wrapper.write_text(f'#!/bin/sh\n[ "$1" != index-pack ] || renice 19 $$ >/dev/null\nexec {programs}/git "$@"\n')
    wrapper.chmod(0o755)
    return ["git", f"--exec-path={folder}"]


def beside_clones(lab: Lab, report: Report) -> None:
    git = yielding_git(lab)
    forge = Forge(lab)
    sites = Cluster(lab, [forge]).sites(forge)
    large = forge.push("large", 24 * MIB)
    for number in range(12):
        (forge.root / f"large{number}.git").symlink_to("large.git")

    def small(_name: str) -> float:
        commit = forge.push("app", 100)
        return timed(lambda: clone(lab, sites[0], "app", commit))

    def bulk() -> None:
        side_by_side(lambda n: clone(lab, sites[n % len(sites)], f"large{n}", large, git), range(12))

    measure(report, "a clone after a push", "beside 12 first clones", small, bulk)


def beside_blocks(lab: Lab, report: Report) -> None:
    origin = Origin(lab, "files")
    sites = Cluster(lab, [origin]).sites(origin)
    model = origin.put("model.bin", 384 * MIB)

    def small(name: str) -> float:
        file = origin.put(name, 2)
        return timed(lambda: download(lab, sites, [file], 1))

    measure(report, "a file of 2 bytes", "beside a model in blocks", small, lambda: download(lab, sites, [model], 1))
