"""Origins: nginx with TLS and HTTP/2, each behind its own link. It serves files, git or another server's responses."""

import contextlib
import os
import random
import re
import signal
import socket
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Literal

from .lab import MIB, Lab, until_listening

Outage = Literal["503", "hang", "429"]
# Longer than the validation timeout, and shorter than the timeouts of clients.
SLOW_SECONDS = 4


@dataclass(frozen=True)
class Traffic:
    requests: int
    body_bytes: int

    def __sub__(self, earlier: "Traffic") -> "Traffic":
        return Traffic(self.requests - earlier.requests, self.body_bytes - earlier.body_bytes)


@dataclass(frozen=True)
class File:
    """A path at an origin, and the SHA-256 of its content if it exists."""

    path: str
    digest: bytes | None


class Origin:
    """Serves the folder `root` at `url`, unless the nginx directives in `rules` say otherwise."""

    def __init__(self, lab: Lab, name: str, kind: str = "files", rules: str = "") -> None:
        self.lab, self.name, self.kind = lab, name, kind
        # What follows its URL in --mirror.
        self.directives = ""
        self.folder = lab.folder / f"origin-{name}"
        self.root = self.folder / "root"
        self.root.mkdir(parents=True)
        near, far, self._hang_port = lab.port(), lab.port(), lab.port()
        self.url, self.near_url = f"https://127.0.0.1:{far}", f"https://127.0.0.1:{near}"
        (self.folder / "nginx.conf").write_text(self._configuration(near, rules))
        until_listening(lab.spawn(["nginx", "-e", "stderr", "-p", self.folder, "-c", "nginx.conf"], self.folder), near)
        link = Path(__file__).with_name("link.py")
        self._link = lab.spawn([sys.executable, "-I", link, str(far), str(near)], self.folder)
        until_listening(self._link, far)

    def _configuration(self, port: int, rules: str) -> str:
        temp = " ".join(f"{name}_temp_path temp;" for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        return f"""
            daemon off; master_process off; pid nginx.pid;
            events {{ worker_connections 4096; }}
            http {{
              {temp}
              log_format sizes '$body_bytes_sent $status $request';
              access_log access.log sizes; log_not_found off;
              default_type application/octet-stream;
              gzip on; gzip_min_length 1000; gzip_vary on; gzip_types application/json;
              ssl_certificate {self.lab.certificate}; ssl_certificate_key {self.lab.key}; ssl_protocols TLSv1.3;
              server {{
                listen 127.0.0.1:{port} ssl http2 backlog=4096;
                root {self.root};
                if (-f {self.folder}/503) {{ return 503; }}
                if (-f {self.folder}/429) {{ rewrite ^ /.429 last; }}
                if (-f {self.folder}/hang) {{ rewrite ^ /.hang last; }}
                location = /.429 {{ add_header Retry-After 30 always; return 429; }}
                location = /.hang {{ proxy_pass http://127.0.0.1:{self._hang_port}; proxy_read_timeout 1h; }}
                location = /.delay {{
                  if (!-f {self.folder}/slow) {{ return 204; }}
                  proxy_pass http://127.0.0.1:{self._hang_port}; proxy_pass_request_body off;
                  proxy_read_timeout {SLOW_SECONDS}s; error_page 504 = /.delayed;
                }}
                location = /.delayed {{ return 204; }}
                location / {{ auth_request /.delay; {rules} }}
              }}
            }}"""

    def key(self, path: str) -> str:
        """Returns the cluster's key for a repository, a plain file or an npm tarball."""
        return path if self.kind == "git" else f"{self.name}/{path.replace('/-/', '/')}"

    def put(self, path: str, size: int) -> File:
        """Publishes a file with content of its own."""
        generator, digest = random.Random(path), sha256()
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / path).open("wb") as file:
            for offset in range(0, size, MIB):
                chunk = generator.randbytes(min(MIB, size - offset))
                digest.update(chunk)
                file.write(chunk)
        return File(path, digest.digest())

    def put_small_files(self, folder: str, count: int) -> list[File]:
        """Publishes files with a median size of 13 KB."""
        sizes = random.Random(0)
        return [self.put(f"{folder}/{n}", int(13_000 * sizes.lognormvariate(0, 0.7))) for n in range(count)]

    def traffic(self) -> Traffic:
        """Counts the requests that have ended so far."""
        lines = (self.folder / "access.log").read_text().splitlines()
        return Traffic(len(lines), sum(int(line.split()[0]) for line in lines))

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Holds back all traffic on the link."""
        self._link.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._link.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def outage(self, kind: Outage | Literal["slow"]) -> Iterator[None]:
        """Makes all requests fail, or with `slow` only wait."""
        # Requests hang in the backlog of this socket, which nothing accepts from.
        with socket.create_server(("127.0.0.1", self._hang_port), backlog=4096):
            (self.folder / kind).touch()
            try:
                yield
            finally:
                (self.folder / kind).unlink()


class Forge(Origin):
    """Serves repositories with `git http-backend`."""

    def __init__(self, lab: Lab, more_rules: str = "") -> None:
        port = lab.port()
        self._hook = lab.folder / "prepare"
        backend = lab.folder / "backend"
        hook = f"[ ! -e {self._hook} ] || hook=(-c uploadpack.packObjectsHook={self._hook})"
        backend.write_text(f"#!/bin/bash\n{hook}\ngit ${{hook[@]}} http-backend\ntimes >>{lab.folder}/origin-git/times\n")
        backend.chmod(0o755)
        parameters = {
            "SCRIPT_FILENAME": str(backend),
            "GIT_PROJECT_ROOT": "$document_root",
            "GIT_HTTP_EXPORT_ALL": "1",
            "PATH_INFO": "$uri",
        } | {name.upper(): f"${name}" for name in ["query_string", "request_method", "content_type", "content_length"]}
        rules = "".join(f"fastcgi_param {name} {value};" for name, value in parameters.items())
        super().__init__(lab, "git", "git", f"{rules} fastcgi_pass 127.0.0.1:{port}; {more_rules}")
        until_listening(lab.spawn(["fcgiwrap", "-c", "32", "-s", f"tcp:127.0.0.1:{port}"], self.folder), port)

    @contextlib.contextmanager
    def preparing(self, seconds: int) -> Iterator[None]:
        """Delays each pack with a whole history."""
        self._hook.write_text(f'#!/bin/bash\n[[ $* == *--shallow-file* ]] || sleep {seconds}\nexec "$@"\n')
        self._hook.chmod(0o755)
        try:
            yield
        finally:
            self._hook.unlink()

    def cpu_seconds(self) -> float:
        """Returns the CPU time of git for the requests that have ended so far."""
        times = re.findall(r"(\d+)m([\d.]+)s", (self.folder / "times").read_text())
        return sum(60 * int(minutes) + float(seconds) for minutes, seconds in times)

    def push(self, name: str, size: int) -> str:
        """Commits a file of random bytes to a repository, which is created if necessary. Returns the commit."""
        folder = self.root / f"{name}.git"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "content").write_bytes(os.urandom(size))
        git = "git -c user.name=test -c user.email=test@example.org -c core.compression=0".split()
        for command in ["init -b main", "add content", "commit -m change", "repack -d"]:
            self.lab.run(git + command.split(), folder)
        return self.lab.run(["git", "rev-parse", "HEAD"], folder)
