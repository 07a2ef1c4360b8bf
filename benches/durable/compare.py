#!/usr/bin/env python3
"""Compares durable actors with Restate, both behind HTTP, and measures their timers. It needs root, wrk and PostgreSQL.

    cargo build --release --manifest-path benches/durable/Cargo.toml
    npm install --ignore-scripts --prefix FOLDER @restatedev/restate-server@1.8.1 @restatedev/restate-sdk@1.17.2
    benches/durable/compare.py rates FOLDER     # with Node.js 26
    benches/durable/compare.py timers

It runs in a network namespace with only loopback, because Restate calls out at its start.
"""

import contextlib
import os
import random
import re
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
DATABASE = "postgres://bank@127.0.0.1/postgres"
CLUSTER_KEY = secrets.token_hex(32)
ACCOUNTS = 10_000
ROUNDS = 3
TURN_SECONDS = 4
cleanup = contextlib.ExitStack()


@dataclass
class System:
    name: str
    port: int
    status_port: int
    processes: list[subprocess.Popen[bytes]]


def start(folder: Path, *command: str | Path, **variables: str) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdout=subprocess.DEVNULL)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process


def http(port: int, path: str = "/", body: str | None = None) -> str:
    data = None if body is None else body.encode()
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"content-type": "application/json"})
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).read().decode()


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(0.02)
    raise TimeoutError("the condition has not become true")


def sql(query: str) -> float:
    return float(subprocess.check_output(["psql", DATABASE, "-qAtc", query]))


def start_postgres(folder: Path) -> None:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    shutil.chown(folder, "nobody")

    def run(program: str, *arguments: str) -> None:
        command = [programs / program, "-D", "data", *arguments]
        subprocess.run(command, cwd=folder, user="nobody", check=True, stdout=subprocess.DEVNULL)

    run("initdb", "--auth=trust", "--username=bank", "--encoding=UTF8", "--no-locale")
    run("pg_ctl", "start", "--log=log", "-o", f"-h 127.0.0.1 -k {folder}")
    cleanup.callback(run, "pg_ctl", "stop", "--mode=immediate")


def start_bank(folder: Path, name: str, port: int, store: str, **variables: str) -> System:
    variables |= {"BANK_PORT": str(port), "BANK_STORE": store, "DATAD_NAME": name, "DATAD_LISTEN": f"127.0.0.1:{port}"}
    process = start(folder, HERE / "target/release/durable", "serve", DATAD_CLUSTER_KEY=CLUSTER_KEY, **variables)
    until(lambda: http(port, "/account/1/deposit", "1"))
    return System(name, port, port, [process])


def start_restate(folder: Path, modules: Path) -> System:
    (folder / "node_modules").symlink_to(modules)
    service = start(folder, "node", shutil.copy(HERE / "restate.mjs", folder), RESTATE_LOGGING="ERROR", NODE_ENV="production")
    server = start(folder, next(modules.glob("@restatedev/restate-server-*/bin/restate-server")), RESTATE_LOG_FILTER="error")
    until(lambda: http(9070, "/deployments", '{"uri": "http://127.0.0.1:9080"}'))
    until(lambda: http(8080, "/account/1/deposit", "1"))
    return System("Restate", 8080, 9081, [service, server])


def load(system: System, handler: str, keys: str, accounts: int = ACCOUNTS, *body: str) -> int:
    """Returns the number of replies to 64 callers in one turn."""
    command = ["wrk", "-t1", "-c64", f"-d{TURN_SECONDS}", "--timeout=60", "-s", str(HERE / "load.lua")]
    arguments = [handler, keys, str(accounts), str(random.getrandbits(30)), *body]
    report = subprocess.check_output([*command, f"http://127.0.0.1:{system.port}", "--", *arguments], text=True)
    assert "Non-2xx" not in report and "errors" not in report, report
    return int(re.findall(r"(\d+) requests in", report)[0])


def rate(system: System, handler: str, keys: str) -> float:
    """A turn of transfers ends when the last one is credited."""
    began = time.monotonic()
    replies = load(system, handler, keys)
    until(lambda: int(http(system.status_port)) <= 0)
    return replies / (time.monotonic() - began)


def compare_rates(folder: Path, modules: Path) -> None:
    postgres = start_bank(folder, "postgres", 8001, DATABASE)
    sqlite = start_bank(folder, "sqlite", 8002, str(folder / "bank.db"))
    restate = start_restate(folder, modules)
    systems = [restate, postgres, sqlite]
    for system in [restate, restate, *systems]:
        rate(system, "transfer", "keyed")
    for handler, keys in [("deposit", "plain"), ("deposit", "keyed"), ("transfer", "plain"), ("transfer", "keyed")]:
        rounds = [[rate(system, handler, keys) for system in systems] for _ in range(ROUNDS)]
        for index, system in enumerate(systems):
            per_second = statistics.median(rates[index] for rates in rounds)
            ratio = statistics.median(rates[index] / rates[0] for rates in rounds)
            print(f"{handler}, {keys}, {system.name}: {per_second:.0f}/s, ratio {ratio:.1f}", flush=True)
    saves = "SELECT sum(version) FROM datad_actors WHERE actor <> 'datad-gossip/hosts'"
    before = sql(saves)
    transfers = load(postgres, "transfer", "keyed")
    until(lambda: sql("SELECT count(*) FROM datad_messages") == 0)
    print(f"saves for a transfer: {(sql(saves) - before) / transfers:.2f}")


def measure_idle_database() -> str:
    columns = ["xact_commit", "blks_hit + blks_read"]
    queries = [f"SELECT {column} FROM pg_stat_database WHERE datname = 'postgres'" for column in columns]
    # An idle connection reports its statistics after ten seconds.
    time.sleep(12)
    before = [sql(query) for query in queries]
    time.sleep(30)
    transactions, blocks = [(sql(query) - first) / 30 for query, first in zip(queries, before)]
    return f"{transactions:.1f} transactions and {blocks:.0f} blocks a second"


def measure_timers(folder: Path) -> None:
    variables = {"DATAD_SEED": "127.0.0.1:8001"}
    nodes = [start_bank(folder, f"n{port}", port, DATABASE, **variables) for port in (8001, 8002, 8003)]
    print("without timers:", measure_idle_database(), flush=True)
    while sql("SELECT count(*) FROM datad_messages") < 100_000:
        load(nodes[0], "remind", "plain", 1 << 30, "86400")
    subprocess.run(["psql", DATABASE, "-qc", "VACUUM ANALYZE"], check=True)
    print("with over 100,000 timers:", measure_idle_database(), flush=True)
    is_done = "SELECT (min(due_ms) > extract(epoch FROM now() + '1 hour') * 1000)::int FROM datad_messages"
    for _ in range(ROUNDS):
        for account in range(30):
            http(8001, f"/account/{account}/remind", "1")
        nodes[2].processes[0].kill()
        began = time.monotonic()
        until(lambda: sql(is_done))
        print(f"the last timer ran {time.monotonic() - began:.1f} s after the crash", flush=True)
        nodes[2] = start_bank(folder, "n8003", 8003, DATABASE, **variables)
        time.sleep(10)


def main() -> None:
    if "BANK_IS_ISOLATED" not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], os.environ | {"BANK_IS_ISOLATED": "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        start_postgres(folder)
        match sys.argv[1:]:
            case ["rates", prefix]:
                compare_rates(folder, Path(prefix).resolve() / "node_modules")
            case ["timers"]:
                measure_timers(folder)
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main()
