"""Serves the repositories in a folder over smart HTTP on loopback: git_origin.py FOLDER PORT."""

import os
import subprocess
import sys
from wsgiref.simple_server import make_server


def serve(request, start_response):
    variables = {name: value for name, value in request.items() if isinstance(value, str)}
    variables["GIT_PROJECT_ROOT"] = os.path.abspath(sys.argv[1])
    variables["GIT_HTTP_EXPORT_ALL"] = "1"
    sent = request["wsgi.input"].read(int(request.get("CONTENT_LENGTH") or 0))
    response = subprocess.check_output(["git", "http-backend"], input=sent, env=variables)
    head, body = response.split(b"\r\n\r\n", 1)
    headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
    status = headers.pop("Status", "200 OK")
    start_response(status, list(headers.items()))
    return [body]


make_server("127.0.0.1", int(sys.argv[2]), serve).serve_forever()
