"""The web interface in Chromium, against an agent with access control."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.support.oidc_provider import CLIENT, SECRET, Provider
from tests.support.real_cluster import group, job, shell
from tests.support.ui.ui_pages import PAGES
from tests.support.ui.ui_stage import HARMLESS, Stage

pytestmark = pytest.mark.real_time

AXE = Path(__file__).parents[2] / "nomadpy/ui/node_modules/axe-core/axe.min.js"
GRAVE = ("serious", "critical")
"""Faults of these kinds keep people from using a page."""
JOB_FILE = """job "typed" {
  group "one" {
    update {
      health_check     = "task_states"
      min_healthy_time = "100ms"
    }
    task "main" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["1000"]
      }
      resources {
        cpu    = 20
        memory = 32
      }
    }
  }
}
"""


def _grave_faults(page: Page, scheme: str) -> list[str]:
    """Between the colour schemes only contrasts differ, so the second one is asked for these alone."""
    page.emulate_media(color_scheme="dark" if scheme == "dark" else "light")
    rules = {"runOnly": ["color-contrast"]} if scheme == "dark" else {}
    found = page.evaluate(
        "more => axe.run(document, {resultTypes: ['violations'], ...more})", rules
    )
    return [
        f"{fault['id']}: {node['html'][:200]} {node['failureSummary'][:300]}"
        for fault in found["violations"]
        if fault["impact"] in GRAVE
        for node in fault["nodes"]
    ]


@pytest.mark.parametrize("path", PAGES)
def test_a_page_opens_by_its_address_is_accessible_and_fits_on_a_phone(
    stage: Stage, reader: Page, path: str
) -> None:
    reader.goto(stage.at(path))
    reader.locator("h1").wait_for()
    expect(reader.locator(".loading")).to_have_count(0)
    assert reader.locator(".problem").all_inner_texts() == []
    reader.evaluate(AXE.read_text(encoding="utf-8"))
    for scheme in ("light", "dark"):
        assert _grave_faults(reader, scheme) == [], scheme
    reader.set_viewport_size({"width": 360, "height": 700})
    assert reader.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0


def test_a_new_job_shows_without_a_reload(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs"))
    page.get_by_role("link", name=HARMLESS, exact=True).wait_for()
    stage.api.put("/v1/jobs", {"Job": job("late", group(shell("sleep 1000")))})
    page.get_by_role("link", name="late", exact=True).wait_for()
    stage.api.delete("/v1/job/late", purge="true")
    page.get_by_role("link", name="late", exact=True).wait_for(state="detached")


def test_a_crashing_job_shows_its_cause_on_every_page(stage: Stage, page: Page) -> None:
    restart = {"Attempts": 1, "Delay": 3600 * 10**9, "Interval": 7200 * 10**9}
    stage.api.put("/v1/jobs", {"Job": job("crash", group(shell("exit 3"), RestartPolicy=restart))})
    for path in ("/", "/jobs", "/jobs/crash@default"):
        page.goto(stage.at(path))
        page.get_by_text('task "main" exited with code 3').first.wait_for()
        page.get_by_text("failing").first.wait_for()
    stage.api.delete("/v1/job/crash", purge="true")


def test_the_keyboard_goes_on_where_a_link_leads(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs"))
    link = page.get_by_role("link", name=HARMLESS, exact=True)
    link.wait_for()
    page.keyboard.press("Tab")
    expect(page.get_by_role("link", name="Skip to content")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("main")).to_be_focused()
    link.focus()
    page.keyboard.press("Enter")
    page.get_by_role("heading", name=HARMLESS).wait_for()
    expect(page.get_by_role("main")).to_be_focused()
    page.get_by_role("button", name="Stop").press("Enter")
    page.get_by_role("dialog").wait_for()
    page.keyboard.press("Escape")
    expect(page.get_by_role("button", name="Stop")).to_be_focused()


def test_what_users_write_stays_text(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs/{job}"))
    # Name, description and meta; an image or a window that it opens would fail the fixture.
    # The check has this name too, and appears in the job's health once it has failed.
    expect(page.get_by_text(HARMLESS).filter(has_not_text="health check")).to_have_count(3)
    expect(page.get_by_role("link", name="wiki")).to_have_attribute("href", "http://a")
    assert page.locator("main img, [href^=javascript]").count() == 0
    assert page.get_by_text("run me").count() == 0


def test_a_token_or_a_link_that_works_once_signs_in(stage: Stage, stranger: Page) -> None:
    stranger.goto(stage.at("/jobs"))
    stranger.get_by_role("main").get_by_role("link", name="Sign in").click()
    stranger.get_by_label("Secret ID").fill("no token")
    stranger.get_by_role("button", name="Sign in").click()
    stranger.get_by_role("alert").wait_for()
    stranger.get_by_label("Secret ID").fill(stage.api.token)
    stranger.get_by_role("button", name="Sign in").click()
    expect(stranger).to_have_url(stage.at("/"))
    stranger.get_by_role("link", name="Signed in").click()
    stranger.get_by_role("button", name="Sign out").click()
    ticket = stage.api.put("/v1/acl/token/onetime")["OneTimeToken"]["OneTimeSecretID"]
    stranger.goto(stage.at(f"/jobs/{{job}}?ott={ticket}"))
    stranger.get_by_role("heading", name=HARMLESS).wait_for()
    assert ticket not in stranger.url


def test_a_job_is_planned_run_scaled_changed_and_reverted(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs/run"))
    editor = page.get_by_label("Job file")
    editor.fill(JOB_FILE.replace("driver", "drover"))
    page.get_by_role("button", name="Plan").click()
    expect(page.get_by_role("alert")).to_contain_text("drover")
    editor.fill(JOB_FILE)
    page.get_by_role("button", name="Plan").click()
    expect(page.get_by_role("region", name="Plan")).to_contain_text("1 to place")
    page.get_by_role("button", name="Run job").click()
    running_ones = page.get_by_role("link", name=re.compile(r"typed\.one\[\d\]: running"))
    expect(running_ones).to_have_count(1)
    page.get_by_text("Deployment of version 0").wait_for()

    page.get_by_role("button", name="Scale up one").click()
    expect(running_ones).to_have_count(2)

    page.get_by_role("link", name="Definition").click()
    page.get_by_role("button", name="Edit").click()
    editor.fill(JOB_FILE.replace("1000", "2000"))
    page.get_by_role("button", name="Plan").click()
    expect(page.get_by_role("region", name="Plan")).to_contain_text('"1000" → "2000"')
    page.get_by_role("button", name="Run job").click()
    expect(page).to_have_url(stage.at("/jobs/typed@default"))
    page.get_by_role("link", name="Versions").click()
    page.get_by_role("button", name="Revert to version 0").click()
    page.get_by_role("dialog").get_by_role("button", name="Revert").click()
    page.get_by_role("heading", name="Version 3").wait_for()

    page.get_by_role("button", name="Stop").click()
    page.get_by_role("dialog").get_by_role("button", name="Stop").click()
    page.get_by_role("button", name="Purge").wait_for()


def test_a_task_is_followed_and_entered(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/allocations/{alloc}/logs"))
    log = page.get_by_label("stdout of main")
    expect(log).to_contain_text(f"{HARMLESS}\nlater")
    page.get_by_role("link", name="Files").click()
    for name in ("alloc/", "logs/", "main.stdout.0"):
        page.get_by_role("button", name=name).click()
    expect(page.get_by_label("main.stdout.0")).to_contain_text(HARMLESS)
    page.get_by_role("link", name="Terminal").click()
    page.get_by_role("button", name="Open in main").click()
    page.locator(".xterm-screen").wait_for()
    page.keyboard.type("echo $((6*7))$NOMAD_JOB_ID\n")
    expect(page.locator(".xterm")).to_contain_text("42web")
    page.keyboard.type("exit 3\n")
    page.get_by_text("The command exited with code 3").wait_for()


@pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning")
def test_an_identity_provider_signs_in(stage: Stage, stranger: Page) -> None:
    provider = Provider()
    provider.users = {"alice": {"groups": []}}
    site = stage.address.replace("127.0.0.1", "localhost")
    with provider.serving():
        method = {
            "Name": "sso",
            "Type": "OIDC",
            "TokenLocality": "local",
            "MaxTokenTTL": "1h",
            "Config": {
                "OIDCDiscoveryURL": provider.issuer,
                "OIDCClientID": CLIENT,
                "OIDCClientSecret": SECRET,
                "OIDCEnablePKCE": True,
                "BoundAudiences": [CLIENT],
                "AllowedRedirectURIs": [f"{site}/ui/settings/tokens"],
            },
        }
        stage.api.put("/v1/acl/auth-method", method)
        rule = {"AuthMethod": "sso", "BindType": "management"}
        stage.api.put("/v1/acl/binding-rule", rule)
        stranger.goto(f"{site}/ui/settings/tokens")
        stranger.get_by_role("button", name="Sign in with sso").click()
        stranger.locator("input[name=user]").fill("alice")
        stranger.keyboard.press("Enter")
        stranger.get_by_role("link", name="Signed in").wait_for()
        expect(stranger).to_have_url(f"{site}/ui/")
