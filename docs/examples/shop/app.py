"""The app of docs/guide/deploy.md. It counts its visitors in Redis."""

import os
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def count_visit():
    with socket.create_connection(("redis", 6379), timeout=3) as redis:
        redis.sendall(b"INCR visits\r\n")
        return int(redis.makefile().readline().removeprefix(":"))


class Handler(BaseHTTPRequestHandler):
    def do_HEAD(self):
        self.send_response(200)
        self.end_headers()

    def do_GET(self):
        text = f"{os.environ['GREETING']}, visitor {count_visit()}.\n"
        self.do_HEAD()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
