"""An order system of several services on PostgreSQL and Redis. $BUGS lists the planted bugs. Without any, it is correct.

    web -> orders -> warehouse (price, reservation), payments -> bank, receipts, PostgreSQL, Redis -> worker -> warehouse

Every stored order must be reserved, charged once at the right price, receipted and shipped.
"""

import collections
import contextlib
import http.client
import http.server
import json
import os
import queue
import select
import sys
import threading
import time
import urllib.parse

import psycopg2
import redis

BUGS = set(os.environ.get("BUGS", "").split(","))
PRICE = "125000"
POOL_SIZE = 5
RECEIPTS = "/data/receipts"
TIMEOUTS_S = {"orders": 3, "payments": 2}
CALL_ERRORS = (OSError, http.client.HTTPException)


class StatusError(OSError):
    pass


def call(service, method, path, *, tries=1, accepts_errors=False, accepts_partial=False, **fields):
    for remaining in reversed(range(tries)):
        try:
            connection = http.client.HTTPConnection(service, 8000, TIMEOUTS_S.get(service, 0.7))
            with contextlib.closing(connection):
                connection.request(method, path, urllib.parse.urlencode(fields) or None)
                response = connection.getresponse()
                if response.status != 200 and not accepts_errors:
                    raise StatusError(f"{service} returned {response.status}")
                # With a size, read returns whatever arrived before the connection closed.
                return (response.read(4096) if accepts_partial else response.read()).decode()
        except CALL_ERRORS:
            if not remaining:
                raise
    raise AssertionError


def connect():
    return psycopg2.connect(host="db", user="postgres", sslmode="disable")


def wait_with_timeout(connection):
    """psycopg2 itself has no timeout for a reply."""

    while (state := connection.poll()) != psycopg2.extensions.POLL_OK:
        is_reading = state == psycopg2.extensions.POLL_READ
        lists = ([connection], []) if is_reading else ([], [connection])
        if not any(select.select(*lists, [], 1)):
            raise psycopg2.OperationalError("timeout")


psycopg2.extensions.set_wait_callback(wait_with_timeout)
pool = queue.LifoQueue()
for _ in range(POOL_SIZE):
    pool.put(None)
# Only newer versions of redis-py retry by default.
no_retries = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
jobs = redis.Redis("redis", socket_timeout=1.5, decode_responses=True, retry=no_retries)


@contextlib.contextmanager
def transaction():
    connection = pool.get(timeout=0.5)
    try:
        connection = connection or connect()
        with connection.cursor() as cursor:
            yield cursor
        try:
            connection.commit()
        except psycopg2.Error:
            if "ignored-commit" not in BUGS:
                raise
            connection = None
    except BaseException as error:
        if connection:
            connection.close()
        if not ("leak" in BUGS and isinstance(error, StatusError)):
            pool.put(None)
        raise
    pool.put(connection)


def place_order(order_id):
    is_storm = "retry-storm" in BUGS
    price = call(
        "warehouse",
        "GET",
        "/price",
        tries=4 if is_storm else 2,
        accepts_partial="short-reply" in BUGS,
    )
    call("warehouse", "POST", "/reserve", accepts_errors="error-as-success" in BUGS, id=order_id)
    call("payments", "POST", "/charge", id=order_id, amount=price)
    with transaction() as cursor:
        call("receipts", "POST", "/receipts", id=order_id)
        cursor.execute("INSERT INTO orders (id) VALUES (%s) ON CONFLICT DO NOTHING", [order_id])
    if "lost-message" in BUGS:
        with contextlib.suppress(redis.RedisError):
            jobs.lpush("jobs", order_id)


def publish_outbox():
    while True:
        time.sleep(0.1)
        with contextlib.suppress(Exception), transaction() as cursor:
            cursor.execute("SELECT id FROM orders WHERE NOT is_queued")
            for (order_id,) in cursor.fetchall():
                jobs.lpush("jobs", order_id)
                cursor.execute("UPDATE orders SET is_queued = true WHERE id = %s", [order_id])


def work():
    while True:
        try:
            while jobs.rpoplpush("started", "jobs"):
                continue
            while True:
                if order_id := jobs.brpoplpush("jobs", "started", 1):
                    if "early-ack" in BUGS:
                        jobs.lrem("started", 0, order_id)
                    call("warehouse", "POST", "/ship", id=order_id)
                    if "early-ack" not in BUGS:
                        jobs.lrem("started", 0, order_id)
        except (*CALL_ERRORS, redis.RedisError):
            time.sleep(0.2)


def problems():
    orders = call("orders", "GET", "/orders").split()
    charges = json.loads(call("bank", "GET", "/all"))
    warehouse = json.loads(call("warehouse", "GET", "/all"))
    receipts = set(call("receipts", "GET", "/receipts").split())
    amounts = collections.defaultdict(list)
    for order_id, amount in charges["/charges"].values():
        amounts[order_id].append(amount)
    for order_id, charged in amounts.items():
        if len(charged) > 1:
            yield order_id, "charged twice"
    for order_id in orders:
        if set(amounts[order_id]) != {PRICE}:
            yield order_id, "charged the wrong amount"
        if order_id not in warehouse["/reserve"]:
            yield order_id, "not reserved"
        if order_id not in receipts:
            yield order_id, "not receipted"
        if order_id not in warehouse["/ship"]:
            yield order_id, "not shipped"


def audit(fields):
    """`style` chooses among the ways in which people write an invariant."""
    found = [pair for pair in problems() if fields.get("id") in (None, pair[0])]
    counts = collections.Counter(problem for _, problem in found)
    text = {
        "ids": "\n".join(f"order {order_id} was {problem}" for order_id, problem in found),
        "counts": json.dumps({"checked_at": time.time(), **counts}),
        "mute": "inconsistent",
    }[fields.get("style", "ids")]
    return (500, text) if found else (200, "ok")


def web(method, path, fields):
    if path == "/audit":
        return audit(fields)
    if path != "/orders":
        return 200, "shop"
    tries = 3 if "retry-storm" in BUGS else 1
    return 200, call("orders", method, path, tries=tries, **fields)


def orders(method, _path, fields):
    if method == "POST":
        place_order(fields["id"])
        return 200, "placed"
    with transaction() as cursor:
        cursor.execute("SELECT id FROM orders")
        return 200, "\n".join(order_id for (order_id,) in cursor.fetchall())


def payments(_method, _path, fields):
    key = {} if "no-idempotency-key" in BUGS else {"key": fields["id"]}
    if fields["id"] not in paid:
        call("bank", "POST", "/charges", tries=2, **fields, **key)
        paid.add(fields["id"])
    return 200, "charged"


def receipts(method, _path, fields):
    if method == "GET":
        with open(RECEIPTS) as file:
            return 200, file.read()
    try:
        with open(RECEIPTS, "a") as file:
            file.write(f"\n{fields['id']}\n")
    except OSError:
        if "swallowed-disk-error" not in BUGS:
            raise
    return 200, "stored"


def bank(method, path, fields):
    if method == "GET":
        return 200, json.dumps(records)
    records[path][fields.get("key") or os.urandom(8).hex()] = fields["id"], fields["amount"]
    return 200, "accepted"


def warehouse(method, path, fields):
    if path == "/price":
        return 200, PRICE
    if method == "GET":
        return 200, json.dumps(records)
    records[path][fields["id"]] = True
    return 200, "done"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        fields = dict(urllib.parse.parse_qsl(f"{url.query}&{body}"))
        try:
            status, text = globals()[sys.argv[1]](self.command, url.path, fields)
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


def create_table():
    while True:
        with contextlib.suppress(psycopg2.Error), transaction() as cursor:
            cursor.execute(
                "CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, is_queued bool DEFAULT false)"
            )
            break
        time.sleep(0.2)


paid = set()
records = {"/charges": {}, "/reserve": {}, "/ship": {}}

if __name__ == "__main__":
    if sys.argv[1] == "worker":
        work()
    if sys.argv[1] == "receipts":
        open(RECEIPTS, "a").close()
    if sys.argv[1] == "orders":
        create_table()
        if "lost-message" not in BUGS:
            threading.Thread(target=publish_outbox, daemon=True).start()
    http.server.ThreadingHTTPServer.request_queue_size = 128
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
