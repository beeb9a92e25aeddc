"""The web UI's job list: how long its scripts block the browser with thousands of jobs.

    ./run bench job_list [--jobs 5000]

Requests are answered with generated rows, and the cost is the scripts' CPU time per frame, as in topology.py.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable

from playwright.sync_api import sync_playwright

from bench.topology import ADDRESS, TRACED, Json, frames_of, serve_route, show

STATES = ("healthy", "healthy", "healthy", "deploying", "failing", "stopped")
NO_USAGE = json.dumps({"Timestamps": [], "Series": [], "Unreachable": []})


def job(number: int) -> Json:
    """Return a row of /v1/jobs."""
    name = f"service-{number * 7919 % 100_003}"
    health = {"State": STATES[number % len(STATES)], "Running": 2, "Desired": 3, "Reason": "exit 1"}
    fixed = {"Namespace": "default", "NodePool": "default", "Type": "service", "Priority": 50}
    return {"ID": name, "Name": name, "Health": health, "SubmitTime": 10**18, **fixed}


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
