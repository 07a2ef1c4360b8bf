"""Runs the shell commands of each client guide in an empty folder. Only hosts and system folders are replaced."""

import re
import tempfile
from pathlib import Path

from .cluster import Cluster
from .lab import REPOSITORY, Lab, side_by_side
from .report import Report
from .situations import CORES
from .workflow import Workflow

WORKFLOWS = ["uv", "npm-ci", "skopeo", "hf-file", "cargo", "go", "mvn", "micromamba", "apt", "curl"]
# What each guide assumes, and what keeps its clients away from this machine's settings and from other servers.
PRELUDES = {
    "docs/python.md": "export PIP_CONFIG_FILE=/dev/null UV_PYTHON_DOWNLOADS=never UV_NO_SYSTEM_CONFIG=1 POETRY_KEYRING_ENABLED=false",
    "docs/javascript.md": ". $SCRIPTS/npm.sh; export CI=1 npm_config_cafile=$CA YARN_CACHE_FOLDER=$PWD/yarn",
    "docs/containers.md": ". $SCRIPTS/oci.sh; start_containerd; export CONTAINERD_ADDRESS=$PWD/socket XDG_RUNTIME_DIR=$PWD",
    "docs/models.md": "export HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1",
    "docs/other-clients.md": """
        . $SCRIPTS/maven.sh; write_pom; export MAVEN_OPTS="$(java_options) -Duser.home=$PWD"
        . $SCRIPTS/apt.sh; confine_apt; cp ../origin-apt/root/key.gpg etc/apt/keyrings/origin.gpg
        export PATH=$(dirname $CARGO):$PATH GOSUMDB=off GOFLAGS=-modcacherw
        export MAMBA_NO_RC=true MAMBA_SSL_VERIFY=$CA MAMBA_ROOT_PREFIX=$PWD/mamba""",
}


def guides(lab: Lab, report: Report) -> None:
    workflows = side_by_side(lambda name: Workflow(lab, name), WORKFLOWS, CORES)
    env: dict[str, str] = {}
    for workflow in workflows:
        workflow.origin.name = workflow.recipe.kind
        workflow.change_origin("publish 1.0.0")
        env |= workflow.env
    cluster = Cluster(lab, [workflow.origin for workflow in workflows])
    for page, prelude in PRELUDES.items():
        name = Path(page).stem
        home = Path(tempfile.mkdtemp(prefix=name, dir=lab.folder))
        script = "".join(re.findall(r"```sh\n(.*?)```", (REPOSITORY / page).read_text(), re.DOTALL))
        script = script.replace("cache.example:8400", cluster.nodes[0].address).replace("cache.example", "127.0.0.1")
        (home / "guide.sh").write_text(f". $SCRIPTS/common.sh\n{prelude}\n" + script.replace("/etc/", f"{home}/etc/"))
        with report.row("guide", name):
            lab.run(["bash", "-ex", "guide.sh"], home, env | {"TOKEN": cluster.token})
