"""A correct application with a slow worker, and its data in volumes. Each job takes a second.

web -> queue <- worker -> archive
"""

import contextlib
import http.client
import http.server
import sys
import time
import urllib.request
from pathlib import Path

DATA = Path("/data")
JOB_S = 1
CALL_ERRORS = (OSError, http.client.HTTPException)


def call(service, method, path):
    body = b"" if method == "POST" else None
    with urllib.request.urlopen(f"http://{service}:8000{path}", body, timeout=2) as response:
        return response.read().decode()


def web(method, path, job):
    if path != "/jobs":
        return "ok"
    return (
        call("queue", method, f"/add?{job}") if method == "POST" else call("archive", method, "/")
    )


def queue(_method, path, job):
    if path == "/add":
        (DATA / job).touch()
    elif path == "/finish":
        (DATA / job).unlink(missing_ok=True)
    else:
        return min(stored(), default="")
    return "ok"


def archive(method, _path, job):
    if method == "GET":
        return "\n".join(stored())
    (DATA / job).touch()
    return "ok"


def stored():
    return [path.name for path in DATA.glob("[0-9]*")]


def work():
    while True:
        with contextlib.suppress(*CALL_ERRORS):
            if job := call("queue", "GET", "/next"):
                time.sleep(JOB_S)
                call("archive", "POST", f"/results?{job}")
                call("queue", "POST", f"/finish?{job}")
                continue
        time.sleep(0.2)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, job = self.path.partition("?")
        try:
            text = globals()[sys.argv[1]](self.command, path, job)
        except CALL_ERRORS:
            self.send_error(503)
            return
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        work()
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
