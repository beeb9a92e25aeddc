"""The load generator: visitors who browse the storefront, at a rate that rises and falls."""

import math
import os
import random
import time
from collections import Counter

from nomadpy.demo.shop.catalog import PRICES
from nomadpy.demo.shop.framework import UpstreamError, call, exit_on_signal, log, wait_for

WAVE_PERIOD_S = 180
SUMMARY_EVERY_S = 5
_POPULARITY = [1 / rank for rank in range(1, len(PRICES) + 1)]


def send_request() -> int:
    """Send a random request and return its status. Raises UpstreamError."""
    (sku,) = random.choices(list(PRICES), _POPULARITY)
    weights = {"/": 15, "/products": 20, f"/products/{sku}": 45, "/checkout": 17, "/sale": 3}
    (path,) = random.choices(list(weights), list(weights.values()))
    if path == "/checkout":
        return call("web", "POST", path, {"sku": sku})[0]
    return call("web", "GET", path)[0]


def main() -> None:
    """Send requests until the task is stopped."""
    exit_on_signal()
    mean_rate = float(os.environ["REQUESTS_PER_SECOND"])
    wait_for("web", "/products/espresso-beans")
    log("INFO", "generating traffic", rate=f"{mean_rate:g}/s")
    started_s = summarized_s = time.monotonic()
    counts: Counter[str] = Counter()
    while True:
        try:
            counts["ok" if send_request() < 400 else "rejected"] += 1
        except UpstreamError as error:
            counts["failed"] += 1
            log("ERROR", "request failed", error=error)
        now_s = time.monotonic()
        if now_s - summarized_s >= SUMMARY_EVERY_S:
            rate = f"{counts.total() / (now_s - summarized_s):.1f}/s"
            outcomes = {name: counts[name] for name in ("ok", "rejected", "failed")}
            log("INFO", "traffic", rate=rate, **outcomes)
            summarized_s, counts = now_s, Counter()
        wave = 1 + 0.5 * math.sin(math.tau * (now_s - started_s) / WAVE_PERIOD_S)
        time.sleep(random.uniform(0.5, 1.5) / (mean_rate * wave))


if __name__ == "__main__":
    main()
