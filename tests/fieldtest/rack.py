"""The cluster of docs/first-cluster.md on machines of its own, with a name server and an origin. Needs root.

Each machine is a set of network, mount and UTS namespaces. The network has no route to the host's.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from .lab import DEADLINE_SECONDS, REPOSITORY, Command, Failure, Lab, Process, eventually, kill, side_by_side

SERVICES = 250
URL = "https://127.0.0.1:8400"


class Namespaces:
    def __init__(self, lab: Lab, name: str) -> None:
        self.lab = lab
        self.name = name
        self.folder = lab.folder / name
        self.folder.mkdir()
        command = ["unshare", "--net", "--mount", "--uts", "sh", "-c", "touch unshared; exec sleep infinity"]
        self.pid = lab.spawn(command, self.folder).pid
        eventually(f"{name} has its namespaces", (self.folder / "unshared").exists)
        self.enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts", "--wd"]
        self.shell("ip link set lo up")

    def shell(self, script: str) -> str:
        return self.lab.run([*self.enter, "sh", "-ec", script], self.folder)

    def spawn(self, command: Command) -> Process:
        return self.lab.spawn([*self.enter, *command], self.folder)


class Machine(Namespaces):
    process: Process

    def __init__(self, rack: "Rack", number: int) -> None:
        super().__init__(rack.lab, f"node-{number}")
        self.rack = rack
        self.number = number
        self.etc = self.folder / "etc"
        shutil.copytree(rack.etc, self.etc)
        (self.etc / "config.toml").write_text(rack.config.replace("/etc/datad-gossip", str(self.etc)))
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        (self.folder / "var").mkdir()
        self.use_name_server(SERVICES)
        rack.switch.shell(f"ip link add {self.name} up master switch type veth peer name eth0 netns {self.pid}")
        self.shell(
            f"hostname {self.name}; mount --bind hosts /etc/hosts; mount --bind resolv.conf /etc/resolv.conf;"
            f"mount --bind var /var/lib; ip link set eth0 up; {rack.add_address(number, 'eth0')}"
        )
        # A command without --at would prefer a `dev` cluster of the host, which it finds in these folders.
        self.shell("mount -t tmpfs -o X-mount.mkdir=0700,mode=0700 none /tmp/datad-gossip-0")
        self.shell("[ ! -d /run/user ] || mount -t tmpfs none /run/user")

    def use_name_server(self, number: int) -> None:
        (self.folder / "resolv.conf").write_text(f"nameserver {self.rack.address(number)}\n")

    def start(self, *flags: str) -> None:
        self.process = self.spawn([self.lab.options.program, "serve", "--config", self.etc / "config.toml", *flags])

    def ask(self, *command: str) -> str:
        """Runs a command without --at, as an operator on this machine would."""
        return self.lab.run([*self.enter, self.lab.options.program, *command], self.folder)

    def problems(self) -> str:
        """Returns the output of `doctor` if it finds a problem."""
        return self.shell(f"{shlex.quote(str(self.lab.options.program))} doctor >doctor 2>&1 || cat doctor")

    def get(self, route: str) -> str:
        return self.shell(f"curl -sSf --unix-socket /var/lib/datad-gossip/admin.sock 'http://localhost/-/{route}'")

    def download(self, key: str) -> None:
        if self.shell(f"curl -sSf --oauth2-bearer {self.rack.token} {URL}/{key}") != key:
            raise Failure(f"a wrong answer for {key}")

    def probe(self, route: str) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has exited with status {self.process.returncode}")
        return self.shell(f"curl -s -o /dev/null -w '%{{http_code}}' {URL}/-/{route} || true") == "200"

    def is_ready(self) -> bool:
        return self.probe("readyz")

    def members(self, state: str) -> dict[str, str]:
        """Returns the address of each member in this state."""
        members = json.loads(self.get("members"))
        return {member["name"]: member["address"] for member in members if member["state"] == state}

    def held_keys(self) -> set[str]:
        """Returns the keys that any live node holds."""
        keys = json.loads(self.get("keys?state=any&limit=10000"))
        return {key["key"] for key in keys if any(holder["state"] == "ready" for holder in key["holders"])}

    def metric(self, series: str) -> float:
        values = re.findall(rf"^datad_{re.escape(series)} (\S+)", self.get("metrics"), re.MULTILINE)
        return sum(map(float, values))

    def log(self) -> str:
        return (self.folder / "log").read_text()


class Rack:
    name_server: Process

    def __init__(self, lab: Lab, size: int, is_ipv6: bool = False) -> None:
        self.lab = lab
        self.is_ipv6 = is_ipv6
        self.switch = Namespaces(lab, "switch")
        self.switch.shell(f"ip link add switch up type bridge; {self.add_address(SERVICES, 'switch')}")
        self.root = self.switch.folder / "root"
        self.root.mkdir()
        self.start_origin()
        self.etc = lab.folder / "etc"
        self._create_secrets()
        manual = (REPOSITORY / "docs/first-cluster.md").read_text()
        self.config: str = re.findall(r"```toml\n(.*?)```", manual, re.DOTALL)[0]
        self.config += '\n[mirror.files]\nurl = "http://files.example"\n'
        self.machines = [Machine(self, number) for number in range(1, size + 1)]

    def _create_secrets(self) -> None:
        self.etc.mkdir()
        program = self.lab.options.program
        for name in ["cluster.key", "admin.token"]:
            self.lab.run([program, "keygen", "--out", name], self.etc)
        (self.etc / "tokens").touch(0o600)
        (self.etc / "tokens").write_text(self.lab.run([program, "token", "ci", "--out", "ci.token"]))
        (self.etc / "rules").write_text("ci read *\n")
        self.token = (self.lab.folder / "ci.token").read_text().strip()
        self.issue_certificate(self.etc, days_left=90)

    def issue_certificate(self, etc: Path, days_left: int) -> None:
        request = (
            f"faketime -f -10d openssl req -x509 -days {10 + days_left} -subj /CN=cache.example -key tls.key"
            " -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        )
        shutil.copy(self.lab.key, etc)
        (etc / "tls.crt").write_text(self.lab.run(request.split()))

    def address(self, number: int) -> str:
        return f"fd00::{number}" if self.is_ipv6 else f"10.0.0.{number}"

    def add_address(self, number: int, device: str) -> str:
        return f"ip address add {self.address(number)}/{'64 nodad' if self.is_ipv6 else 24} dev {device}"

    def start_origin(self) -> None:
        self.origin = self.switch.spawn([sys.executable, "-m", "http.server", "--bind=::", "--directory=root", "80"])

    def start_name_server(self) -> None:
        numbers = {f"node-{number}": number for number in [1, 2, 3]} | {"files.example": SERVICES}
        numbers |= {machine.name: machine.number for machine in self.machines}
        records = [f"--host-record={name},{self.address(number)}" for name, number in numbers.items()]
        command = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/".split()
        self.name_server = self.switch.spawn(command + records)

    def boot(self) -> list[Machine]:
        self.start_name_server()
        for machine in self.machines:
            machine.start()
        until_formed(self.machines)
        return self.machines

    def pin(self, count: int) -> set[str]:
        """Publishes and pins files, and waits for their replicas."""
        keys = {f"files/{number}" for number in range(count)}
        for key in keys:
            (self.root / Path(key).name).write_text(key)
            self.machines[0].ask("pin", key)
        until_formed(self.machines)
        return keys


def until_formed(machines: Sequence[Machine]) -> None:
    for machine in machines:
        eventually(f"{machine.name} is ready", machine.is_ready)
        machine.ask("wait", "--members", str(len(machines)))


def power_off(machines: Sequence[Machine]) -> None:
    side_by_side(lambda machine: kill(machine.process), machines)


def stop_together(machines: Sequence[Machine]) -> None:
    for machine in machines:
        machine.process.terminate()
    for machine in machines:
        try:
            status = machine.process.wait(DEADLINE_SECONDS)
        except subprocess.TimeoutExpired:
            raise Failure(f"{machine.name} does not exit") from None
        if status:
            raise Failure(f"{machine.name} has exited with status {status}")
