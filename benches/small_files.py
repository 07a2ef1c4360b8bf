#!/usr/bin/env python3
"""Counts what one small file costs the servers, beside nginx. Needs root, nginx, curl, wrk and perf.

    benches/small_files.py target/release/datad-gossip [OTHER_PROGRAM...]

Counting system calls and allocations slows a server, so each has a turn of its own. The servers take their turns alternately.
"""

import argparse
import contextlib
import itertools
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

COLD_FILES = 1_200
WARM_FILES = 3_000
ORIGIN_PORT = 9000
NGINX = """daemon off; user root; pid nginx.pid; worker_processes %d; events {}
http { access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000; client_body_temp_path temp; proxy_temp_path temp; %s }"""
# Each file has its own content: 13 KB below /cold/, and 4 KiB below /warm/.
ORIGIN = f"""server {{ listen 127.0.0.1:{ORIGIN_PORT}; expires 1y; add_header ETag '"$uri"'; set $pad {"x" * 1_020};
  location /cold/ {{ return 200 $uri{"$pad" * 13}; }} location /warm/ {{ return 200 $uri{"$pad" * 4}; }} }}"""
CACHE = f"""proxy_cache_path files levels=2 keys_zone=files:16m inactive=1d use_temp_path=off;
  upstream origin {{ server 127.0.0.1:{ORIGIN_PORT}; keepalive 32; }}
  server {{ listen 127.0.0.1:{ORIGIN_PORT + 1}; location / {{ proxy_pass http://origin; proxy_http_version 1.1;
    proxy_set_header Connection ''; proxy_cache files; proxy_cache_lock on; }} }}"""
# Approximates Zipf's law.
WARM_SCRIPT = f"request = function() return wrk.format(nil, '/warm/' .. math.floor({WARM_FILES} ^ math.random())) end"
COLUMNS = ["CPU µs", "files/s", "switches", "datagrams", "system calls", "failed opens", "allocations"]
serial = itertools.count()


@dataclass
class Server:
    name: str
    urls: list[str]
    pids: list[str]
    # The file and the function that allocate.
    allocator: tuple[Path, str]
    samples: dict[str, list[float]] = field(default_factory=dict)


# Returns the number of files, and the seconds for which clients have waited.
Load = Callable[[Server], tuple[int, float]]


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


@contextlib.contextmanager
def running(*command: str | Path, env: dict[str, str] | None = None) -> Iterator["subprocess.Popen[str]"]:
    with subprocess.Popen(command, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextlib.contextmanager
def nginx(name: str, workers: int, settings: str, port: int) -> Iterator[Server]:
    Path(name).mkdir()
    Path(name, "nginx.conf").write_text(NGINX % (workers, settings))
    with running("/usr/sbin/nginx", "-p", Path(name).resolve(), "-c", "nginx.conf", "-e", "log") as process:
        url = f"http://127.0.0.1:{port}"
        run("curl", "--retry", "9", "--retry-connrefused", url)
        libc = re.findall(r"/\S*/libc\.so\S*", Path(f"/proc/{process.pid}/maps").read_text())[0]
        yield Server(name, [url], run("pgrep", "-f", "worker", "-P", str(process.pid)).split(), (Path(libc), "malloc"))


@contextlib.contextmanager
def cluster(program: Path, nodes: int, memory: str | None = None) -> Iterator[Server]:
    env = os.environ | {"DATAD_DRAIN_TIMEOUT": "0s", "XDG_RUNTIME_DIR": os.getcwd(), "DATAD_PROFILE": "lan"}
    env |= {"DATAD_FILES_MEMORY_BYTES": memory} if memory else {}
    options = [f"--nodes={nodes}", f"--data=data-{next(serial)}", f"--files=http://127.0.0.1:{ORIGIN_PORT}"]
    with running(program, "dev", "--http=127.0.0.1:0", *options, env=env) as process:
        lines = (line.split() for line in process.stdout or [] if line.startswith("ready "))
        ready = list(itertools.islice(lines, nodes))
        if len(ready) < nodes:
            sys.exit(f"{program} did not start")
        name = f"{program.name} x{nodes} {memory or ''}"
        yield Server(name, [words[2] for words in ready], [words[4] for words in ready], (program, "_rjem_malloc"))


def download(url: str) -> None:
    subprocess.run(["curl", "-sfZ", "--no-progress-meter", "--parallel-max", "16", url], check=True, stdout=subprocess.DEVNULL)


def cold(server: Server) -> tuple[int, float]:
    began = time.monotonic()
    download(f"{server.urls[0]}/cold/{next(serial)}-[1-{COLD_FILES}]")
    seconds = time.monotonic() - began
    # The second copies count too.
    while len(server.urls) > 1 and any(re.search(r'"under_replicated": ?[1-9]', run("curl", f"{url}/-/status")) for url in server.urls):
        time.sleep(0.2)
    return COLD_FILES, seconds


def warm(server: Server) -> tuple[int, float]:
    output = run("wrk", "-t1", "-c32", "-d1", "-s", "warm.lua", server.urls[0])
    if "Non-2xx" in output:
        sys.exit(output)
    count, seconds = re.findall(r"(\d+) requests in ([\d.]+)s", output)[0]
    return int(count), float(seconds)


def datagrams() -> int:
    return int(re.findall(r"^Udp: (\d+)", Path("/proc/net/snmp").read_text(), re.MULTILINE)[0])


def count(server: Server, load: Load, events: str) -> tuple[list[float], float, float]:
    """Returns the count of each event for one file, the files in a second, and the datagrams for one file."""
    command = ["perf", "stat", "-x,", "-o", "counts", "-p", ",".join(server.pids), *events.split(), "sh", "-c", "echo; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as perf:
        if not (perf.stdout and perf.stdout.readline()):
            sys.exit(f"perf cannot count {events}")
        before = datagrams()
        files, seconds = load(server)
        received = datagrams() - before
    counts = re.findall(r"^([\d.]+),", Path("counts").read_text(), re.MULTILINE)
    return [float(total) / files for total in counts], files / seconds, received / files


def count_allocations(server: Server, load: Load) -> float:
    event = f"small_files:malloc_{os.getpid()}"
    run("perf", "probe", "-x", server.allocator[0], f"{event}={server.allocator[1]}")
    try:
        return count(server, load, f"-e {event}")[0][0]
    finally:
        run("perf", "probe", "--del", event)


def compare(servers: list[Server], load: Load, rounds: int) -> None:
    print(f"\n{load.__name__:24}" + "".join(f"{name:>14}" for name in COLUMNS))
    for server in servers:
        server.samples.clear()
        load(server)
    for _, server in itertools.product(range(rounds), servers):
        (milliseconds, switches), rate, received = count(server, load, "-e task-clock -e context-switches")
        for name, value in zip(COLUMNS, [1_000 * milliseconds, rate, switches, received]):
            server.samples.setdefault(name, []).append(value)
    failures = " ".join(f"-e syscalls:sys_exit_{call} --filter ret<0" for call in ["openat", "openat2"])
    for server in servers:
        calls, *failed = count(server, load, f"-e raw_syscalls:sys_enter {failures}")[0]
        values = [*map(statistics.median, server.samples.values()), calls, sum(failed), count_allocations(server, load)]
        print(f"{server.name:24}" + "".join(f"{value:14.1f}" for value in values), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=lambda path: Path(path).resolve())
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=["cold", "warm"])
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:
        # In its own network, all datagrams are the nodes'.
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--isolated"])
    run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), nginx("origin", 1, ORIGIN, ORIGIN_PORT):
        Path("warm.lua").write_text(WARM_SCRIPT)
        with nginx("nginx", len(os.sched_getaffinity(0)), CACHE, ORIGIN_PORT + 1) as peer:
            for load, shapes in [(cold, [(1, None), (3, None)]), (warm, [(1, None), (1, "3MiB")])]:
                if options.only not in (None, load.__name__):
                    continue
                with contextlib.ExitStack() as stack:
                    ours = [stack.enter_context(cluster(program, *shape)) for shape in shapes for program in options.programs]
                    for server in [peer, *ours]:
                        download(f"{server.urls[0]}/warm/[1-{WARM_FILES}]")
                    compare([peer, *ours], load, options.rounds)


if __name__ == "__main__":
    main()
