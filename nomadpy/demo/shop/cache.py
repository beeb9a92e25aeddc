"""An in-memory store with expiring keys, a queue of orders, and sales counters."""

import threading
import time
from collections import deque
from typing import Any

from nomadpy.demo.shop.catalog import PRICES
from nomadpy.demo.shop.framework import Response, log, serve

TTL_S = 20
MAX_QUEUED = 100


class Store:
    """Keys and counters are named after products, which bounds their number."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._keys: dict[str, tuple[float, Any]] = {}
        self._queue: deque[Any] = deque(maxlen=MAX_QUEUED)
        # Earlier sales, so that the first report is not empty.
        self._counters = {sku: 120 // rank for rank, sku in enumerate(PRICES, 1)}

    def handle(self, method: str, path: str, body: Any) -> Response:
        """Serve one request."""
        with self._lock:
            match method, path.split("/")[1:]:
                case "GET", ["keys", key] if key in self._keys:
                    expires_s, value = self._keys[key]
                    if time.monotonic() < expires_s:
                        return 200, value
                    log("INFO", "key expired", key=key, ttl=f"{TTL_S}s")
                case "PUT", ["keys", key] if key in PRICES:
                    self._keys[key] = time.monotonic() + TTL_S, body
                    return 200, body
                case "POST", ["queue"]:
                    if len(self._queue) == MAX_QUEUED:
                        log("WARN", "queue is full, dropping the oldest order", limit=MAX_QUEUED)
                    self._queue.append(body)
                    return 200, {"queued": len(self._queue)}
                case "POST", ["queue", "drain"]:
                    orders = list(self._queue)
                    self._queue.clear()
                    return 200, orders
                case "POST", ["counters", key] if key in PRICES:
                    self._counters[key] += 1
                    return 200, self._counters[key]
                case "GET", ["counters"]:
                    return 200, dict(self._counters)
        return 404, {"error": "not found"}


if __name__ == "__main__":
    serve(Store().handle)
