"""The cluster of docs/first-cluster.md on one machine: the shipped configuration, TLS, tokens, git and all kinds of mirrors.

The flags name only addresses, folders, secrets, origins and the size of the disk: no timeout, limit or policy.
"""

import json
import os
import re
import subprocess
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from .client import Site
from .lab import DEADLINE_SECONDS, KIB, REPOSITORY, Command, Failure, Lab, Process, eventually, kill, until_listening
from .origin import Origin

KINDS = ["git", "pypi", "npm", "oci", "hf", "cargo", "go", "maven", "conda", "apt", "files"]


class Node:
    process: Process

    def __init__(self, lab: Lab, program: Path, folder: Path, port: int, flags: Command) -> None:
        self.lab, self.program, self.folder, self.port = lab, program, folder, port
        self.name, self.address = folder.name, f"127.0.0.1:{port}"
        self.flags = [*flags, "--name", self.name, "--data", "data", "--listen", self.address, "--http", self.address]
        folder.mkdir()

    def start(self) -> None:
        self.process = self.lab.spawn([self.program, "serve", *self.flags], self.folder)
        until_listening(self.process, self.port)

    def stop(self) -> None:
        self.process.terminate()
        try:
            status = self.process.wait(DEADLINE_SECONDS)
        except subprocess.TimeoutExpired:
            raise Failure(f"{self.name} does not exit") from None
        if status:
            raise Failure(f"{self.name} has exited with status {status}")

    def crash(self) -> None:
        kill(self.process)

    def ask(self, *command: str, seconds: float = 300) -> str:
        return self.lab.run([self.program, *command, "--at", "unix:data/admin.sock"], self.folder, None, seconds)

    def get(self, route: str) -> str:
        command = ["curl", "-sSf", "--unix-socket", "data/admin.sock", f"http://localhost/-/{route}"]
        return self.lab.run(command, self.folder)

    def is_ready(self) -> bool:
        try:
            self.get("readyz")
        except Failure:
            return False
        return True

    def copies(self) -> Counter[str]:
        """Returns the number of ready copies of each key that the cluster holds."""
        keys = json.loads(self.get("keys?state=any&limit=10000"))
        return Counter(key["key"] for key in keys for holder in key["holders"] if holder["state"] == "ready")

    def events(self, kind: str) -> int:
        counts = re.findall(rf'^datad_events_total{{event="{kind}"}} (\d+)', self.get("metrics"), re.MULTILINE)
        return sum(map(int, counts))

    def peak_memory_bytes(self) -> int:
        """Returns the peak resident memory, without the program's code."""
        status = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{self.process.pid}/status").read_text()))
        return (int(status["VmHWM"]) - int(status["RssFile"])) * KIB

    def cpu_seconds(self) -> float:
        """Includes the subprocesses that have ended."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def descriptors(self) -> int:
        return len(os.listdir(f"/proc/{self.process.pid}/fd"))


class Cluster:
    """With an `upstream`, this is a lower tier. It has a cluster key of its own, and accepts the same token."""

    def __init__(
        self,
        lab: Lab,
        origins: Sequence[Origin],
        size: int | None = None,
        disk_bytes: int | None = None,
        program: Path | None = None,
        upstream: "Cluster | None" = None,
    ) -> None:
        self.lab = lab
        name = "lower" if upstream else "node"
        program = program or lab.options.program
        ports = [lab.port() for _ in range(size or lab.options.nodes)]
        flags = [f"--config={REPOSITORY}/ops/config.toml", *self._secure(program, name)]
        flags += upstream._as_origin(origins) if upstream else self._sources(origins)
        flags += [f"--seed=127.0.0.1:{port}" for port in ports if len(ports) > 1]
        flags += [f"--cache-size={disk_bytes}"] if disk_bytes else []
        self.flags = flags
        self.token = (lab.folder / "ci.token").read_text().strip()
        self.nodes = [Node(lab, program, lab.folder / f"{name}-{n}", port, flags) for n, port in enumerate(ports, 1)]
        for node in self.nodes:
            node.start()
        self.until_converged()

    def _secure(self, program: Path, name: str) -> list[str]:
        lab, folder = self.lab, self.lab.folder
        key = folder / f"{name}.key"
        lab.run([program, "keygen", "--out", key])
        if not (folder / "tokens").exists():
            (folder / "rules").write_text("ci read *\n")
            (folder / "tokens").touch(0o600)
            (folder / "tokens").write_text(lab.run([program, "token", "ci", "--out", "ci.token"]))
        files = {"cluster-key-file": key, "rules": folder / "rules", "tokens": folder / "tokens"}
        files |= {"http-tls-cert": lab.certificate, "http-tls-key": lab.key, "origin-ca": lab.ca}
        return ["--auth=tokens", *(f"--{flag}={path}" for flag, path in files.items())]

    def _sources(self, origins: Sequence[Origin]) -> list[str]:
        sources = [(origin.name, origin.kind, origin.url + origin.directives) for origin in origins]
        if unused := [kind for kind in KINDS if all(origin.kind != kind for origin in origins)]:
            empty = Origin(self.lab, "empty")
            sources += [(kind, kind, f"{empty.url}/{kind}") for kind in unused]
        return [
            f"--git={url}/{{key}}.git" if kind == "git" else f"--mirror={name}:{kind}={url}"
            for name, kind, url in sources
        ]

    def _as_origin(self, origins: Sequence[Origin]) -> list[str]:
        """Returns the flags of docs/tiers.md for a tier below this cluster."""
        first = self.nodes[0]
        credentials = self.lab.folder / "upstream-credentials"
        credentials.touch(0o600)
        credentials.write_text(f"{first.address} bearer: {self.token}\n")
        urls = ",".join(f"https://{node.address}" for node in self.nodes)
        flags = [f"--origin-credentials={credentials}", f"--upstream-urls={urls}"]
        for origin in origins:
            url = self.site(origin, first).url
            mirror = f"--mirror={origin.name}:{origin.kind}={url}{origin.directives}"
            flags.append(f"--git={url}/{{key}}" if origin.kind == "git" else mirror)
        return flags

    def until_converged(self) -> None:
        if len(self.nodes) == 1:
            # `wait` would wait for a second member to take the replicas.
            eventually("the node is ready", self.nodes[0].is_ready)
            return
        for node in self.nodes:
            node.ask("wait", "--members", str(len(self.nodes)), "--timeout", "2m")

    def site(self, origin: Origin, node: Node) -> Site:
        """Returns where a node serves the content of an origin."""
        return Site(f"https://{node.address}" + ("" if origin.kind == "git" else f"/{origin.name}"), self.token)

    def sites(self, origin: Origin) -> list[Site]:
        return [self.site(origin, node) for node in self.nodes]
