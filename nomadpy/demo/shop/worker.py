"""The worker, which fulfills queued orders. It uses the most CPU of the shop's tasks."""

import random
import time

from nomadpy.demo.shop.framework import UpstreamError, call, exit_on_signal, log, use_cpu, wait_for

POLL_S = 2
CARRIERS = ("dhl", "fedex", "ups")


def fulfill(order: dict[str, str]) -> None:
    """Ship one order and count the sale. Raises UpstreamError."""
    carrier = random.choice(CARRIERS)
    if random.random() < 0.1:
        log("WARN", "label request timed out, retrying", order=order["id"], carrier=carrier)
    use_cpu(30)
    call("cache", "POST", f"/counters/{order['sku']}")
    log("INFO", "order shipped", order=order["id"], sku=order["sku"], carrier=carrier)


def main() -> None:
    """Poll the queue until the task is stopped."""
    exit_on_signal()
    wait_for("cache", "/health")
    log("INFO", "waiting for orders", poll=f"{POLL_S}s")
    while True:
        try:
            for order in call("cache", "POST", "/queue/drain")[1]:
                fulfill(order)
        except UpstreamError as error:
            log("ERROR", "cannot process the queue", error=error)
        time.sleep(POLL_S)


if __name__ == "__main__":
    main()
