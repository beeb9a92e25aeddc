"""The web UI's job list: how long its scripts block the browser with thousands of jobs.

    ./run bench job_list [--jobs 5000]

Requests are answered with generated rows, and the cost is the scripts' CPU time per frame, from the browser's trace.
"""

import argparse
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Route, sync_playwright

UI_DIST = Path(__file__).parents[1] / "nomadpy/ui/dist"
ADDRESS = "http://bench.invalid"
TYPES = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
Json = dict[str, Any]

SCRIPT = frozenset(
    (
        "FunctionCall",
        "EvaluateScript",
        "RunMicrotasks",
        "FireAnimationFrame",
        "EventDispatch",
        "TimerFire",
    )
)
TRACED = ["devtools.timeline", "disabled-by-default-devtools.timeline"]

STATES = ("healthy", "healthy", "healthy", "deploying", "failing", "stopped")
NO_USAGE = json.dumps({"Timestamps": [], "Series": [], "Unreachable": []})


def job(number: int) -> Json:
    """Return a row of /v1/jobs."""
    name = f"service-{number * 7919 % 100_003}"
    health = {"State": STATES[number % len(STATES)], "Running": 2, "Desired": 3, "Reason": "exit 1"}
    fixed = {"Namespace": "default", "NodePool": "default", "Type": "service", "Priority": 50}
    return {"ID": name, "Name": name, "Health": health, "SubmitTime": 10**18, **fixed}


def serve_route(route: Route, rows: dict[str, list[Json]]) -> None:
    """Serve a UI file or a mock API response."""
    url = urlsplit(route.request.url)
    if url.path.startswith("/ui"):
        file = UI_DIST / url.path.removeprefix("/ui/")
        file = file if file.is_file() else UI_DIST / "index.html"
        route.fulfill(body=file.read_bytes(), content_type=TYPES[file.suffix])
    elif url.path == "/v1/event/stream":
        route.fulfill(status=403, body="Permission denied")
    else:
        route.fulfill(body=json.dumps(rows.get(url.path, {} if "operator" in url.path else [])))


def frames_of(trace: bytes) -> list[float]:
    """Milliseconds of script in each frame."""
    events = [event for event in json.loads(trace)["traceEvents"] if "ts" in event]
    threads = {(event["pid"], event["tid"]) for event in events if event["name"] == "Commit"}
    frames, spent_us, until_us = [], 0, 0
    for entry in sorted(events, key=lambda event: event["ts"]):
        if (entry["pid"], entry["tid"]) not in threads:
            continue
        if entry["name"] == "Commit":
            frames.append(spent_us / 1000)
            spent_us = 0
        elif entry["name"] in SCRIPT and entry["ts"] >= until_us:
            # Its duration includes nested calls.
            until_us = entry["ts"] + entry.get("dur", 0)
            spent_us += entry.get("tdur", entry.get("dur", 0))
    return [*frames, spent_us / 1000]


def show(what: str, frames: list[float]) -> None:
    """Print the results for one kind of interaction."""
    ordered = sorted(frames)
    median, p99 = ordered[len(ordered) // 2], ordered[int(len(ordered) * 0.99)]
    print(
        f"{what:24} frames {len(ordered):5}  p50 {median:5.2f} ms  p99 {p99:5.2f} ms  max {ordered[-1]:5.2f} ms"
    )


def main() -> None:
    """Print the script time per frame for each kind of interaction."""
    options = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    options.add_argument("--jobs", type=int, default=5000)
    rows = {"/v1/jobs": [job(number) for number in range(options.parse_args().jobs)]}
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        page = browser.new_page(viewport={"width": 1400, "height": 900})
        page.route("**/*", lambda route: serve_route(route, rows))
        page.route("**/v1/usage?*", lambda route: route.fulfill(body=NO_USAGE))

        def measure(what: str, action: Callable[[], object], times: int = 1) -> None:
            browser.start_tracing(page=page, categories=TRACED)
            for _ in range(times):
                action()
                page.get_by_role("row").nth(1).wait_for()
                page.wait_for_timeout(300)
            show(what, frames_of(browser.stop_tracing()))

        page.goto(f"{ADDRESS}/ui/faults")
        measure("open", page.get_by_role("link", name="Jobs").click)
        measure("next page", page.get_by_role("button", name="Next").click, times=5)
        measure("sort", page.get_by_role("button", name="Name").first.click, times=5)
        search = page.get_by_label("Filter jobs")
        measure("type a filter", lambda: search.press_sequentially("service-12", delay=150))
        browser.close()


if __name__ == "__main__":
    main()
