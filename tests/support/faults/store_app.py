"""An HTTP front end for a store. `POST /N` writes a number, `GET /all` lists them, and `GET /pay` calls a payment API."""

import base64
import ctypes
import json
import socket
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen


def redis_call(host, command, port=6379):
    with socket.create_connection((host, port), timeout=3) as connection:
        connection.sendall(f"{command}\r\n".encode())
        reply = connection.makefile()
        first = reply.readline()
        if not first.startswith((":", "*")):
            raise OSError(first)
        count = int(first[1:]) if first.startswith("*") else 0
        return [reply.readline().strip() for _ in range(2 * count)][1::2]


def redis(number, host="db"):
    return redis_call(host, f"SADD ids {number}" if number else "SMEMBERS ids")


def sentinel(number):
    host, _ = redis_call("redis-1", "SENTINEL get-master-addr-by-name main", 26379)
    return redis(number, host)


def etcd(number):
    key = base64.b64encode((number or "0").encode()).decode()
    body = json.dumps({"key": key, "range_end": "AA=="}).encode()
    with urlopen(f"http://etcd-1:2379/v3/kv/{'put' if number else 'range'}", body, 3) as reply:
        return [base64.b64decode(row["key"]).decode() for row in json.load(reply).get("kvs", ())]


class Postgres:
    def __init__(self):
        self.pq = ctypes.CDLL("libpq.so.5")
        self.pq.PQconnectdb.restype = self.pq.PQexec.restype = ctypes.c_void_p
        self.pq.PQgetvalue.restype = ctypes.c_char_p
        settings = b"host=db user=postgres connect_timeout=2 sslmode=disable gssencmode=disable"
        self.connection = ctypes.c_void_p(self.pq.PQconnectdb(settings))
        self.lock = threading.Lock()

    def __call__(self, number):
        query = f"INSERT INTO ids VALUES ({number})" if number else "TABLE ids"
        if not self.lock.acquire(timeout=1):
            raise OSError("busy")
        try:
            if self.pq.PQstatus(self.connection):
                self.pq.PQreset(self.connection)
            result = ctypes.c_void_p(self.pq.PQexec(self.connection, query.encode()))
        finally:
            self.lock.release()
        if self.pq.PQresultStatus(result) not in (1, 2):
            raise OSError("the query failed")
        rows = range(self.pq.PQntuples(result))
        return [self.pq.PQgetvalue(result, row, 0).decode() for row in rows]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200
        lines = []
        try:
            if self.path.startswith("/pay"):
                timeout_s = 1 if self.path == "/pay-with-timeout" else None
                urlopen("http://pay.example:9443", timeout=timeout_s).close()
            elif self.path != "/":
                lines = self.server.store(self.path[1:] if self.command == "POST" else "")
        except OSError:
            status = 503
        self.send_response(status)
        self.end_headers()
        self.wfile.write("\n".join(lines).encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def server_bind(self):
        """Skip the reverse lookup of the host's name."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)


if __name__ == "__main__":
    server = Server(("", 8000), Handler)
    stores = {"redis": redis, "sentinel": sentinel, "etcd": etcd}
    server.store = Postgres() if sys.argv[1] == "postgres" else stores.get(sys.argv[1])
    server.serve_forever()
