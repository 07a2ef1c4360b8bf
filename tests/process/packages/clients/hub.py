"""A mock of the Hugging Face hub, with a folder in $ROOT for each revision of team/demo, a model and a dataset.

It lists four files a page, redirects large files to URLs that are signed for GET, and advertises Xet.
"""

import hashlib
import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

ROOT, ORIGIN = Path(os.environ["ROOT"]), os.environ["ORIGIN"]


def blob_id(content):
    return hashlib.sha1(b"blob %d\0%b" % (len(content), content)).hexdigest()


def resolve(folder, name):
    headers = {"X-Repo-Commit": folder.name}
    if not (folder / name).exists():
        return 404, headers | {"X-Error-Code": "EntryNotFound"}, b""
    content = (folder / name).read_bytes()
    if not name.endswith(".bin"):
        return 200, headers | {"ETag": f'"{blob_id(content)}"'}, content
    headers |= {
        "Location": f"{ORIGIN}/storage/{folder.name}/{name}?signed",
        "X-Linked-Etag": f'"{hashlib.sha256(content).hexdigest()}"',
        "X-Linked-Size": len(content),
        "X-Xet-Hash": "0" * 64,
        "Link": f'<{ORIGIN}/xet>; rel="xet-auth"',
    }
    return 302, headers, b""


def entry(file):
    content = file.read_bytes()
    fields = {"type": "file", "path": file.name, "size": len(content), "oid": blob_id(content), "xetHash": "0" * 64}
    if file.suffix == ".bin":
        fields["lfs"] = {"oid": hashlib.sha256(content).hexdigest(), "size": len(content), "pointerSize": 132}
    return fields


def tree(folder, url):
    files, page = sorted(folder.iterdir()), int(parse_qs(url.query).get("cursor", [0])[0])
    link = {"Link": f'<{ORIGIN}{url.path}?cursor={page + 1}>; rel="next"'} if files[4 * page + 4 :] else {}
    return 200, link, json.dumps([entry(file) for file in files[4 * page :][:4]]).encode()


def route(method, url, form):
    match url.path.removeprefix("/datasets").replace("/api/datasets/", "/api/models/").split("/")[1:]:
        case ["team", "demo", "resolve", revision, name]:
            return resolve((ROOT / revision).resolve(), name)
        case ["api", "models", "team", "demo", "tree", revision]:
            return tree(ROOT / revision, url)
        case ["api", "models", "team", "demo", "tree", *_]:
            return 404, {"X-Error-Code": "EntryNotFound"}, b""
        case ["api", "models", "team", "demo", "paths-info", revision] if method == "POST":
            files = [ROOT / revision / name for name in form["paths"]]
            return 200, {}, json.dumps([entry(file) for file in files if file.exists()]).encode()
        case ["api", "models", "team", "demo", "auth-check"]:
            return 200, {}, b"OK"
        case ["api", "models", "team", "typo"]:
            return 404, {"X-Error-Code": "RepoNotFound"}, b""
        case ["api", "models", "team", "demo", *rest]:
            folder = (ROOT / (rest[-1] if rest else "main")).resolve()
            siblings = [{"rfilename": file.name} for file in sorted(folder.iterdir())]
            return 200, {}, json.dumps({"id": "team/demo", "sha": folder.name, "siblings": siblings}).encode()
        case ["storage", commit, name] if (method, url.query) == ("GET", "signed"):
            return 200, {"ETag": '"of-the-storage"'}, (ROOT / commit / name).read_bytes()
    return 403, {}, b""


class Hub(BaseHTTPRequestHandler):
    def do_GET(self):
        form = parse_qs(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        status, headers, body = route(self.command, urlsplit(self.path), form)
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": len(body), "Connection": "close"}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_POST = do_GET


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Hub).serve_forever()
