"""What the web UI shows after the host of the leader and of a database's primary loses power.

With NOMADPY_SCREENSHOTS=DIRECTORY, each page is saved in both themes and widths.
"""

import contextlib
import json
import re
import time

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from playwright.sync_api import expect, sync_playwright

from tests.drill.test_default_hosts import add_database
from tests.support.ui.accessibility import check_appearance
from tests.support.ui.chromium import launch
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

TIMEOUT_MS = 180_000
MAX_GREEN_S = 15
"""Detection takes about 5 seconds, and an election before it up to 5 more."""


@pytest.fixture(scope="module")
def site(_site):
    base_image_archive()  # Downloads must precede the private network.
    site = _site.build_default()
    add_database(site)
    return site


@pytest.fixture
def browser(site):
    with sync_playwright() as driver:
        chromium = launch(driver, "--no-proxy-server")
        yield chromium
        chromium.close()


@contextlib.contextmanager
def tabs(site, browser, host, *paths):
    """Yield a signed-in tab for each path, served by the host."""
    link = site.nomadpy("ui -authenticate -show-url")
    ticket = re.search(r"\?ott=\S+", link)[0]
    with contextlib.ExitStack() as stack:
        pages = []
        for path in paths:
            # Separate contexts do not compete for a browser's six connections to a host.
            context = browser.new_context(
                ignore_https_errors=True, viewport={"width": 1280, "height": 900}
            )
            stack.callback(context.close)
            page = context.new_page()
            if pages:
                token = json.dumps(pages[0].evaluate("sessionStorage.getItem('nomadpy.token')"))
                page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {token})")
            page.goto(f"https://{host.address}:4646/ui{path}{'' if pages else ticket}")
            page.wait_for_function("() => sessionStorage.getItem('nomadpy.token')")
            pages.append(page)
        yield pages


def see(locator, text):
    expect(locator).to_contain_text(text, timeout=TIMEOUT_MS)


def primary_host(site):
    """Wait for a healthy database, and return its primary's host and another one."""
    wait(lambda: site.get("/v1/job/pg/health")["State"] == "healthy", "a healthy database", 300)
    members = json.loads(site.nomadpy("postgres status -json pg"))["Members"]
    (name,) = (member["Node"] for member in members if member["Role"] == "primary")
    return sorted(site.hosts, key=lambda host: host.name != name)[:2]


def seconds_green(database, fault):
    """Return how long the database's page shows it as healthy after a fault."""
    badge = database.locator(".head .status")
    see(badge, "healthy")
    fault()
    started = time.monotonic()
    database.wait_for_function(
        "() => document.querySelector('.head .status').dataset.tone !== 'good'", timeout=TIMEOUT_MS
    )
    print(f"The database was green for {(seconds := time.monotonic() - started):.1f}s")
    return seconds


def incidents(overview):
    return overview.locator(".incidents > li")


def test_a_lost_host_is_one_incident_and_still_counts_after_autopilot_removes_it(site, browser):
    lost, other = primary_host(site)
    if site.get("/v1/cluster/status")["Leader"] != lost.name:
        servers = site.get("/v1/cluster/status")["Servers"]
        (server_id,) = (server["ID"] for server in servers if server["Name"] == lost.name)
        site.nomadpy(f"operator raft transfer-leadership -peer-id {server_id}")
    paths = ("/", "/databases/pg", "/applications/notes")
    with tabs(site, browser, other, *paths) as (overview, database, application):
        servers = overview.locator(".tile", has_text="Servers")
        see(servers, "3/3")
        green_s = seconds_green(database, lost.power_off)
        row = incidents(overview).filter(has_text=lost.name)
        see(row.first, "The database has no primary")
        see(row.first, f"nomadpy cluster replace {lost.name} USER@NEW")
        see(overview.locator(".tile", has_text="Nodes"), "2/3")
        wait(
            lambda: len(site.get("/v1/operator/autopilot/health")["Servers"]) == 2,
            "autopilot to remove the server",
            300,
        )
        overview.reload()
        see(servers, "2/3")
        see(row.first, "2 of 3 servers are healthy")
        expect(row).to_have_count(1)
        expect(row.get_by_role("link", name="pg", exact=True)).to_be_visible()
        check_appearance(overview, "lost-host-overview")
        check_appearance(application, "lost-host-application")
    assert re.search(rf"{lost.name} .* failed +removed from Raft", site.nomadpy("cluster status"))
    assert green_s < MAX_GREEN_S
