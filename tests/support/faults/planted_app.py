"""A web service, a database and a worker, with the one bug that $BUG names. Without it, they are correct."""

import contextlib
import os
import signal
import socket
import socketserver
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path

BUG = os.environ.get("BUG", "")
if BUG == "one-replica" and os.environ["NOMAD_ALLOC_INDEX"] == "1":
    BUG = "no-reconnect"
LOCK = threading.Lock()


class Database(socketserver.StreamRequestHandler):
    """Each line is `VERB TABLE [ID...]`. `append` always adds, `put` adds what is missing, and `list` returns the table."""

    def handle(self):
        with contextlib.suppress(OSError):
            for line in self.rfile:
                verb, table, *ids = line.decode().split()
                with LOCK, Path("/data", table).open("a+") as file:
                    file.seek(0)
                    stored = file.read()
                    known = set(stored.split()) if verb == "put" else ()
                    file.writelines(f"{id_} " for id_ in ids if id_ not in known)
                self.wfile.write(f"{stored if verb == 'list' else ''}\n".encode())


def connect():
    return socket.create_connection(("db", 5000), None if BUG == "no-timeout" else 1)


def exchange(connection, line):
    connection.sendall(f"{line}\n".encode())
    reply = connection.makefile().readline()
    if not reply.endswith("\n"):
        raise ConnectionError("the database closed the connection")
    return reply.split()


def query(line):
    if Web.has_given_up:
        raise ConnectionError("the database was missing at startup")
    if BUG == "no-reconnect":
        with LOCK:
            Web.shared = Web.shared or socket.create_connection(("db", 5000))
            return exchange(Web.shared, line)
    with connect() as connection:
        return exchange(connection, line)


def store(table, id_):
    line = f"{'append' if BUG == 'double-write' else 'put'} {table} {id_}"
    try:
        return query(line)
    except OSError:
        return query(line)


class Web(BaseHTTPRequestHandler):
    shared, has_given_up = None, False
    timeout = 5

    def do_GET(self):
        if self.path == "/slow":
            time.sleep(6)
        self.respond(lambda: query("list orders" if self.path == "/orders" else "list empty"))

    def do_POST(self):
        arguments = self.path[1:], self.rfile.read(int(self.headers["Content-Length"])).decode()
        if BUG == "early-ack":
            threading.Timer(1, store, arguments).start()
            self.respond(list)
        else:
            self.respond(lambda: store(*arguments))

    def respond(self, work):
        try:
            status, body = 200, "\n".join(work()).encode()
        except OSError as error:
            print(f"database error: {error}", file=sys.stderr)
            status, body = 500, b""
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if body:
            self.wfile.write(body)

    def log_message(self, *_):
        pass


def web():
    if BUG == "gives-up":
        try:
            store("empty", "")
        except OSError:
            Web.has_given_up = True
    with socketserver.ThreadingTCPServer(("", 8000), Web) as server:
        if BUG != "sigterm":
            signal.signal(
                signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start()
            )
        server.serve_forever()


def worker():
    while True:
        try:
            query(f"put orders {' '.join(query('list queue'))}")
        except OSError as error:
            print(f"database error: {error}", file=sys.stderr)
            if BUG == "dead-worker" and isinstance(error, ConnectionError):
                signal.pause()
        time.sleep(1)


def db():
    socketserver.ThreadingTCPServer(("", 5000), Database).serve_forever()


if __name__ == "__main__":
    socketserver.TCPServer.allow_reuse_address = True
    socketserver.TCPServer.request_queue_size = 512
    {"web": web, "db": db, "worker": worker}[sys.argv[1]]()
