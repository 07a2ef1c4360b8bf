"""The folder, certificates, ports and processes of one part of the test."""

import contextlib
import os
import random
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

REPOSITORY = Path(__file__).resolve().parents[2]
KIB, MIB = 1 << 10, 1 << 20
# Ends any wait for something that should happen, with room for a busy machine.
DEADLINE_SECONDS = 300

Command = Sequence[str | Path]
Process = subprocess.Popen[bytes]
T = TypeVar("T")
U = TypeVar("U")


class Failure(Exception):
    """A request, a command or a wait has failed."""


@dataclass(frozen=True)
class Options:
    """The command line; see `--help`."""

    program: Path
    previous: Path | None
    nodes: int
    rounds: int
    seconds: float | None
    workflows: list[str] | None
    repository: Path | None
    pod_drills: list[str] | None


class Lab(contextlib.ExitStack):
    """Ends all processes that it has started when it is closed."""

    def __init__(self, folder: Path, options: Options) -> None:
        super().__init__()
        self.folder, self.options = folder, options
        self.ca, self.certificate, self.key = folder / "ca.crt", folder / "tls.crt", folder / "tls.key"
        # None of the user's settings reach a process, and it trusts only the test's servers.
        trust = (
            "SSL_CERT_FILE CURL_CA_BUNDLE GIT_SSL_CAINFO NODE_EXTRA_CA_CERTS REQUESTS_CA_BUNDLE CARGO_HTTP_CAINFO CA"
        )
        self.env = {"PATH": os.environ["PATH"] + ":/usr/sbin", "GIT_CONFIG_NOSYSTEM": "1"}
        self.env |= dict.fromkeys(trust.split(), str(self.ca))
        self._issue_certificates()
        self.tls = ssl.create_default_context(cafile=self.ca)

    def _issue_certificates(self) -> None:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
        self.run(f"{request} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign".split())
        self.run(
            f"{request} -subj /CN=127.0.0.1 -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key"
            " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE".split()
        )

    def port(self) -> int:
        """Reserves a port for TCP and UDP. It is below the ephemeral range, so it stays free during a restart."""
        while True:
            port = random.randrange(2000, 10000)
            with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
                self.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0datad-field-{port}")
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
                return port

    def _start(self, command: Command, home: Path, env: Mapping[str, str] | None, out: int, error: int) -> Process:
        environment = {**self.env, "HOME": str(home), **(env or {})}
        process = subprocess.Popen(
            command, cwd=home, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=error, process_group=0
        )
        self.callback(kill, process)
        return process

    def spawn(self, command: Command, home: Path, env: Mapping[str, str] | None = None) -> Process:
        """Starts a server, whose output goes to the file `log` in `home`."""
        with (home / "log").open("ab") as log:
            return self._start(command, home, env, log.fileno(), log.fileno())

    def run(
        self,
        command: Command,
        home: Path | None = None,
        env: Mapping[str, str] | None = None,
        timeout: float = DEADLINE_SECONDS,
    ) -> str:
        """Returns the output of a command, which must succeed."""
        process = self._start(command, home or self.folder, env, subprocess.PIPE, subprocess.PIPE)
        try:
            out, error = (stream.decode(errors="replace").strip() for stream in process.communicate(timeout=timeout))
        except subprocess.TimeoutExpired:
            kill(process)
            raise Failure(f"still running after {timeout} s\n{command}") from None
        if process.returncode:
            raise Failure(f"exit status {process.returncode}\n{command}\n{out[-1500:]}\n{error[-1500:]}")
        return out


def kill(process: Process) -> None:
    """Kills a process and its children."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting until {what}")
        time.sleep(0.1)


def until_listening(process: Process, port: int) -> None:
    def listens() -> bool:
        if process.poll() is not None:
            raise Failure(f"a server has exited with status {process.returncode}\n{process.args!r}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    eventually(f"port {port} is open", listens)


def side_by_side(function: Callable[[T], U], items: Iterable[T], limit: int = 64) -> list[U]:
    with ThreadPoolExecutor(limit) as pool:
        return list(pool.map(function, items))


def timed(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started
