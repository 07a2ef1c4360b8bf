"""A real client with an origin and a mirror of its own. tests/process/packages/installs.rs describes the scripts."""

import os
import shutil
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from .client import Site
from .lab import REPOSITORY, Command, Failure, Lab, until_listening
from .origin import Forge, Origin, Traffic

SCRIPTS = REPOSITORY / "tests/process/packages/clients"
# Longer than a node's request timeout. Some clients would retry for many minutes.
INSTALL_SECONDS_MAX = 120


@dataclass(frozen=True)
class Recipe:
    kind: str
    client: str
    # A glob for the files that the client installs.
    installs: str
    server: str = "serve"
    # Another client, which depends in an outage on what the first one has fetched.
    outage_client: str | None = None
    # Whether the client has a lock file, which keeps working through a mirror after the origin has removed its package.
    is_locked: bool = False
    # Whether the client first asks another, empty origin at `FIRST_URL`.
    has_two_origins: bool = False


RECIPES = {
    "git": Recipe("git", "git", "demo/*", outage_client="git_stale"),
    "curl": Recipe("files", "curl", "demo.tar"),
    "curl-probe": Recipe("files", "curl_probe", "demo.tar"),
    "pip": Recipe("pypi", "pip", "site/**/*"),
    "uv": Recipe("pypi", "uv", "site/**/*", "serve_pypiserver"),
    "uv-two-indexes": Recipe("pypi", "uv_two_indexes", "site/**/*", has_two_origins=True),
    "uv-origin-lock": Recipe("pypi", "uv_origin_lock", ".venv/lib/**/demo.txt", "serve_pypiserver", is_locked=True),
    "poetry": Recipe("pypi", "poetry", ".venv/lib/**/demo.txt", "serve_pypiserver"),
    "npm": Recipe("npm", "npm", "node_modules/[!.]*/**/*"),
    "npm-ci": Recipe("npm", "npm_ci", "node_modules/[!.]*/**/*", "serve_verdaccio"),
    "pnpm": Recipe("npm", "pnpm", "node_modules/.pnpm/*/node_modules/**/*", "serve_verdaccio"),
    "npm-origin-lock": Recipe("npm", "npm_origin_lock", "node_modules/demo/*", "serve_verdaccio", is_locked=True),
    "yarn": Recipe("npm", "yarn", "node_modules/[!.]*/**/*"),
    "bun": Recipe("npm", "bun", "node_modules/[!.]*/**/*"),
    "npm-then-pnpm": Recipe("npm", "npm", "node_modules/demo/*", outage_client="pnpm"),
    "skopeo": Recipe("oci", "skopeo", "image/*"),
    "containerd": Recipe("oci", "containerd", "root/*.content/blobs/*/*"),
    "hf-snapshot": Recipe("hf", "huggingface_hub", "**/snapshots/*/*"),
    "hf-file": Recipe("hf", "hf_hub_download", "**/snapshots/*/*"),
    "transformers": Recipe("hf", "transformers", "**/snapshots/*/*"),
    "datasets": Recipe("hf", "datasets", "**/snapshots/*/*"),
    "cargo": Recipe("cargo", "cargo", ".cargo/registry/src/**/*"),
    "go": Recipe("go", "go", "go/pkg/mod/example.test/**/*"),
    "go-get": Recipe("go", "go_get", "go/pkg/mod/example.test/**/*"),
    "gradle": Recipe("maven", "gradle", "lib/*"),
    "mvn": Recipe("maven", "mvn", "repository/**/*.jar"),
    "micromamba": Recipe("conda", "micromamba", "env/*"),
    "pixi": Recipe("conda", "pixi", ".pixi/envs/default/version"),
    "pixi-shards": Recipe("conda", "pixi", ".pixi/envs/default/version", "serve_shards"),
    "apt": Recipe("apt", "apt", "var/cache/apt/archives/*.deb"),
}


@dataclass(frozen=True)
class Outcome:
    # The first line has the exit status. Empty after a success.
    error: str
    version: str
    files: list[tuple[str, bytes]]
    seconds: float
    traffic: Traffic

    @property
    def summary(self) -> str:
        return self.error.partition("\n")[0] or f"version {self.version}"


class Workflow:
    def __init__(self, lab: Lab, name: str) -> None:
        self.lab, self.name, self.recipe = lab, name, RECIPES[name]
        kind, port = self.recipe.kind, lab.port()
        proxy = f"""
            proxy_pass http://127.0.0.1:{port}; proxy_http_version 1.1;
            proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto https;"""
        self.origin = Forge(lab) if kind == "git" else Origin(lab, name, kind, proxy)
        self.origins = [Origin(lab, f"{name}-first", kind), self.origin] if self.recipe.has_two_origins else [self.origin]
        self.env = {"SCRIPTS": str(SCRIPTS), "ROOT": str(self.origin.root), "ORIGIN": self.origin.url}
        self.env |= {"PORT": str(port), "NAME_MIRROR": "1"}
        if kind == "cargo":
            # rustup's proxy does not work with an empty home folder.
            toolchain = lab.run(["rustc", "--print", "sysroot"], env=os.environ)
            self.env["CARGO"] = f"{toolchain}/bin/cargo"
        if kind != "git":
            until_listening(lab.spawn(self._command(self.recipe.server), self._new_home(), self.env), port)

    def _command(self, call: str) -> Command:
        return ["bash", "-euc", f'. "$SCRIPTS/common.sh"; . "$SCRIPTS/{self.recipe.kind}.sh"; {call}']

    def _new_home(self) -> Path:
        return Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=self.lab.folder))

    def change_origin(self, call: str) -> None:
        self.lab.run(self._command(call), self._new_home(), self.env)

    def install(self, site_of: Callable[[Origin], Site], client: str | None = None) -> Outcome:
        """Runs the client with an empty cache."""
        site, first = site_of(self.origin), site_of(self.origins[0])
        env = self.env | {"URL": site.url, "HTTPS": site.url, "NODE": site.address, "TOKEN": site.token}
        env["FIRST_URL"] = first.url.replace("//", f"//ci:{first.token}@")
        command, home = self._command(f"with_{client or self.recipe.client}"), self._new_home()
        before, started = self.origin.traffic(), time.monotonic()
        try:
            error, output = "", self.lab.run(command, home, env, INSTALL_SECONDS_MAX)
        except Failure as failure:
            error, output = str(failure), ""
        seconds = time.monotonic() - started
        # Only names are compared, because some clients name a folder after the server.
        paths = filter(Path.is_file, home.glob(self.recipe.installs))
        files = sorted((path.name, sha256(path.read_bytes()).digest()) for path in paths)
        shutil.rmtree(home)
        return Outcome(error, output.rpartition("\n")[2], files, seconds, self.origin.traffic() - before)
