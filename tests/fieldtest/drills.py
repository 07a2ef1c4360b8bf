"""Power failures, late DNS, simultaneous stops and wrong credentials, with the default delays."""

import signal
import time
from collections.abc import Callable
from functools import partial

from .lab import Failure, Lab, eventually, kill, side_by_side
from .rack import SERVICES, Machine, Rack, power_off, stop_together, until_formed
from .report import Report

# No machine has this address.
NOWHERE = 251
# The default of --repair-delay, and its jitter.
REPAIR_SECONDS = 80


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def throughout(seconds: float, problem: str, condition: Callable[[], object]) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        require(condition(), problem)
        time.sleep(0.5)


def until_named(machine: Machine, cause: str) -> None:
    eventually(f"doctor at {machine.name} says '{cause}'", lambda: cause in machine.problems())
    require(cause in machine.ask("status"), f"status lacks '{cause}'")
    require("--replicas" not in machine.problems(), "doctor advises fewer replicas")


def until_addresses_are_right(rack: Rack) -> None:
    def are_right(machine: Machine) -> bool:
        found = {address.rpartition(":")[0].strip("[]") for address in machine.members("serving").values()}
        return found == {rack.address(other.number) for other in rack.machines}

    eventually("all advertise their addresses", lambda: all(map(are_right, rack.machines)))


def late_dns(lab: Lab, is_ipv6: bool = False) -> None:
    rack = Rack(lab, 3, is_ipv6)
    first, second, third = rack.machines
    if not is_ipv6:
        second.shell("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6")
    first.start()
    second.start()
    third.start("--advertise=node-3:8400")
    throughout(8, "a new node is ready alone", lambda: not first.is_ready())
    until_named(first, "DNS")
    rack.start_name_server()
    until_formed(rack.machines)
    until_addresses_are_right(rack)
    eventually("doctor finds no problem", lambda: not first.problems())


def power_failure_without_dns(lab: Lab) -> None:
    rack = Rack(lab, 3)
    machines = rack.boot()
    keys = rack.pin(10)
    power_off(machines)
    rack.name_server.send_signal(signal.SIGSTOP)
    for machine in machines:
        machine.start()
    until_formed(machines)
    side_by_side(machines[0].download, keys)


def one_without_dns(lab: Lab) -> None:
    rack = Rack(lab, 3)
    rack.machines[2].use_name_server(NOWHERE)
    first, _, third = rack.boot()
    until_addresses_are_right(rack)
    until_named(first, "node-3: DNS fails")
    third.use_name_server(SERVICES)
    eventually("doctor finds no problem", lambda: not first.problems())


def half_reachable(lab: Lab) -> None:
    rack = Rack(lab, 3)
    first, second, third = rack.machines
    rack.start_name_server()
    first.start()
    second.start()
    until_formed([first, second])
    require("10.0.0.3:8400 does not answer over UDP" in first.ask("doctor"), "doctor omits the silent seed")
    third.start(f"--advertise={rack.address(first.number)}:8400")
    throughout(20, "a healthy node is not ready", lambda: first.is_ready() and second.is_ready())
    stop_together([second])
    second.start()
    eventually("a restarted node is ready", second.is_ready)


def new_addresses(lab: Lab) -> None:
    rack = Rack(lab, 3)
    machines = rack.boot()
    keys = rack.pin(10)
    kill(rack.name_server)
    for machine in machines:
        machine.number += 100
        machine.shell(f"ip address flush dev eth0; {rack.add_address(machine.number, 'eth0')}")
    rack.start_name_server()
    throughout(5, "a node is not ready", machines[0].is_ready)
    until_addresses_are_right(rack)
    until_formed(machines)
    side_by_side(machines[0].download, keys)


def scale_down(lab: Lab, size: int, pins: int) -> None:
    rack = Rack(lab, size)
    machines = rack.boot()
    keys = rack.pin(pins)
    kill(rack.origin)
    stop_together(machines[3:])
    lost = keys - machines[0].held_keys()
    require(not lost, f"{len(lost)} of {pins} pinned keys are gone")
    side_by_side(machines[0].download, keys, 4)
    stop_together(machines[:3])
    require(not any("timed out handing" in machine.log() for machine in machines), "a stop has used up its time")


def nowhere_to_hand_off(lab: Lab) -> None:
    rack = Rack(lab, 3)
    rack.start_name_server()
    for machine in rack.machines:
        machine.start(f"--weight={0 if machine.number == 1 else 100}")
    until_formed(rack.machines)
    rack.pin(5)
    stop_together(rack.machines[1:])
    logs = "".join(machine.log() for machine in rack.machines)
    require("could not hand off 5 keys (5 pinned)" in logs, "the log does not count the keys")


def partial_return(lab: Lab) -> None:
    rack = Rack(lab, 5)
    machines = rack.boot()
    keys = rack.pin(40)
    power_off(machines)
    first, second = machines[:2]
    first.start()
    second.start()
    eventually("both are ready", lambda: first.is_ready() and second.is_ready())
    until_named(first, "dead")
    copies = 'events_total{event="copied"}'
    throughout(REPAIR_SECONDS, "needless copies", lambda: first.metric(copies) + second.metric(copies) == 0)
    eventually("every pinned key has a copy", lambda: first.held_keys() == keys)
    require(first.metric("repairs_paused") and len(first.members("dead")) == 3, "the members are forgotten")
    for machine in machines[3:]:
        first.ask("members", "--remove", machine.name)
    machines[2].start()
    until_formed(machines[:3])


def departures(lab: Lab) -> None:
    rack = Rack(lab, 4)
    first, second, third, fourth = rack.boot()
    power_off([second])
    eventually("it is dead", lambda: first.members("dead"))
    first.ask("drain", fourth.name)
    stop_together([first, third, fourth])
    for machine in [first, second, third]:
        machine.start()
    until_formed([first, second, third])
    power_off([third])
    eventually("it is dead", lambda: first.members("dead") and second.members("dead"))
    stop_together([first, second])
    for machine in [first, second]:
        machine.start("--repair-delay=5s", "--dead-member-ttl=15s")
    until_named(first, "dead")
    until_formed([first, second])


def restart_alone(lab: Lab) -> None:
    rack = Rack(lab, 2)
    first, second = rack.boot()
    keys = rack.pin(5)
    power_off([second])
    stop_together([first])
    first.start("--expect-members=2")
    throughout(15, "it ignores --expect-members", lambda: not first.is_ready())
    until_named(first, "1 of 2 expected members")
    stop_together([first])
    first.start()
    eventually("it is ready", first.is_ready)
    side_by_side(first.download, keys)
    first.ask("deny", "files/0")
    second.start()
    eventually("the other is ready", second.is_ready)
    require("files/0" in second.get("deny"), "a node is ready without the deny rules")


def certificate(lab: Lab) -> None:
    rack = Rack(lab, 3)
    first, second, _ = rack.boot()
    for days_left, warning in [(20, "the HTTPS certificate expires"), (-1, "the HTTPS certificate has expired")]:
        rack.issue_certificate(second.etc, days_left)
        until_named(first, f"node-2: {warning}")
        require(warning in second.problems() and warning in second.log(), "its own node is silent")
        expiry = second.metric('certificate_expiry_timestamp_seconds{kind="https"}')
        require(round((expiry - time.time()) / 86_400) == days_left, f"the gauge is {expiry}")
    rack.issue_certificate(second.etc, days_left=22)
    eventually("doctor finds no problem", lambda: not first.problems())


def missed_rotation(lab: Lab) -> None:
    rack = Rack(lab, 3)
    first, second, third = rack.boot()
    lab.run([lab.options.program, "keygen", "--out", "new.key"])
    for machine in [first, second]:
        (machine.etc / "cluster.key").write_text((lab.folder / "new.key").read_text())
        machine.process.send_signal(signal.SIGHUP)
    until_named(first, "node-3: another cluster key")
    stop_together([third])
    third.start()
    until_named(first, "node-3 at 10.0.0.3:8400 has another cluster key")


def duplicate_name(lab: Lab) -> None:
    rack = Rack(lab, 3)
    first, _, _ = rack.boot()
    Machine(rack, 4).start("--name=node-2")
    until_named(first, "two nodes have one name")


def wrong_family(lab: Lab) -> None:
    rack = Rack(lab, 3, is_ipv6=True)
    rack.start_name_server()
    rack.machines[0].start("--listen=0.0.0.0:8401")
    until_named(rack.machines[0], "listens only on IPv4")


DRILLS: dict[str, Callable[[Lab], None]] = {
    "two of five return": partial_return,
    "late DNS": late_dns,
    "late DNS, only IPv6": partial(late_dns, is_ipv6=True),
    "a power failure without DNS": power_failure_without_dns,
    "one node without DNS": one_without_dns,
    "one node half reachable": half_reachable,
    "new addresses": new_addresses,
    "from five nodes to three": partial(scale_down, size=5, pins=100),
    "from eight nodes to three": partial(scale_down, size=8, pins=20),
    "no node takes the keys": nowhere_to_hand_off,
    "drained and expired members": departures,
    "one of two restarts alone": restart_alone,
    "an expired certificate": certificate,
    "a missed key rotation": missed_rotation,
    "two nodes with one name": duplicate_name,
    "IPv6 seeds for an IPv4 socket": wrong_family,
}


def drills(lab: Lab, report: Report) -> None:
    def drill(name: str) -> None:
        folder = lab.folder / name.replace(" ", "-").replace(",", "")
        folder.mkdir()
        with report.row("drill", name), Lab(folder, lab.options) as own:
            DRILLS[name](own)

    side_by_side(drill, DRILLS, limit=4)
