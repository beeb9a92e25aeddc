"""The Celery application and the callers of bench/small_runs.py. It runs in Celery's environment, without nomadpy.

    python small_runs_caller.py PRODUCT CALLERS SECONDS

Prints the latency of every request, in seconds, as JSON.
"""

import http.client
import json
import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import celery  # type: ignore[import-not-found]

REDIS = "redis://127.0.0.1:6379"
app = celery.Celery("small_runs_caller", broker=REDIS, backend=REDIS)
app.conf.update(task_acks_late=True, broker_connection_retry_on_startup=True)


@app.task(name="double")  # type: ignore[untyped-decorator]
def double(number: int) -> int:
    return 2 * number


def _run(connection: http.client.HTTPConnection, number: int) -> int:
    body = json.dumps({"Meta": {"n": str(number)}})
    headers = {"Content-Type": "application/json"}
    connection.request("POST", "/v1/job/double/runs?wait=1m", body, headers)
    run = json.load(connection.getresponse())
    return int(run["Instances"][0]["Tasks"][0]["Stdout"])


def _call(product: str, seconds: float) -> list[float]:
    """Send one request after another, and check each result."""
    connection = http.client.HTTPConnection("127.0.0.1", 4646)
    latencies_s: list[float] = []
    end_s = time.monotonic() + seconds
    while (start_s := time.monotonic()) < end_s:
        number = len(latencies_s)
        if product == "celery":
            result = double.delay(number).get(timeout=60)
        else:
            result = _run(connection, number)
        if result != 2 * number:
            raise RuntimeError(f"{product} returned {result} for {number}")
        latencies_s.append(time.monotonic() - start_s)
    return latencies_s


def main(product: str, callers: int, seconds: float) -> None:
    fork = multiprocessing.get_context("fork")
    with ProcessPoolExecutor(callers, fork) as pool:
        results = pool.map(_call, [product] * callers, [seconds] * callers)
        print(json.dumps([latency_s for latencies_s in results for latency_s in latencies_s]))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))
