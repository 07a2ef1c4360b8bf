"""Downloads and clones that verify what they get, and never retry."""

import contextlib
import hashlib
import http.client
import select
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from .lab import DEADLINE_SECONDS, MIB, Failure, Lab, side_by_side
from .origin import File


class WrongAnswer(Failure):
    """A complete response differs from the origin's. No fault excuses that."""


@dataclass(frozen=True)
class Site:
    """The base URL of an origin, or of its mirror at a node."""

    url: str
    token: str = "unused"

    @property
    def address(self) -> str:
        return urlsplit(self.url).netloc


class Connection:
    """A persistent HTTP/1.1 connection."""

    def __init__(self, lab: Lab, site: Site) -> None:
        self.site = site
        self.http = http.client.HTTPSConnection(site.address, context=lab.tls, timeout=DEADLINE_SECONDS)

    def close(self) -> None:
        self.http.close()

    def get(self, file: File) -> None:
        if self.http.sock:
            # An idle connection is readable only if the server has closed it.
            poll = select.poll()
            poll.register(self.http.sock, select.POLLIN)
            if poll.poll(0):
                self.close()
        self.send(file)
        self.receive(file)

    def send(self, file: File) -> None:
        with self._transferring(file):
            path = f"{urlsplit(self.site.url).path}/{file.path}"
            self.http.request("GET", path, headers={"Authorization": f"Bearer {self.site.token}"})

    def receive(self, file: File) -> None:
        with self._transferring(file):
            response, digest = self.http.getresponse(), hashlib.sha256()
            if response.status not in (200, 404):
                raise Failure(f"status {response.status}\n{self.site.url}/{file.path}: {response.read().decode()}")
            while chunk := response.read(MIB):
                digest.update(chunk)
            if response.length:
                raise http.client.IncompleteRead(b"", response.length)
        if file.digest != (digest.digest() if response.status == 200 else None):
            raise WrongAnswer(f"a wrong answer with status {response.status}\n{self.site.url}/{file.path}")

    @contextlib.contextmanager
    def _transferring(self, file: File) -> Iterator[None]:
        try:
            yield
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise Failure(f"{type(error).__name__}\n{self.site.url}/{file.path}: {error}") from error


def require_none(failures: Sequence[Failure], requests: int) -> None:
    if failures:
        raise Failure(f"{len(failures)} of {requests} failed, first: {failures[0]}")


def download(lab: Lab, sites: Sequence[Site], files: Sequence[File], clients: int) -> None:
    """Gets each file once. The clients are spread over the sites."""
    remaining, failures = iter(files), []

    def client(number: int) -> None:
        with contextlib.closing(Connection(lab, sites[number % len(sites)])) as connection:
            for file in remaining:
                try:
                    connection.get(file)
                except Failure as failure:
                    failures.append(failure)

    side_by_side(client, range(clients), clients)
    require_none(failures, len(files))


def clone(lab: Lab, site: Site, name: str, commit: str, git: Sequence[str] = ("git",)) -> None:
    with tempfile.TemporaryDirectory(dir=lab.folder) as home:
        login = f"http.extraHeader=Authorization: Bearer {site.token}"
        lab.run([*git, "-c", login, "clone", "--quiet", "--bare", f"{site.url}/{name}.git", "."], Path(home))
        if (found := lab.run(["git", "rev-parse", "HEAD"], Path(home))) != commit:
            raise WrongAnswer(f"a wrong commit\n{site.url}/{name}: {found} instead of {commit}")
