"""What happens to an application's pods: rollouts, crashes, reused addresses, cut links, stalls and etcd outages."""

import itertools
import secrets
from collections.abc import Callable

from . import stalls
from .deployment import ETCD_PORT, ETCD_URL, Deployment, Network, Pod, example, names, stop, until_ready
from .drills import require, throughout
from .lab import Failure, Lab, eventually, kill, side_by_side, timed
from .report import Report
from .shop import CARTS, LOSSES, PRICE, fill_carts, require_carts, require_price, wrong_carts

DNS_CACHE_SECONDS = 30
# ops/alerts.yml fires if one of these stays above 0.
ALERT_GAUGES = ["repairs_paused", "waiting_for", "degraded", "peers_unreachable", "awaiting_repair", "settings_differ"]


def require_healthy(pods: list[Pod]) -> None:
    for pod in pods:
        pod.ask("wait", f"--members={len(pods)}", "--timeout=60s")
        pod.ask("doctor")
        for gauge in ALERT_GAUGES:
            require(not pod.metric(gauge), f"datad_{gauge} of {pod.name} would fire an alert")


def one_replica(network: Network) -> None:
    shop = Deployment(network)
    seconds = timed(lambda: shop.start(1))
    require(seconds > DNS_CACHE_SECONDS, f"ready after {seconds:.0f} s, when a cached name could still hide others")
    [pod] = network.pods
    fill_carts(pod)
    require_price([pod], 1)
    require_healthy([pod])
    successors = shop.roll_out([pod])
    require_carts(successors)
    require_healthy(successors)


def rollouts(network: Network) -> None:
    """Eight rollouts, of which the first three rotate the key, and then a scale-down."""
    shop = Deployment(network)
    pods = shop.start(3)
    fill_carts(pods[0])
    new_key = secrets.token_hex(32)
    for keys in [[network.key, new_key], [new_key, network.key]] + [[new_key]] * 6:
        shop.key_file.write_text("\n".join(keys))
        pods = shop.roll_out(pods)
        require_carts(pods)
    require_healthy(pods)
    last, *surplus = pods
    stop(surplus)
    require_carts([last])
    require_healthy([last])
    require(not last.members("dead"), "pods that have stopped are listed as dead")
    eventually("the departed pods are unlisted", lambda: last.members() == {last.name})
    findings = last.ask("doctor")
    require(findings == "no problems found", f"doctor still has notes\n{findings}")


def reused_address(network: Network) -> None:
    # Cluster names alone would keep the two apart.
    production = Deployment(network, DATAD_CLUSTER="")
    staging = Deployment(network, "staging", DATAD_CLUSTER="")
    staging.set_price(2)
    stopped, crashed, *pods = production.start(4)
    stop([stopped])
    crashed.delete()
    eventually("the crash is noticed", lambda: all(pod.members("serving") == names(pods) for pod in pods))
    strangers = [Pod(staging, departed.address) for departed in (stopped, crashed)]
    until_ready(strangers)
    require_price(strangers, 2)
    throughout(75, "the clusters have merged", lambda: not any(pod.members() & names(strangers) for pod in pods))
    require(all(pod.members() == names(strangers) for pod in strangers), "staging lists pods of production")
    require_price(pods, 1)
    require_healthy(pods)


def crash_in_rollout(network: Network) -> None:
    shop = Deployment(network)
    crashed, *witnesses = shop.start(3)
    fill_carts(crashed)
    require_healthy([crashed, *witnesses])
    crashed.delete()
    heirs = [Pod(shop) for _ in range(3)]
    # Waiting for their readiness could outlast the grace period.
    eventually("the new pods are members", lambda: names(heirs) <= witnesses[0].members())
    stop(witnesses)
    is_logged = any("a host is silent while this node stops" in pod.log() for pod in witnesses)
    require(is_logged, "no stopping pod has logged the silent host")
    until_ready(heirs)
    lost = wrong_carts(heirs[0])
    require(0 < lost < len(CARTS), f"{lost} of {len(CARTS)} carts are lost with one pod of three")
    eventually("a new pod counts the loss", lambda: any(pod.metric(LOSSES) for pod in heirs))
    eventually("a new pod logs the loss", lambda: any("a host has died" in pod.log() for pod in heirs))
    require_healthy(heirs)


def bad_release(network: Network) -> None:
    shop = Deployment(network)
    pods = shop.start(3)
    fill_carts(pods[0])
    bad = Pod(shop, SHOP_PRICES="missing.json")
    eventually("the bad pod's node is ready", lambda: bad.request("/-/readyz")[0] == 200)
    throughout(10, "the bad pod passes its probe", lambda: not bad.is_ready())
    require_carts(pods)
    bad.delete()
    throughout(25, "a loss is counted for a pod without actors", lambda: not any(pod.metric(LOSSES) for pod in pods))
    require_carts(pods)
    require_healthy(pods)


def cut_link(network: Network) -> None:
    pods = Deployment(network).start(3)
    first, second, third = pods
    fill_carts(third)
    require_healthy(pods)
    first.shell(f"iptables -A INPUT -s {second.address} -j DROP")
    second.shell(f"iptables -A INPUT -s {first.address} -j DROP")
    # A call that is sent before the connection times out has an unknown outcome, so it cannot be relayed.
    throughout(20, "a pod has become unready", lambda: all(pod.is_ready() for pod in pods))
    fill_carts(first)
    fill_carts(second)
    require_carts(pods, items=3)


def etcd_cut(network: Network) -> None:
    network.start_etcd()
    shop = Deployment(network, SHOP_ETCD=ETCD_URL)
    pods = shop.start(3)
    cut, writer, _ = pods
    require_price(pods, 1)
    cut.shell(f"iptables -A INPUT -p tcp --sport {ETCD_PORT} -j DROP")
    cut.shell(f"iptables -A OUTPUT -p tcp --dport {ETCD_PORT} -j DROP")
    prices = itertools.count(2)

    def change_price() -> bool:
        """Returns whether the invalidation was acknowledged. All pods must then serve the new price."""
        price = next(prices)
        shop.set_price(price)
        is_acknowledged = writer.request(f"{PRICE}/invalidate", "")[0] == 200
        if is_acknowledged:
            require_price(pods, price)
        return is_acknowledged

    eventually("the others drop the pod", lambda: change_price() and cut.name not in writer.members("serving"))
    eventually("invalidations work without the pod", change_price)
    throughout(45, "an invalidation fails", change_price)
    cut.shell("iptables -F")
    until_ready(pods)
    eventually("invalidations work after its return", change_price)


def etcd_down(network: Network) -> None:
    network.start_etcd()
    shop = Deployment(network, SHOP_ETCD=ETCD_URL)
    pods = shop.start(3)
    stopping, *others = pods
    fill_carts(stopping)
    require_price(pods, 1)
    require_healthy(pods)
    kill(network.etcd)
    stop([stopping], seconds=40)
    require("an actor's state is lost" in stopping.log(), "the lost carts are not logged")
    for price, pod in enumerate(others, start=2):
        shop.set_price(price)
        pod.call(f"{PRICE}/invalidate", "")
        require_price(others, price)


def wrong_key(network: Network) -> None:
    shop = Deployment(network)
    shop.start(2)
    shop.key_file.write_text(secrets.token_hex(32))
    pod = Pod(shop)
    eventually("the pod names the cause", lambda: "another cluster key" in pod.request("/-/readyz")[1])
    throughout(45, "the pod starts a cluster of its own", lambda: not pod.is_ready())


DRILLS: dict[str, Callable[[Network], None]] = {
    "crash-in-rollout": crash_in_rollout,
    "rollouts": rollouts,
    "reused-address": reused_address,
    "etcd-cut": etcd_cut,
    "one-replica": one_replica,
    "bad-release": bad_release,
    "cut-link": cut_link,
    "etcd-down": etcd_down,
    "wrong-key": wrong_key,
    "busy-scale-up": stalls.busy_scale_up,
    "slow-writer": stalls.slow_writer,
    "slow-host": stalls.slow_host,
    "equally-busy": stalls.equally_busy,
    "hot-actor": stalls.hot_actor,
}


def pods(lab: Lab, report: Report) -> None:
    require(example(lab).exists(), f"{example(lab)} is missing; run `cargo build --features etcd --example pod`")

    def drill(name: str) -> None:
        folder = lab.folder / name
        folder.mkdir()
        with report.row("pods", name) as row, Lab(folder, lab.options) as own:
            network = Network(own)
            try:
                row.seconds = timed(lambda: DRILLS[name](network))
            except Failure as failure:
                raise Failure(f"{failure}\n{network.logs()}") from None

    side_by_side(drill, dict.fromkeys(lab.options.pod_drills or DRILLS), limit=5)
