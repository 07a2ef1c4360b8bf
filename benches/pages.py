#!/usr/bin/env python3
"""Compares the CPU time of all pages of each repository route with that of one plain git command. Needs Linux.

    benches/pages.py target/release/datad-gossip

Each round starts a node, so its first pass finds empty caches. The second pass is the repeat. Figures are medians, in milliseconds.
"""

import argparse
import contextlib
import ctypes
import http.client
import json
import os
import resource
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

ENVIRONMENT = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": "/dev/null"}
FILES_PER_DIRECTORY = 100
LINES_PER_FILE = 40
BLAMED_COMMITS = 100
# Each route, and the git command that prints the same facts.
ROUTES = {
    "diff": ("diff/{old}..{new}?format=json", "diff --numstat --patch {old} {new}"),
    "diff, patch=false": ("diff/{old}..{new}?format=json&patch=false", "diff --numstat {old} {new}"),
    "grep": ("grep/{new}?q=needle", "grep -n --column needle {new}"),
    "blame": ("blame/{lines}/lines", "blame {lines} -- lines"),
    "commits": ("commits/{log}", "log --format=fuller {log}"),
    "tree": ("tree/{new}?recursive", "ls-tree -rtl {new}"),
}
COLUMNS = ["plain git", "first page", "git", "node", "ratio", "repeat", "ratio"]


def commit(branch: str, number: int, files: dict[str, str], parent: str = "") -> Iterator[str]:
    yield f"commit refs/heads/{branch}\ncommitter A <a@example.com> {1_700_000_000 + number} +0000\n"
    yield f"data <<END\nChange number {number}\nEND\n"
    if parent:
        yield f"from refs/heads/{parent}\n"
    for path, content in files.items():
        yield f"M 644 inline {path}\ndata {len(content)}\n{content}\n"


def source_files(size: int, word: str) -> dict[str, str]:
    files = {}
    for number in range(size):
        lines = [f"let value_{line} = compute({number}, {line * number % 997});\n" for line in range(LINES_PER_FILE)]
        lines[LINES_PER_FILE // 2] = f"// {word} {number}\n"
        files[f"d{number // FILES_PER_DIRECTORY}/f{number}.rs"] = "".join(lines)
    return files


def history(size: int) -> Iterator[str]:
    """Yields the input of git fast-import: `size` changed files, a file of `size` lines, and `size` commits."""
    yield from commit("old", 0, source_files(size, "hay"))
    yield from commit("new", 1, source_files(size, "needle"), "old")
    for step in range(BLAMED_COMMITS):
        lines = (f"let value_{line} = {line // 10 % BLAMED_COMMITS <= step};\n" for line in range(size))
        yield from commit("lines", step, {"lines": "".join(lines)})
    for step in range(size):
        yield from commit("log", step, {"counter": f"{step}\n"})


def git(repository: Path, *arguments: str, stdin: str = "") -> bytes:
    command = ["git", "--git-dir", repository, *arguments]
    return subprocess.run(command, input=stdin.encode(), env=ENVIRONMENT, check=True, stdout=subprocess.PIPE).stdout


def plain_seconds(repository: Path, command: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    git(repository, *command.split())
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def own_seconds(pid: int) -> float:
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) != 0:
        raise ProcessLookupError(pid)
    return time.clock_gettime(clock.value)


def descendants_seconds(pid: int) -> float:
    """Returns the CPU time of the running descendants, and that of the ended ones, which has a resolution of 10 ms."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    seconds = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(stat.read_text().rpartition(")")[2].split()[1]) == pid:
                child = int(stat.parent.name)
                seconds += own_seconds(child) + descendants_seconds(child)
    return seconds


@contextlib.contextmanager
def running_node(program: Path, work: Path) -> Iterator[tuple[int, http.client.HTTPConnection]]:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    command = [program, "serve", "--name", "n1", "--data", work / "data", "--cluster-key-file", work / "key"]
    command += ["--listen", address, "--http", address, "--git", f"file://{work}/{{key}}.git"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as node:
        try:
            retry = ["--retry", "60", "--retry-all-errors", "--retry-delay", "1"]
            subprocess.run(["curl", "--silent", "--fail", *retry, f"http://{address}/repo/-/refs"], check=True, capture_output=True)
            yield node.pid, http.client.HTTPConnection(address)
        finally:
            node.terminate()


def read_page(connection: http.client.HTTPConnection, url: str) -> str | None:
    """Returns the URL of the next page."""
    connection.request("GET", url)
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        raise RuntimeError(f"{url}: {body.decode()}")
    return json.loads(body.splitlines()[-1])["next"]


def read_pages(pid: int, connection: http.client.HTTPConnection, url: str | None) -> tuple[float, float, float]:
    """Returns the elapsed time of the first page, and the CPU time of git and of the node for all pages."""
    git_before = descendants_seconds(pid)
    node_before = own_seconds(pid)
    start = time.monotonic()
    url = read_page(connection, url)
    first = time.monotonic() - start
    while url:
        url = read_page(connection, url)
    node = own_seconds(pid) - node_before
    # A git that has just ended counts only once the node has waited for it.
    time.sleep(0.2)
    return first, descendants_seconds(pid) - git_before, node


def measure(program: Path, size: int, rounds: int, work: Path) -> None:
    repository = work / "repo.git"
    git(repository, "init", "--quiet", "--bare", "--initial-branch=new")
    git(repository, "fast-import", "--quiet", stdin="".join(history(size)))
    ids = {name: git(repository, "rev-parse", name).decode().strip() for name in ["old", "new", "lines", "log"]}
    subprocess.run([program, "keygen", "--out", work / "key"], check=True, capture_output=True)
    samples: dict[str, list[list[float]]] = {name: [] for name in ROUTES}
    for _ in range(rounds):
        with running_node(program, work) as (pid, connection):
            for commit_id in ids.values():
                connection.request("GET", f"/repo/-/commit/{commit_id}")
                connection.getresponse().read()
            for name, (route, command) in ROUTES.items():
                url = "/repo/-/" + route.format(**ids)
                plain = plain_seconds(repository, command.format(**ids))
                connection.close()
                first, in_git, in_node = read_pages(pid, connection, url)
                repeat = sum(read_pages(pid, connection, url)[1:])
                cold = [first * 1e3, in_git * 1e3, in_node * 1e3, (in_git + in_node) / plain]
                samples[name].append([plain * 1e3, *cold, repeat * 1e3, repeat / plain])
    print(f"{f'{size:,} items':<20}" + "".join(f"{column:>12}" for column in COLUMNS))
    for name, rows in samples.items():
        medians = [statistics.median(column) for column in zip(*rows, strict=True)]
        digits = [2 if column == "ratio" else 0 for column in COLUMNS]
        print(f"{name:<20}" + "".join(f"{value:12.{digit}f}" for value, digit in zip(medians, digits, strict=True)), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--sizes", type=int, nargs="+", default=[3_000, 30_000])
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    for size in options.sizes:
        with tempfile.TemporaryDirectory() as work:
            measure(options.program.resolve(), size, options.rounds, Path(work))


if __name__ == "__main__":
    main()
