"""A web service that queues each order, and the Celery task that stores it."""

import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from celery import Celery
from redis import Redis

database = Redis("redis")
app = Celery("app", broker="redis://redis")
# With the default of an hour, a task that is only waiting for redelivery would look lost.
app.conf.broker_transport_options = {"visibility_timeout": 5}


@app.task(name="store")
def store(order):
    time.sleep(2)
    database.sadd("orders", order)


class Web(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(b"\n".join(database.smembers("orders")))

    def do_POST(self):
        store.delay(self.path[1:])
        self.respond(b"")

    def respond(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    ThreadingHTTPServer(("", 8000), Web).serve_forever()
