"""A shop that charges a bank for each order. It retries without an idempotency key, so it can charge twice."""

import collections
import http.client
import http.server
import sys
import urllib.request

charges = collections.Counter()


def call_bank(method, path):
    body = b"" if method == "POST" else None
    with urllib.request.urlopen(f"http://bank:8000{path}", body, timeout=2) as response:
        return response.read().decode()


def shop(path, order):
    if path == "/audit":
        problems = call_bank("GET", "/duplicates")
        return (500, problems) if problems else (200, "ok")
    if path != "/orders":
        return 200, "Welcome"
    for _ in range(3):
        try:
            return 200, call_bank("POST", f"/charge?{order}")
        except (OSError, http.client.HTTPException):
            continue
    return 503, "Please try again"


def bank(path, order):
    if path == "/charge":
        charges[order] += 1
        return 200, "Thank you"
    return 200, "\n".join(f"order {name} was charged twice" for name, n in charges.items() if n > 1)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, order = self.path.partition("?")
        status, text = (shop if sys.argv[1] == "shop" else bank)(path, order)
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        self.do_GET()


http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
