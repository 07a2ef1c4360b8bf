#!/usr/bin/env python3
"""Mirrors releases of PyPI, checked by their hashes. The key requests/2.32.3 is a folder. Try it:
    cargo run -- dev --exec examples/exec/pypi.py --key-depth 2
    curl http://127.0.0.1:8401/requests/2.32.3/release.json
"""
import hashlib, json, os, pathlib, shutil, sys, tempfile, urllib.error, urllib.request

command, key = sys.argv[1], pathlib.Path(*sys.argv[2:3])
origin, peer = os.environ.get("ORIGIN", "https://pypi.org"), os.environ.get("DATAD_PEER_URL")

def get(url):
    with urllib.request.urlopen(url, timeout=60) as answer:
        return answer.read()

def update():
    new = pathlib.Path(tempfile.mkdtemp(prefix=".new-", dir="."))
    release = get(f"{peer}/{key}/release.json" if peer else f"{origin}/pypi/{key}/json")
    (new / "release.json").write_bytes(release)
    for file in json.loads(release)["urls"]:
        content = get(f"{peer}/{key}/{file['filename']}" if peer else file["url"])
        if hashlib.sha256(content).hexdigest() != file["digests"]["sha256"]:
            sys.exit(f"{file['filename']} is damaged")
        (new / file["filename"]).write_bytes(content)
        print(file["filename"], flush=True)  # progress
    key.parent.mkdir(exist_ok=True)
    new.rename(key)

try:
    match command:
        case "has": sys.exit(not key.is_dir())
        case "keys": print(*pathlib.Path().glob("[!.]*/*"), sep="\n", end="")
        case "update": key.is_dir() or update()  # a release does not change
        case "remove": shutil.rmtree(key, ignore_errors=True)
        case _: sys.exit(64)
except urllib.error.HTTPError as error:
    print(error, file=sys.stderr)
    sys.exit({404: 44, 429: 75, 503: 75}.get(error.code, 1))
