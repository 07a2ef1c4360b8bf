"""Continuous mixed traffic through a load balancer: files, packages, absent names, and clones after pushes."""

import contextlib
import itertools
import random
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from time import monotonic

from .client import Connection, WrongAnswer, clone, require_none
from .cluster import Cluster, Node
from .lab import KIB, MIB, Failure, Lab, eventually
from .origin import File, Forge, Origin, Traffic
from .report import Report
from .speed import NPM_RULES, publish_package

CLIENTS = 12
ZIPF_EXPONENT = 0.9
ABSENT_SHARE = 0.03


class WorkingSet:
    """Origins, and their files in order of popularity."""

    def __init__(self, lab: Lab, size: int) -> None:
        self.forge, self.maven = Forge(lab), Origin(lab, "maven", "maven")
        web, npm = Origin(lab, "files"), Origin(lab, "npm", "npm", NPM_RULES)
        self.origins = [self.forge, self.maven, web, npm]
        self.files: list[tuple[Origin, File]] = []
        sizes = random.Random(0)
        while size > 0:
            name, length = f"p{len(self.files)}", min(int(80 * KIB * sizes.lognormvariate(0, 1.3)), 4 * MIB)
            publish_package(npm, name, [])
            tarball = f"{name}/-/{name}-1.0.0.tgz"
            content = (npm.root / tarball).read_bytes()
            self.files += [
                (web, web.put(f"{name}.bin", length)),
                (self.maven, self.maven.put(f"org/{name}/1/{name}-1.jar", length)),
                (npm, File(tarball, sha256(content).digest())),
            ]
            size -= 2 * length + len(content)
        self._weights = list(itertools.accumulate((rank + 1) ** -ZIPF_EXPONENT for rank in range(len(self.files))))

    def draw(self, generator: random.Random) -> tuple[Origin, File]:
        origin, file = generator.choices(self.files, cum_weights=self._weights)[0]
        return origin, File(f"absent-{file.path}", None) if generator.random() < ABSENT_SHARE else file

    def traffic(self) -> Traffic:
        each = [origin.traffic() for origin in self.origins]
        return Traffic(sum(traffic.requests for traffic in each), sum(traffic.body_bytes for traffic in each))


@dataclass
class Phase:
    """The requests that began in one part of a run."""

    # Requests at this node, or for this origin, may fail. They must not get a wrong answer.
    broken: Node | Origin | None = None
    seconds: list[float] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    excused: int = 0


class Load:
    def __init__(self, report: Report, name: str, cluster: Cluster, content: WorkingSet, pause_seconds: float) -> None:
        self.report, self.name, self.cluster, self.content = report, name, cluster, content
        self.requested: Counter[str] = Counter()
        self._pause_seconds = pause_seconds
        self._lock = threading.Lock()
        self._rotation = list(cluster.nodes)
        self._in_flight: Counter[Node] = Counter()
        self._generators = [random.Random(number) for number in range(CLIENTS)]

    @contextlib.contextmanager
    def phase(self, situation: str, seconds: float, broken: Node | Origin | None = None) -> Iterator[None]:
        """Sends requests from before the block until after it, for at least `seconds`, and adds a row for them."""
        phase, stop, started, before = Phase(broken), threading.Event(), monotonic(), self.content.traffic()
        with self.report.row(self.name, situation) as row, ThreadPoolExecutor(CLIENTS + 1) as pool:
            clients = [pool.submit(self._download, phase, stop, generator) for generator in self._generators]
            clients.append(pool.submit(self._push_and_clone, phase, stop))
            try:
                eventually("requests are running", lambda: len(phase.seconds) >= CLIENTS)
                yield
                stop.wait(max(started + seconds - monotonic(), seconds / 10))
            finally:
                stop.set()
            for client in clients:
                client.result()
            row.seconds, row.traffic = monotonic() - started, self.content.traffic() - before
            row.note = f"{len(phase.seconds):,} requests, slowest {max(phase.seconds):.1f} s"
            row.note += f", {phase.excused} lost with {broken.name}" if broken else ""
            require_none(phase.failures, len(phase.seconds))

    def take_out(self, node: Node) -> None:
        """Sends no further requests to a node, and waits for the running ones."""
        with self._lock:
            self._rotation.remove(node)
        eventually(f"the requests at {node.name} have ended", lambda: not self._in_flight[node])

    def put_in(self, node: Node) -> None:
        eventually(f"{node.name} is ready", node.is_ready)
        with self._lock:
            self._rotation.append(node)

    def restart(self, node: Node) -> None:
        """Restarts a node while the others take its requests."""
        self.take_out(node)
        node.stop()
        node.start()
        self.put_in(node)

    def _download(self, phase: Phase, stop: threading.Event, generator: random.Random) -> None:
        connections = {
            (origin, node): Connection(self.cluster.lab, self.cluster.site(origin, node))
            for origin, node in itertools.product(self.content.origins, self.cluster.nodes)
        }
        while not stop.wait(self._pause_seconds):
            origin, file = self.content.draw(generator)
            with self._request(phase, origin, file.path) as node:
                connections[origin, node].get(file)
        for connection in connections.values():
            connection.close()

    def _push_and_clone(self, phase: Phase, stop: threading.Event) -> None:
        forge, names = self.content.forge, itertools.cycle(["app", "library", "tools"])
        while not stop.wait(1):
            commit = forge.push(name := next(names), KIB)
            with self._request(phase, forge, name) as node:
                clone(self.cluster.lab, self.cluster.site(forge, node), name, commit)

    @contextlib.contextmanager
    def _request(self, phase: Phase, origin: Origin, path: str) -> Iterator[Node]:
        """Chooses a node, and records how the request in the block ends."""
        with self._lock:
            node, started = random.choice(self._rotation), monotonic()
            self._in_flight[node] += 1
            self.requested[origin.key(path)] += 1
        try:
            yield node
        except Failure as failure:
            with self._lock, (self.cluster.lab.folder / "failed-requests").open("a") as log:
                if phase.broken in (node, origin) and not isinstance(failure, WrongAnswer):
                    phase.excused += 1
                else:
                    phase.failures.append(failure)
                    print(datetime.now(UTC).isoformat(), repr(failure), file=log)
        finally:
            with self._lock:
                self._in_flight[node] -= 1
                phase.seconds.append(monotonic() - started)
