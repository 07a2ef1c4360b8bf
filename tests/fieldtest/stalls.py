"""Drills with pods that lack CPU time. Signals let such a pod run only now and then, as when it swaps."""

import contextlib
import itertools
import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from .deployment import Deployment, Network, Pod, stop, until_ready
from .drills import require, throughout
from .lab import eventually
from .shop import CARTS, LOSSES, PRICE, fill_carts, require_carts, require_price

# Longer than a quiet period, so that a node which steps aside comes back within it.
LOAD_SECONDS = 60


@contextlib.contextmanager
def stalling(choose: Callable[[], list[Pod]], seconds: float, running: float = 0.05) -> Iterator[None]:
    """Keeps stopping the pods that `choose` returns, each time for `seconds`, after `running` seconds."""
    is_over = threading.Event()

    def stall() -> None:
        while not is_over.wait(running):
            pods = choose()
            for pod in pods:
                pod.process.send_signal(signal.SIGSTOP)
            is_over.wait(seconds)
            for pod in pods:
                pod.process.send_signal(signal.SIGCONT)

    with ThreadPoolExecutor(1) as executor:
        stalls = executor.submit(stall)
        try:
            yield
        finally:
            is_over.set()
        stalls.result()


def loads(pods: list[Pod]) -> float:
    return sum(pod.metric(r"typed_cache_loads_total\S*") for pod in pods)


def instances(pod: Pod) -> float:
    return pod.metric(r"actor_instances\S*")


def busy_scale_up(network: Network) -> None:
    shop = Deployment(network)
    old, surplus = shop.start(2)
    stop([surplus])
    fill_carts(old)
    require_price([old], 1)
    with stalling(lambda: [old], seconds=6):
        new = [Pod(shop), Pod(shop)]
        end = time.monotonic() + 15
        eventually("a new pod is ready, or has waited", lambda: new[0].is_ready() or time.monotonic() > end)
        status, reason = new[0].request("/-/readyz")
        if old.name not in new[0].members():
            require(status != 200, "a new pod is ready without knowing the old one")
            require(f"the node at {old.address}" in reason, f"the new pod does not name the old one: {reason}")
    until_ready([old, *new])
    fill_carts(new[0])
    shop.set_price(2)
    new[0].call(f"{PRICE}/invalidate", "")
    require_price([old, *new], 2)
    require_carts([old, *new], items=2)


def slow_writer(network: Network) -> None:
    shop = Deployment(network)
    *healthy, slow = pods = shop.start(3)
    require_price(pods, 1)
    untouched = "/prices/milk"
    healthy[0].request(untouched)
    prices = itertools.count(2)
    end = time.monotonic() + LOAD_SECONDS
    # That is too short for a handshake, so the pod loses its peers.
    with stalling(lambda: [slow], seconds=2.5, running=0.002):
        while time.monotonic() < end:
            price = next(prices)
            shop.set_price(price)
            if slow.request(f"{PRICE}/invalidate", "")[0] == 200:
                require_price(healthy, price)
    until_ready(pods)
    before = loads(healthy)
    for pod in healthy:
        pod.request(untouched)
    require(loads(healthy) == before, "a key that nobody has invalidated is loaded again")


def slow_host(network: Network) -> None:
    *healthy, slow = pods = Deployment(network).start(3)
    fill_carts(healthy[0])
    eventually("the pod has its share", lambda: instances(slow) > 0 and sum(map(instances, pods)) == len(CARTS))
    require_price(pods, 1)
    before = loads(healthy)
    with stalling(lambda: [slow], seconds=1):
        eventually("the others have all carts", lambda: sum(map(instances, healthy)) == len(CARTS))
        require(f"{slow.name} keeps stalling" in healthy[0].ask("status"), "status does not name the stalls")
        require_carts(healthy)
        require_price(healthy, 1)
    eventually("the pod takes its carts back", lambda: instances(slow))
    require_carts(pods)
    require_price(pods, 1)
    require(loads(healthy) == before, "the price is loaded again")


def require_steady_service(pods: list[Pod], choose: Callable[[], list[Pod]]) -> None:
    """Uses one cart and one price while some pods stall. No call may fail, and nothing may be lost or loaded again."""
    pods[0].call(CARTS[0], "tea")
    require_price(pods, 1)
    before = loads(pods)
    sizes = itertools.count(2)

    def is_served() -> bool:
        require_price(pods, 1)
        return all(len(json.loads(pod.call(CARTS[0], "tea"))) == next(sizes) for pod in pods)

    with stalling(choose, seconds=1):
        throughout(LOAD_SECONDS, "the cart has lost an item", is_served)
    require(loads(pods) == before, "the price is loaded again")
    for pod in pods:
        require(not pod.metric(LOSSES), f"{pod.name} counts a loss")
        require(pod.log().count("this node keeps stalling") <= 1, f"{pod.name} has stepped aside repeatedly")


def equally_busy(network: Network) -> None:
    pods = Deployment(network).start(2)
    require_steady_service(pods, lambda: pods)


def hot_actor(network: Network) -> None:
    pods = Deployment(network).start(3)
    require_steady_service(pods, lambda: [pod for pod in pods if instances(pod)])
