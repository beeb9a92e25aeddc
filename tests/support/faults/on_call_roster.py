"""A roster in which someone must always be on call. Its bug is write skew between two different requests.

A request makes different calls depending on who left last, and the audit lists the requests that emptied the roster.
"""

import contextlib
import http.server
import os
import sys
import threading
import urllib.parse
import urllib.request

BUGS = set(os.environ.get("BUGS", "").split(","))
COLLEAGUES = {"alice": "bob", "bob": "alice"}

on_call = set(COLLEAGUES)
emptied_by = []
lock = threading.Lock()


def call(method, path):
    request = urllib.request.Request(f"http://roster:8000{path}", method=method)
    with urllib.request.urlopen(request, timeout=3) as response:
        return response.read().decode()


def web(path, request_id):
    if path == "/audit":
        problems = call("GET", "/problems")
        return 500 if problems else 200, problems
    if path.startswith("/leave/"):
        name = path.removeprefix("/leave/")
        with contextlib.nullcontext() if "write-skew" in BUGS else lock:
            if COLLEAGUES[name] not in call("GET", "/members").split():
                call("POST", f"/add/{COLLEAGUES[name]}?{request_id}")
            call("POST", f"/remove/{name}?{request_id}")
    return 200, "ok"


def roster(path, request_id):
    action, _, name = path.removeprefix("/").partition("/")
    with lock:
        if action == "problems":
            return 200, "\n".join(f"request {number} left nobody on call" for number in emptied_by)
        if action == "add":
            on_call.add(name)
        elif action == "remove" and name in on_call:
            on_call.remove(name)
            if not on_call:
                emptied_by.append(request_id)
        return 200, " ".join(on_call)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        try:
            status, text = globals()[sys.argv[1]](url.path, url.query)
        except Exception as error:
            status, text = 503, repr(error)
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
