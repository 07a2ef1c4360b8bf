"""The carts and prices of examples/pod.rs."""

import json

from .deployment import Pod
from .drills import require
from .lab import side_by_side

CARTS = [f"/carts/user-{number}" for number in range(60)]
PRICE = "/prices/tea"
LOSSES = "actor_state_losses_total"


def fill_carts(pod: Pod) -> None:
    side_by_side(lambda cart: pod.call(cart, "tea"), CARTS)


def wrong_carts(pod: Pod, items: int = 1) -> int:
    return sum(json.loads(cart) != ["tea"] * items for cart in side_by_side(pod.call, CARTS))


def require_carts(pods: list[Pod], items: int = 1) -> None:
    for pod in pods:
        wrong = wrong_carts(pod, items)
        require(not wrong, f"{wrong} of {len(CARTS)} carts are wrong at {pod.name}")
        require(not pod.metric(LOSSES), f"{pod.name} counts a loss, although all carts are intact")


def require_price(pods: list[Pod], price: int) -> None:
    for pod in pods:
        served = int(pod.call(PRICE))
        require(served == price, f"{pod.name} serves the price {served} instead of {price}")
