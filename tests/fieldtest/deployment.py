"""Runs examples/pod.rs as Kubernetes would run examples/pod.yaml. Needs root.

Each pod has its own namespaces, a new name and a new address. A name server lists all running pods of a Deployment,
ready or not, under the name of its headless Service. The network has no route to the host's.
"""

import ctypes
import http.client
import itertools
import json
import re
import secrets
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .lab import REPOSITORY, Failure, Lab, eventually, kill
from .rack import Namespaces

SERVICES_ADDRESS = "10.0.0.250"
ETCD_PORT = 2379
ETCD_URL = f"http://{SERVICES_ADDRESS}:{ETCD_PORT}"
SHOP_PORT = 8080
ADMIN_PORT = 9090
# Longer than a node's request timeout, so that its own error is seen.
REQUEST_SECONDS = 70
LOG_LINES_SHOWN = 25
MANIFEST = (REPOSITORY / "examples/pod.yaml").read_text()
GRACE_SECONDS = int(re.findall(r"terminationGracePeriodSeconds: (\d+)", MANIFEST)[0])


def example(lab: Lab) -> Path:
    return lab.options.program.parent / "examples/pod"


class Network:
    """A switch and a name server."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.pods: list[Pod] = []
        self.numbers = itertools.count(1)
        self.key = secrets.token_hex(32)
        self.switch = Namespaces(lab, "switch")
        # Without a fixed MAC address, a bridge takes the lowest of its ports, which change.
        self.switch.shell("ip link add switch address 02:00:00:00:00:fa up type bridge")
        self.switch.shell(f"ip address add {SERVICES_ADDRESS}/24 dev switch")
        # A socket stays in the namespace of the thread that has created it.
        self._inside = lab.enter_context(ThreadPoolExecutor(1, initializer=self._enter))
        self._records = self.switch.folder / "records"
        self._records.touch()
        command = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/".split()
        self._name_server = self.switch.spawn([*command, f"--addn-hosts={self._records}"])
        eventually("the name server runs", self._reloads)

    def _enter(self) -> None:
        with open(f"/proc/{self.switch.pid}/ns/net", "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), "cannot enter the namespace of the switch")

    def _reloads(self) -> int:
        return (self.switch.folder / "log").read_text().count(f"read {self._records}")

    def publish(self) -> None:
        """Updates the records of all Services."""
        reloads = self._reloads()
        self._records.write_text("".join(f"{pod.address} {pod.service}\n" for pod in self.pods if pod.exists))
        self._name_server.send_signal(signal.SIGHUP)
        eventually("the name server has the new records", lambda: self._reloads() > reloads)

    def request(self, address: str, port: int, path: str, body: str | None = None) -> tuple[int, str]:
        """Sends a GET, or a POST with a body. Without a response, returns the status 0 and the error."""
        connection = http.client.HTTPConnection(address, port)
        connection.sock = self._inside.submit(socket.socket).result()
        try:
            connection.sock.settimeout(REQUEST_SECONDS)
            connection.sock.connect((address, port))
            connection.request("GET" if body is None else "POST", path, body)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)
        finally:
            connection.close()

    def start_etcd(self) -> None:
        self.etcd = self.switch.spawn(["etcd", "--listen-client-urls", ETCD_URL, "--advertise-client-urls", ETCD_URL])
        eventually("etcd is healthy", lambda: self.request(SERVICES_ADDRESS, ETCD_PORT, "/health")[0] == 200)

    def logs(self) -> str:
        """Returns the end of each pod's log."""
        lines = []
        for pod in self.pods:
            lines.append(f"--- {pod.name} at {pod.address}{'' if pod.exists else ', deleted'}")
            lines += pod.log().splitlines()[-LOG_LINES_SHOWN:]
        return "\n".join(lines)


class Deployment:
    def __init__(self, network: Network, namespace: str = "production", **env: str) -> None:
        self.network = network
        self.namespace = namespace
        self.prices = network.lab.folder / f"{namespace}.json"
        self.key_file = network.lab.folder / f"{namespace}.key"
        self.key_file.touch(0o600)
        self.key_file.write_text(network.key)
        self.env = {"SHOP_PRICES": str(self.prices), "DATAD_CLUSTER_KEY_FILE": str(self.key_file), **env}
        self.set_price(1)

    def set_price(self, price: int) -> None:
        draft = self.prices.with_suffix(".new")
        draft.write_text(json.dumps({"tea": price}))
        draft.replace(self.prices)

    def start(self, replicas: int) -> list["Pod"]:
        pods = [Pod(self) for _ in range(replicas)]
        until_ready(pods)
        return pods

    def roll_out(self, old: list["Pod"]) -> list["Pod"]:
        """Replaces the pods. Like Kubernetes, it starts the next one while the previous one still terminates."""
        new = []
        for pod in old:
            new += self.start(1)
            pod.process.terminate()
        for pod in old:
            pod.until_stopped()
        return new


class Pod(Namespaces):
    def __init__(self, deployment: Deployment, address: str | None = None, **overrides: str) -> None:
        self.network = deployment.network
        number = next(self.network.numbers)
        super().__init__(self.network.lab, f"shop-{number}")
        self.address = address or f"10.0.0.{number}"
        self.exists = True
        (self.folder / "resolv.conf").write_text(f"nameserver {SERVICES_ADDRESS}\n")
        # A reused IP address keeps its MAC address, so that no outdated ARP entry hides the new pod.
        mac = "02:00:" + socket.inet_aton(self.address).hex(":")
        peer = f"name eth0 address {mac} netns {self.pid}"
        self.network.switch.shell(f"ip link add {self.name} up master switch type veth peer {peer}")
        self.shell(
            f"hostname {self.name}; mount --bind resolv.conf /etc/resolv.conf;"
            f"ip link set eth0 up; ip address add {self.address}/24 dev eth0"
        )
        manifest = MANIFEST.replace("$(NAMESPACE)", deployment.namespace).replace("$(POD_IP)", self.address)
        env: dict[str, str] = dict(re.findall(r'name: (\w+), value: "(.*)"', manifest)) | deployment.env | overrides
        self.service = env["DATAD_SEED"].partition(":")[0]
        self.network.pods.append(self)
        self.network.publish()
        self.process = self.lab.spawn([*self.enter, example(self.lab)], self.folder, env)

    def request(self, path: str, body: str | None = None) -> tuple[int, str]:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has exited with status {self.process.returncode}")
        return self.network.request(self.address, ADMIN_PORT if path.startswith("/-/") else SHOP_PORT, path, body)

    def call(self, path: str, body: str | None = None) -> str:
        """Returns the response to a request that must succeed."""
        status, text = self.request(path, body)
        if status != 200:
            raise Failure(f"{path} at {self.name}: {status} {text}")
        return text

    def is_ready(self) -> bool:
        return self.request("/readyz")[0] == 200

    def members(self, state: str | None = None) -> set[str]:
        return {member["name"] for member in json.loads(self.call("/-/members")) if state in (None, member["state"])}

    def metric(self, name: str) -> float:
        if not (found := re.search(rf"^datad_{name} (\S+)", self.call("/-/metrics"), re.MULTILINE)):
            raise Failure(f"{self.name} has no metric {name}")
        return float(found[1])

    def ask(self, *command: str) -> str:
        """Runs an operator's command, which must succeed."""
        at = f"--at=http://127.0.0.1:{ADMIN_PORT}"
        return self.lab.run([*self.enter, self.lab.options.program, *command, at], self.folder)

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def until_stopped(self, seconds: float = GRACE_SECONDS) -> None:
        try:
            status = self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise Failure(f"{self.name} still runs {seconds} s after SIGTERM") from None
        if status:
            raise Failure(f"{self.name} has exited with status {status}")
        self.delete()

    def delete(self) -> None:
        """Frees the pod's address. If it still runs, this is a crash."""
        kill(self.process)
        self.exists = False
        self.shell("ip link delete eth0")
        self.network.publish()


def names(pods: list[Pod]) -> set[str]:
    return {pod.name for pod in pods}


def until_ready(pods: list[Pod]) -> None:
    for pod in pods:
        eventually(f"{pod.name} is ready", pod.is_ready)
    eventually("the pods know each other", lambda: all(names(pods) <= pod.members("serving") for pod in pods))


def stop(pods: list[Pod], seconds: float = GRACE_SECONDS) -> None:
    for pod in pods:
        pod.process.terminate()
    for pod in pods:
        pod.until_stopped(seconds)
