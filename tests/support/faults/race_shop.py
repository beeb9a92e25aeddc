"""A shop on PostgreSQL and Redis whose bugs need two things to happen. $BUGS lists them. Without any, it is correct.

Its audit stops at the first kind of problem, and counts lost updates without naming an order, as many real ones do.
"""

import contextlib
import http.client
import http.server
import os
import sys
import threading
import time
import urllib.parse
import urllib.request

import psycopg2
import redis

BUGS = set(os.environ.get("BUGS", "").split(","))
STOCK = 100_000
PRICE = 1250
SCHEMA = f"""
CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, price int);
CREATE TABLE IF NOT EXISTS coupons (id text);
CREATE TABLE IF NOT EXISTS stock AS SELECT {STOCK} AS items;
CREATE TABLE IF NOT EXISTS banners AS SELECT 'welcome' AS headline;
"""

prices = redis.Redis(
    "redis", socket_timeout=1, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0)
)
cache = {}
generation = 0
cache_lock = threading.Lock()
fetch_lock = threading.Lock()


@contextlib.contextmanager
def transaction():
    """Yield a function that runs a statement and returns its rows."""
    connection = psycopg2.connect(host="db", user="postgres", sslmode="disable")
    with contextlib.closing(connection), connection.cursor() as cursor:

        def run(statement, *values):
            cursor.execute(statement, values)
            return cursor.fetchall() if cursor.description else []

        yield run
        connection.commit()


def price():
    with (
        contextlib.suppress(OSError, http.client.HTTPException),
        urllib.request.urlopen("http://pricing:8000/price", timeout=1) as response,
    ):
        return int(response.read())
    try:
        return int(prices.get("price"))
    except redis.RedisError:
        if "wrong-fallback" in BUGS:
            return 0
        raise


def order(order_id):
    amount = price()
    with transaction() as run:
        if not run(
            "INSERT INTO orders VALUES (%s, %s) ON CONFLICT DO NOTHING RETURNING 1",
            order_id,
            amount,
        ):
            return
        if "lost-update" in BUGS:
            ((items,),) = run("SELECT items FROM stock")
            run("UPDATE stock SET items = %s", items - 1)
        else:
            run("UPDATE stock SET items = items - 1")


def redeem(coupon_id):
    with transaction() as run:
        if "check-then-act" not in BUGS:
            run("SELECT pg_advisory_xact_lock(%s)", int(coupon_id))
        if not run("SELECT 1 FROM coupons WHERE id = %s", coupon_id):
            run("INSERT INTO coupons VALUES (%s)", coupon_id)


def set_banner(headline):
    global generation
    try:
        with transaction() as run:
            run("UPDATE banners SET headline = %s", headline)
    finally:
        with cache_lock:
            generation += 1
            cache.clear()


def banner(_):
    with contextlib.nullcontext() if "stampede" in BUGS else fetch_lock:
        if headline := cache.get("banner"):
            return headline
        before = generation
        with transaction() as run:
            ((headline,),) = run("SELECT headline FROM banners")
        with cache_lock:
            if before == generation or "late-reply" in BUGS:
                cache["banner"] = headline
        return headline


def problems():
    with transaction() as run:
        ((items, sold),) = run("SELECT items, (SELECT count(*) FROM orders) FROM stock")
        if items != STOCK - sold:
            return f"the stock is {items}, but {sold} of {STOCK} items were sold"
        if rows := run("SELECT id FROM coupons GROUP BY id HAVING count(*) > 1"):
            return "\n".join(f"coupon {name} was redeemed twice" for (name,) in rows)
        if rows := run("SELECT id FROM orders WHERE price != %s", PRICE):
            return "\n".join(f"order {name} has the wrong price" for (name,) in rows)
        ((headline,),) = run("SELECT headline FROM banners")
    return "" if cache.get("banner", headline) == headline else "the cached banner is out of date"


ROUTES = {
    "POST /orders": order,
    "POST /coupons": redeem,
    "POST /banner": set_banner,
    "GET /banner": banner,
    "GET /price": lambda _: PRICE,
}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        status = 200
        try:
            if url.path == "/audit":
                text = problems()
                status = 500 if text else 200
            else:
                text = str(ROUTES.get(f"{self.command} {url.path}", str)(url.query))
        except Exception as error:
            status = 503
            text = repr(error)
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


def prepare():
    while True:
        with contextlib.suppress(psycopg2.Error, redis.RedisError):
            with transaction() as run:
                run(SCHEMA)
            prices.set("price", PRICE)
            return
        time.sleep(0.2)


if __name__ == "__main__":
    if sys.argv[1] == "web":
        prepare()
    http.server.ThreadingHTTPServer.request_queue_size = 128
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
