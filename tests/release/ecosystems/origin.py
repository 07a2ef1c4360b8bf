"""Serves the current folder over HTTPS, with no stated lifetime: origin.py CERTIFICATE KEY PORT...

If FILE.redirect exists, FILE redirects to the URL in it, with a new signature each time, as a forge does.
"""

import hashlib
import ssl
import sys
import threading
import time
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

# Files look this old, so that a node gives them its longest default lifetime.
AGE_SECONDS = 30 * 24 * 3600


class Handler(SimpleHTTPRequestHandler):
    def send_head(self):
        file = Path(self.translate_path(self.path))
        if file.is_dir():
            file /= "index.html"
        redirect = Path(f"{file}.redirect")
        if redirect.is_file():
            self.send_response(302)
            self.send_header("Location", f"{redirect.read_text().strip()}?signature={time.time_ns()}")
            self.send_header("Cache-Control", "no-cache")
            self.send_header("Content-Length", "0")
            self.end_headers()
            return None
        if not file.is_file():
            self.send_error(404)
            return None
        # Bundler expects the MD5 digest here.
        etag = f'"{hashlib.md5(file.read_bytes()).hexdigest()}"'
        is_unchanged = self.headers["If-None-Match"] == etag
        self.send_response(304 if is_unchanged else 200)
        self.send_header("ETag", etag)
        self.send_header("Last-Modified", self.date_time_string(file.stat().st_mtime - AGE_SECONDS))
        self.send_header("Content-Length", str(file.stat().st_size))
        self.end_headers()
        return None if is_unchanged else file.open("rb")

    def log_request(self, code="-", size="-"):
        print(self.command, self.path, int(code), self.headers["User-Agent"], flush=True)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(sys.argv[1], sys.argv[2])
for port in sys.argv[3:]:
    server = ThreadingHTTPServer(("127.0.0.1", int(port)), Handler)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever).start()
