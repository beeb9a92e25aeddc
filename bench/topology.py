"""Measure the script time per frame of the web UI's topology page.

./run bench topology [--nodes 500] [--allocations 5000] [--seconds 5]

Chromium opens the built page with a mocked API, and scrolls and hovers in every frame. The result is main-thread script
CPU time from the browser's trace, which depends little on machine load.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from playwright.sync_api import Route, sync_playwright

UI_DIST = Path(__file__).parents[1] / "nomadpy/ui/dist"
ADDRESS = "http://topology.invalid"
TYPES = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
Json = dict[str, Any]

MOVE = """async (seconds) => {
  const place = document.querySelector(".topology");
  const canvas = place.querySelector("canvas");
  const box = canvas.getBoundingClientRect();
  const until = performance.now() + seconds * 1000;
  for (let step = 0; performance.now() < until; step++) {
    place.scrollTop = (step * 23) % Math.max(1, place.scrollHeight - place.clientHeight);
    const [clientX, clientY] = [box.left + (step * 7) % box.width, box.top + (step * 5) % box.height];
    canvas.dispatchEvent(new MouseEvent("mousemove", { clientX, clientY, bubbles: true }));
    await new Promise((done) => requestAnimationFrame(done));
  }
}"""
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


def cluster(nodes: int, allocations: int) -> dict[str, list[Json]]:
    """Return deterministic rows in the API's format."""
    rng = random.Random(1)
    node_rows = [
        {
            "ID": f"node-{number}",
            "Name": f"worker-{number}",
            "Datacenter": f"dc{number % 4 + 1}",
            "Status": "ready",
            "SchedulingEligibility": "eligible",
            "Drivers": {"docker": {"Detected": True, "Healthy": True}},
            "NodeResources": {
                "Cpu": {"CpuShares": 64_000},
                "Memory": {"MemoryMB": 128_000},
                "Disk": {"DiskMB": 1_000_000},
            },
        }
        for number in range(nodes)
    ]
    alloc_rows = [
        {
            "ID": f"{number:08x}-0000-0000-0000-000000000000",
            "Name": f"job-{number // 10}.web[{number % 10}]",
            "Namespace": "default",
            "JobID": f"job-{number // 10}",
            "NodeID": f"node-{rng.randrange(nodes)}",
            "NodeName": "",
            "DesiredStatus": "run",
            "ClientStatus": "running",
            "AllocatedResources": {
                "Tasks": {
                    "main": {
                        "Cpu": {"CpuShares": rng.randrange(100, 9000)},
                        "Memory": {"MemoryMB": rng.randrange(64, 16_000)},
                    }
                },
                "TaskLifecycles": {"main": None},
                "Shared": {"DiskMB": 300},
            },
        }
        for number in range(allocations)
    ]
    return {"/v1/nodes": node_rows, "/v1/allocations": alloc_rows}


def serve_route(route: Route, rows: dict[str, list[Json]]) -> None:
    """Serve a UI file or a mock API response."""
    url = urlsplit(route.request.url)
    if url.path.startswith("/ui"):
        file = UI_DIST / url.path.removeprefix("/ui/")
        file = file if file.is_file() else UI_DIST / "index.html"
        route.fulfill(body=file.read_bytes(), content_type=TYPES[file.suffix])
    elif url.path == "/v1/event/stream":
        route.fulfill(status=403, body="Permission denied")
    elif url.path == "/v1/allocations":
        query = parse_qs(url.query)
        begin, size = int(query.get("next_token", ["0"])[0]), int(query["per_page"][0])
        items = rows[url.path]
        page_headers = {"X-Nomad-Nexttoken": str(begin + size)} if begin + size < len(items) else {}
        route.fulfill(body=json.dumps(items[begin : begin + size]), headers=page_headers)
    else:
        route.fulfill(body=json.dumps(rows.get(url.path, {} if "operator" in url.path else [])))


def main() -> int:
    """Print the median, 99th percentile and maximum."""
    options = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    options.add_argument("--nodes", type=int, default=500)
    options.add_argument("--allocations", type=int, default=5000)
    options.add_argument("--seconds", type=float, default=5)
    arguments = options.parse_args()
    if not (UI_DIST / "index.html").is_file():
        print("There is no built interface. Build it first: ./run ui", file=sys.stderr)
        return 1
    rows = cluster(arguments.nodes, arguments.allocations)
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        page = browser.new_page(viewport={"width": 1400, "height": 900})
        page.route("**/*", lambda route: serve_route(route, rows))
        page.goto(f"{ADDRESS}/ui/topology")
        summary = page.get_by_text(f"{arguments.allocations:,} allocations on")
        summary.wait_for(timeout=60_000)
        page.wait_for_timeout(500)
        browser.start_tracing(page=page, categories=TRACED)
        page.evaluate(MOVE, arguments.seconds)
        show("scroll and point", frames_of(browser.stop_tracing()))
        page.goto(f"{ADDRESS}/ui/jobs")
        page.get_by_role("heading", name="Jobs", exact=True).wait_for()
        browser.start_tracing(page=page, categories=TRACED)
        page.get_by_role("link", name="Topology").click()
        summary.wait_for(timeout=60_000)
        page.wait_for_timeout(500)
        show("open and read", frames_of(browser.stop_tracing()))
        browser.close()
    return 0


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


if __name__ == "__main__":
    sys.exit(main())
