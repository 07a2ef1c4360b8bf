#!/usr/bin/env python3
"""Measures a full cache: the time of a miss against an empty cache, and the hit ratio against an ideal LRU cache.

    benches/full_cache.py miss --keys 100000
    benches/full_cache.py zipf --keys 3000 --nodes 3
"""

import argparse
import json
import random
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections import Counter, OrderedDict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import urlopen

BODY = bytes(3_500)
STORED_BYTES = 4_096
TARGET_SHARE = 0.85
CLIENTS = 8


class Origin(BaseHTTPRequestHandler):
    """Serves the same immutable file at every path."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1
    delay_seconds = 0.0
    downloads = 0

    def do_GET(self) -> None:
        time.sleep(self.delay_seconds)
        is_conditional = "If-None-Match" in self.headers
        self.send_response(304 if is_conditional else 200)
        self.send_header("Content-Length", str(len(BODY)))
        self.send_header("Cache-Control", "max-age=86400")
        self.send_header("ETag", '"1"')
        self.end_headers()
        if self.command == "GET" and not is_conditional:
            Origin.downloads += 1
            self.wfile.write(BODY)

    do_HEAD = do_GET

    def log_message(self, format: str, *args: object) -> None:
        pass


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


class Cluster:
    def __init__(self, stack: ExitStack, options: argparse.Namespace, origin: str, keys: float) -> None:
        self.program = options.program
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(options.nodes)]
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        subprocess.run([self.program, "keygen", "--out", folder / "key"], check=True, capture_output=True)
        flags = [f"--files={origin}" if options.files else f"--mirror=m:files={origin}", "--log=error"]
        flags += [f"--cluster-key-file={folder}/key", f"--cache-size={int(keys * STORED_BYTES / options.nodes)}"]
        flags += [f"--seed={address}" for address in self.addresses] if options.nodes > 1 else ["--replicas=1"]
        for number, address in enumerate(self.addresses):
            own = [f"--name=n{number}", f"--data={folder}/{number}", f"--listen={address}", f"--http={address}"]
            node = subprocess.Popen([self.program, "serve", *flags, *own], stdout=subprocess.DEVNULL)
            stack.callback(stack.enter_context(node).kill)
        self.ask("wait", f"--members={options.nodes}", "--timeout=30s")

    def ask(self, *command: str) -> bytes:
        arguments = [self.program, *command, f"--at=http://{self.addresses[0]}"]
        return subprocess.run(arguments, check=True, capture_output=True).stdout

    def read(self, files: Sequence[int]) -> list[float]:
        """Requests the files from several clients, and returns the time of each request."""

        def client(number: int) -> list[float]:
            connection, times = HTTPConnection(self.addresses[number % len(self.addresses)], timeout=60), []
            for file in files[number::CLIENTS]:
                began = time.perf_counter()
                connection.request("GET", f"/m/{file}")
                if (body := connection.getresponse().read()) != BODY:
                    raise SystemExit(f"the request for {file} has failed: {body[:300]!r}")
                times.append(time.perf_counter() - began)
            connection.close()
            return times

        with ThreadPoolExecutor(CLIENTS) as pool:
            return [seconds for times in pool.map(client, range(CLIENTS)) for seconds in times]

    def held(self) -> set[int]:
        return {int(key.removeprefix("m/")) for key in json.loads(self.ask("keys", "--json"))}

    def copies(self, file: int) -> int:
        with urlopen(f"http://{self.addresses[0]}/-/locate/m/{file}") as response:
            return sum(holder["state"] == "ready" for holder in json.load(response)["holders"])


def miss(stack: ExitStack, options: argparse.Namespace, origin: str) -> None:
    empty, full = Cluster(stack, options, origin, 1e6), Cluster(stack, options, origin, options.keys / TARGET_SHARE)
    full.read(range(options.keys * 11 // 10))
    Origin.delay_seconds = options.delay_ms / 1000
    files = range(2 * options.keys, 2 * options.keys + 1_000)
    times: dict[Cluster, list[float]] = {empty: [], full: []}
    for start in range(0, len(files), 200):
        for cluster, measured in times.items():
            measured += cluster.read(files[start : start + 200])
    for percentile in (50, 99):
        before, after = (1000 * statistics.quantiles(measured, n=100)[percentile - 1] for measured in times.values())
        print(f"p{percentile} of a miss: empty {before:.1f} ms, full {after:.1f} ms, ratio {after / before:.2f}")
    held = full.held()
    print(f"the full cache holds {len(held)} keys, and {sum(file in held for file in files)} of {len(files)} new ones")


def lru_hits(trace: Sequence[int], size: int) -> list[bool]:
    cache: OrderedDict[int, bool] = OrderedDict()
    hits = []
    for file in trace:
        hits.append(cache.pop(file, False))
        cache[file] = True
        if len(cache) > size:
            cache.popitem(last=False)
    return hits


def zipf(stack: ExitStack, options: argparse.Namespace, origin: str) -> None:
    cluster = Cluster(stack, options, origin, options.keys)
    files, half = range(1, options.working_set * options.keys), 10 * options.keys
    trace = random.Random(1).choices(files, [rank**-0.9 for rank in files], k=2 * half)
    cluster.read(trace[:half])
    Origin.downloads = 0
    cluster.read(trace[half:])
    ideal = statistics.mean(lru_hits(trace, options.keys)[half:])
    print(f"hit ratio {1 - Origin.downloads / half:.1%}, ideal LRU cache of the total size {ideal:.1%}")
    cluster.ask("wait")
    held = cluster.held()
    popular = [file for file, _ in Counter(trace).most_common() if file in held][: len(held) // 10]
    replicated = sum(cluster.copies(file) > 1 for file in popular)
    print(f"{len(held)} keys are held; {replicated} of the {len(popular)} most requested have a second copy")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measure", choices=["miss", "zipf"])
    parser.add_argument("--program", default="target/release/datad-gossip")
    parser.add_argument("--keys", type=int, default=10_000, help="the size of the whole cache")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--files", action="store_true", help="use --files, whose origin confirms each eviction")
    parser.add_argument("--delay-ms", type=float, default=100, help="for miss: the latency of the origin")
    parser.add_argument("--working-set", type=int, default=3, help="for zipf: all files, in multiples of the cache")
    options = parser.parse_args()
    ThreadingHTTPServer.request_queue_size = 256
    server = ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with ExitStack() as stack:
        {"miss": miss, "zipf": zipf}[options.measure](stack, options, f"http://127.0.0.1:{server.server_port}")


if __name__ == "__main__":
    main()
