"""An application's page shows the images that `up` resolved in a real registry."""

import json

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.support.compose_site import App, compose_site, service
from tests.support.registry import running_registry
from tests.support.ui.chromium import launch
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

REGISTRY_ADDRESS = "10.88.0.1"
FITS = "document.documentElement.scrollWidth <= innerWidth"


def test_the_last_change_has_the_tag_and_both_images_with_their_dates(tmp_path):
    with (
        compose_site(f"--insecure-registry={REGISTRY_ADDRESS}/32") as site,
        running_registry(REGISTRY_ADDRESS) as registry,
        # The browser has to start in the site's network namespace.
        sync_playwright() as driver,
    ):
        app, tag = App(site, tmp_path / "shop"), f"{registry.host}/db:16"
        app.define({"db": service("data:/data", image=tag)}, volumes={"data": {}})
        old = registry.publish("db:16", 1, created="2024-05-06T00:00:00Z")
        app.cli("up")
        new = registry.publish("db:16", 2, created="2025-02-03T00:00:00Z")
        app.cli("up", "-pull")

        page = launch(driver).new_page(ignore_https_errors=True)
        token = json.dumps(site.environment["NOMAD_TOKEN"])
        page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {token})")
        page.goto(f"{site.environment['NOMAD_ADDR']}/ui/applications/shop")
        change = f"db: {tag} {old[7:19]} (built 2024-05-06) → {new[7:19]} (built 2025-02-03)"
        # It is also in the table of releases.
        expect(page.get_by_text(change)).to_have_count(2)
        for width in (1200, 390):
            page.set_viewport_size({"width": width, "height": 800})
            expect(page.get_by_text(change).first).to_be_visible()
            wait(lambda: page.evaluate(FITS), "the page to fit its window", seconds=30)
