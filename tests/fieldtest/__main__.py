"""The command line of tests/field."""

import argparse
import resource
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from . import __doc__ as description
from . import bulk, burst, busy, control, drills, guides, memory, offline, overhead, references, situations, soak
from . import answers, fallbacks, history, pods, speed, upgrade
from .lab import REPOSITORY, Failure, Lab, Options
from .report import Report, Row
from .workflow import RECIPES

PARTS: dict[str, tuple[Callable[[Lab, Report], None], str]] = {
    "short": (situations.short, "seven clients: cold, warm, and in a brief outage after a restart"),
    "workflows": (situations.workflows, "all clients, also after changes at the origin, while it is slow, and in long outages"),
    "tiers": (partial(situations.workflows, has_lower_tier=True), "the same through a lower tier"),
    "cold-single": (partial(speed.cold_files, nodes=1), "600 cold files for 50 clients, on a single node"),
    "cold": (speed.cold_files, "the same on a cluster"),
    "absent": (speed.absent_names, "300 names that do not exist"),
    "npm": (speed.npm_install, "an install of 300 npm packages"),
    "clone": (speed.git_clone, "a clone of 32 MiB"),
    "answers": (answers.answers, "git behind large pushes and histories, and a slow origin; needs isomorphic-git"),
    "fetch": (answers.speed, "a cold shallow clone, and a fetch after a push"),
    "programs": (answers.programs, "the programs that a node starts for a fetch after a push"),
    "beside-downloads": (bulk.beside_downloads, "20 small files while another mirror downloads 24 large ones"),
    "beside-clones": (bulk.beside_clones, "a clone after a push while 12 other repositories are first mirrored"),
    "beside-blocks": (bulk.beside_blocks, "a file of 2 bytes while a model downloads in blocks"),
    "references": (references.references, "a repository with 200,000 references and a push every second"),
    "history": (history.history, "git and libgit2 on a real history with pull requests; needs pygit2"),
    "oversized": (history.oversized, "the same for a repository that fits on no node"),
    "control": (control.control, "npm, pnpm, pip and uv with a denied and a young version"),
    "overrides": (control.overrides, "go and Maven beside a denied version, and the recipe for the access log"),
    "fallbacks": (fallbacks.fallbacks, "an outage after another client has refreshed an index"),
    "offline": (offline.offline, "lock files, an image and a model, prefetched and carried to an offline node"),
    "guides": (guides.guides, "the commands of the client guides in docs"),
    "rules": (overhead.rules_and_log, "the cost of 10,000 deny rules and the access log; needs wrk"),
    "verification": (overhead.verification, "the cost of verifying a layer in blocks"),
    "refreshes": (overhead.refreshes, "the CPU time for refreshing idle repositories"),
    "burst": (burst.burst, "memory and descriptors for 2,000 concurrent cold requests"),
    "memory": (memory.memory, "four busy mirrors on a node with 256 MiB; needs root"),
    "drills": (drills.drills, "late DNS, power failures, simultaneous stops and expired certificates; needs root"),
    "pods": (pods.pods, "a Deployment of examples/pod, from the folder of --program, built with etcd; needs root"),
    "soak": (soak.soak, "ten minutes with a full cache, a crash, a rolling restart, an outage and a drain"),
    "busy": (busy.busy, "five minutes of traffic beside 40 busy processes"),
    "upgrade": (upgrade.upgrade, "an upgrade from --previous and its rollback, node by node, under traffic"),
}
DEFAULT_PARTS = [name for name in PARTS if name not in ("short", "pods", "upgrade")]


def executable(text: str) -> Path:
    if not (found := shutil.which(text)):
        raise argparse.ArgumentTypeError(f"{text} is not a program; build one with `cargo build --release`")
    return Path(found).resolve()


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/field",
        description=description,
        epilog="parts:\n" + "\n".join(f"  {name:18}{about}" for name, (_, about) in PARTS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", default=DEFAULT_PARTS, help="default: all but short, pods and upgrade")
    add("--skip", action="append", default=[], choices=PARTS, metavar="PART", help="leave out this part")
    release = f"{REPOSITORY}/target/release/datad-gossip"
    add("--program", type=executable, default=release, help="the binary to test (default: the release build)")
    add("--previous", type=executable, help="the binary that `upgrade` starts from")
    add("--nodes", type=positive, default=3, help="the size of the cluster in parts without faults (default: 3)")
    add("--rounds", type=positive, default=3, help="repetitions of a comparison with the origin (default: 3)")
    add("--seconds", type=positive, help="another duration for `soak`, `busy` and `references`")
    add("--workflow", action="append", choices=RECIPES, metavar="NAME", help="run only these of: %(choices)s")
    add("--drill", action="append", choices=pods.DRILLS, metavar="NAME", help="in `pods`, only these of: %(choices)s")
    add("--repository", type=lambda text: Path(text).resolve(), help="a mirror clone for the figures of `history`")
    add("--no-timings", action="store_true", help="fail no row for its speed, as suits an unoptimized binary")
    add("--keep", action="store_true", help="keep logs and data even if all is as expected")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"unknown part {min(unknown)}; the parts are: {', '.join(PARTS)}")
    arguments.parts = [name for name in arguments.parts if name not in arguments.skip]
    return arguments


def main() -> int:
    given = parse_arguments()
    options = Options(
        given.program,
        given.previous,
        given.nodes,
        given.rounds,
        given.seconds,
        given.workflow,
        given.repository,
        given.drill,
    )
    # Servers have their own process groups, so they end only if the stack unwinds.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    report = Report(judges_time=not given.no_timings)
    for name in given.parts:
        folder, first_row = Path(tempfile.mkdtemp(prefix="field-")), len(report.rows)
        try:
            with Lab(folder, options) as lab:
                PARTS[name][0](lab, report)
        except (Failure, OSError) as failure:
            report.add(Row(name, "aborted", problem=str(failure)))
        except KeyboardInterrupt:
            report.add(Row(name, "aborted", problem=f"interrupted; see {folder}"))
            break
        if given.keep or any(map(report.is_unexpected, report.rows[first_row:])):
            print(f"The logs and data of `{name}` are in {folder}", file=sys.stderr)
        else:
            shutil.rmtree(folder)
    print(report.table())
    return int(any(map(report.is_unexpected, report.rows)))


sys.exit(main())
