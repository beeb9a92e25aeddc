"""Take the manual's screenshots of the demo: ./run screenshots [SECONDS OF HISTORY]."""

import json
import sys
import time
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.show import running_demo
from tests.support.ui.chromium import launch

SCREENSHOT_DIR = Path(__file__).parents[2] / "docs/pictures"
PAGES = {
    "ui": ("/", "light"),
    "ui-jobs": ("/jobs", "dark"),
    "ui-job": ("/jobs/api@default", "light"),
    "ui-logs": ("/jobs/web@default/logs", "dark"),
}


def deploy_broken_canary(api):
    """Give the pages a failure to explain."""
    job = api.get("/v1/job/api")
    (group,) = job["TaskGroups"]
    group["Update"] |= {"Canary": 1, "AutoRevert": False, "ProgressDeadline": 0}
    group["RestartPolicy"] |= {"Attempts": 0, "Mode": "fail"}
    group["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
    program = "import os; os.environ['DATABASE_URL']"
    group["Tasks"][0]["Config"] = {"command": sys.executable, "args": ["-c", program]}
    api.put("/v1/jobs", {"Job": job})
    until(
        lambda: api.get("/v1/job/api/deployment")["Status"] == "failed",
        seconds=120,
        what="the deployment to fail",
    )


def main(history_s):
    with running_demo() as demo, sync_playwright() as driver:
        time.sleep(history_s)
        deploy_broken_canary(ApiClient(demo.address.removeprefix("http://"), token=demo.token))
        browser = launch(driver)
        page = browser.new_page(viewport={"width": 1440, "height": 900})
        page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {json.dumps(demo.token)})")
        for name, (path, scheme) in PAGES.items():
            page.emulate_media(color_scheme=scheme)
            page.goto(f"{demo.address}/ui{path}")
            page.locator(".sparkline, canvas, .log-lines li").first.wait_for()
            expect(page.locator(".loading")).to_have_count(0)
            page.wait_for_timeout(2000)
            page.screenshot(path=SCREENSHOT_DIR / f"{name}.png")
        browser.close()


if __name__ == "__main__":
    main(float(sys.argv[1]) if len(sys.argv) > 1 else 240)
