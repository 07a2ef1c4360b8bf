#!/usr/bin/env python3
"""Compares cold and warm npm installs through a mirror and through verdaccio.

    npm install --prefix FOLDER verdaccio@6
    benches/npm_install.py target/release/datad-gossip FOLDER

The packages are verdaccio's own dependencies, repacked from FOLDER and served by a local nginx. Each install starts
without a client cache or a lock file. Prints the medians of the rounds.
"""

import argparse
import base64
import contextlib
import hashlib
import json
import os
import socket
import statistics
import subprocess
import tarfile
import tempfile
import time
from collections import defaultdict
from pathlib import Path


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def running(command, port):
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            while True:
                assert process.poll() is None, f"{command[0]} has exited"
                with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
                    break
                time.sleep(0.1)
            yield process
        finally:
            process.terminate()


def publish(installed, root, url):
    """Writes a static registry, and returns the number of tarballs."""
    packages = defaultdict(dict)
    for number, path in enumerate(json.loads((installed / "node_modules/.package-lock.json").read_text())["packages"]):
        manifest, tarball = json.loads((installed / path / "package.json").read_text()), root / f"{number}.tgz"
        with tarfile.open(tarball, "w:gz", compresslevel=1) as archive:
            archive.add(installed / path, "package", filter=lambda it: None if "node_modules" in it.name else it)
        digest = base64.b64encode(hashlib.sha512(tarball.read_bytes()).digest()).decode()
        dist = {"tarball": f"{url}/{tarball.name}", "integrity": f"sha512-{digest}"}
        packages[manifest["name"]][manifest["version"]] = manifest | {"dist": dist}
    manifests = [manifest for versions in packages.values() for manifest in versions.values()]
    demands = {demand for manifest in manifests for demand in manifest.get("dependencies", {}).items()}
    for name, versions in packages.items():
        tags = ["latest"] + [tag for demanded, tag in demands if demanded == name and tag.isalpha()]
        (root / name).parent.mkdir(exist_ok=True)
        document = {"name": name, "versions": versions, "dist-tags": dict.fromkeys(tags, max(versions))}
        (root / f"{name}.json").write_text(json.dumps(document))
    return sum(map(len, packages.values()))


def nginx(root, port):
    temp = "".join(f"{name}_temp_path temp;" for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (root / "nginx.conf").write_text(
        f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {temp}"
        f"types {{ application/json json; }}"
        f"server {{ listen 127.0.0.1:{port}; root {root}; try_files $uri.json $uri =404; }} }}"
    )
    return running(["/usr/sbin/nginx", "-e", "stderr", "-p", root, "-c", "nginx.conf"], port)


@contextlib.contextmanager
def mirror(options, origin, _folder):
    port = free_port()
    command = [options.program, "dev", f"--nodes={options.nodes}", f"--http=127.0.0.1:{port}", f"--mirror=npm={origin}"]
    with running(command, port) as process:
        pids = [process.stdout.readline().split()[-1] for _ in range(options.nodes)]
        yield f"http://127.0.0.1:{port}/npm/", pids


@contextlib.contextmanager
def verdaccio(options, origin, folder):
    port, config = free_port(), folder / "config.yaml"
    settings = {
        "storage": "storage",
        "uplinks": {"origin": {"url": origin}},
        "packages": {"**": {"access": "$all", "proxy": "origin"}},
        "web": {"enable": False},
        "log": {"type": "stdout", "level": "fatal"},
    }
    config.write_text(json.dumps(settings))
    command = [options.folder / "node_modules/.bin/verdaccio", "--config", config, "--listen", f"127.0.0.1:{port}"]
    with running(command, port) as process:
        yield f"http://127.0.0.1:{port}/", [process.pid]


def cpu_seconds(pids):
    stats = (Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def install(registry, pids):
    """Returns the elapsed time and the server's CPU time."""
    flags = "--globalconfig=/dev/null --no-audit --no-fund --no-update-notifier --ignore-scripts --loglevel=error"
    with tempfile.TemporaryDirectory() as home:
        command = ["npm", "install", "verdaccio", "--prefix", home, "--registry", registry, *flags.split()]
        started, used = time.monotonic(), cpu_seconds(pids)
        subprocess.run(command, env={"PATH": os.environ["PATH"], "HOME": home}, stdout=subprocess.DEVNULL, check=True)
        return time.monotonic() - started, cpu_seconds(pids) - used


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    options, port, results = parser.parse_args(), free_port(), defaultdict(list)
    origin = f"http://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as root, nginx(Path(root), port):
        print(publish(options.folder, Path(root), origin), "tarballs")
        for server in [mirror, verdaccio] * options.rounds:
            with tempfile.TemporaryDirectory() as folder, server(options, origin, Path(folder)) as (url, pids):
                for state in ["cold", "warm"]:
                    results[state, server.__name__].append(install(url, pids))
    for (state, name), rounds in sorted(results.items()):
        elapsed, cpu = map(statistics.median, zip(*rounds))
        print(f"{state} {name:10} {elapsed:6.1f} s, server CPU {cpu:5.2f} s")


if __name__ == "__main__":
    main()
