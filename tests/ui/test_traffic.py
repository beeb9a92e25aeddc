"""One command and one page name a broken and a slow endpoint behind a project's own proxy."""

import json
import re

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.support.compose_site import App, compose_site, service
from tests.support.ui.accessibility import check_appearance
from tests.support.ui.chromium import launch
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

HOST = "notes.example.test"
SERVER = r"""
mkdir -p /tmp/www/cgi-bin && cd /tmp/www && echo ok >index.html
cat >cgi-bin/app <<'END'
#!/bin/sh
case $PATH_INFO in */export) status=500 ;; /report) sleep 2 ;; esac
printf 'HTTP/1.0 %s X\r\n\r\n' "${status:-200}"
END
chmod +x cgi-bin/app && exec httpd -f -p 8000
"""
BROKEN = "GET /cgi-bin/app/:id/export"
SLOW = "GET /cgi-bin/app/report"
FAILURE = (
    "Job notes-web failed: 12 of 12 requests to https://notes.example.test/ returned status 500, "
    "but none did before the release. The cluster returned notes-web to release 1."
)


def add_failed_release(route):
    response = route.fetch()
    body = response.json()
    if isinstance(body, dict) and (releases := body.get("Releases")):
        releases.insert(0, releases[0] | {"Release": 3, "Status": "failed", "Details": [FAILURE]})
    route.fulfill(response=response, json=body)


def add_stuck_requests(route):
    response = route.fetch()
    body = response.json()
    stuck = {"Method": "POST", "Path": "/checkout", "Requests": 7, "LongestSeconds": 42}
    body["Services"][0] |= {"Stuck": 7, "StuckPaths": [stuck]}
    route.fulfill(response=response, json=body)


def test_the_command_the_page_and_the_alert_lead_to_the_cause(tmp_path):
    with compose_site() as site, sync_playwright() as driver:
        app = App(site, tmp_path / "notes")
        app.write("start", SERVER)
        web = service("./start:/start:ro", command="sh /start", expose=["8000"])
        proxy = service(command="nc -ll -p 8080 -e nc web 8000", depends_on=["web"])
        del web["network_mode"], proxy["network_mode"]
        app.define({"web": web, "proxy": proxy | {"x-nomadpy-expose": f"{HOST}:8080"}})
        app.cli("up")

        def visit():
            curl = ("curl", "-sk", "--noproxy", "*", "--resolve", f"{HOST}:443:{site.host.address}")
            app.attempt(*curl, f"https://{HOST}/cgi-bin/app/{{1/export,2/export?hunter2,report}}")
            return site.api.get("/v1/job/notes-proxy/health")["State"] == "degraded"

        wait(visit, "the job to be degraded", seconds=180)
        report = app.cli("traffic").splitlines()
        assert report[report.index("Most Failing Paths") + 2].startswith(BROKEN)
        assert report[report.index("Slowest Paths") + 2].startswith(SLOW)
        assert max(map(len, report)) <= 80
        assert "/2/export\n" in app.cli("requests", "-status", "5xx")

        page = launch(driver).new_page(
            ignore_https_errors=True, viewport={"width": 360, "height": 800}
        )
        token = json.dumps(site.environment["NOMAD_TOKEN"])
        page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {token})")
        visit()
        page.goto(f"{site.environment['NOMAD_ADDR']}/ui/applications/notes")
        alert = page.get_by_text(f"The worst path is {BROKEN}")
        expect(alert).to_contain_text(f'https://{HOST} (service "proxy" of "notes")')
        expect(alert).not_to_contain_text("after release 1")
        expect(page.get_by_role("link", name=SLOW).first).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        services = page.get_by_label("Table of services")
        expect(services).to_contain_text("Failing requests enter here. The cause may be in web.")
        expect(services).not_to_contain_text(re.compile("healthy|degraded"))

        app.write("start", f"{SERVER}\n")
        app.cli("up", "-ignore-requests")
        wait(visit, "the job to be degraded", seconds=180)
        expect(services).to_contain_text(
            "Requests through proxy fail, and this service changed last"
        )
        page.route("**/ui/api/**", add_failed_release)
        page.route("**/v1/ingress/traffic?*", add_stuck_requests)
        page.set_viewport_size({"width": 1280, "height": 800})
        page.reload()
        releases = page.get_by_label("Table of releases")
        expect(releases).to_contain_text(FAILURE)
        changes = releases.get_by_role("columnheader", name="Changes")
        assert changes.bounding_box()["width"] > releases.bounding_box()["width"] / 2
        expect(page.get_by_role("row", name="POST /checkout 7 42 s")).to_be_visible()
        check_appearance(page, "application-behind-a-proxy")

        page.get_by_role("link", name=BROKEN).first.click()
        expect(page.get_by_text("GET /cgi-bin/app/2/export").first).to_be_visible()
