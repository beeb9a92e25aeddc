"""The manual as an agent serves it, in Chromium."""

import pytest
from playwright.sync_api import Page, expect

from tests.support.ui.accessibility import check_appearance
from tests.support.ui.ui_stage import Stage

pytestmark = pytest.mark.real_time


def test_a_help_link_opens_the_manual_whose_search_needs_no_other_host(
    stage: Stage, page: Page
) -> None:
    requests: list[str] = []
    page.context.on("request", lambda request: requests.append(request.url))
    page.goto(stage.at("/storage/backups"))
    expect(page.get_by_role("link", name="Manual")).to_have_attribute("href", "/ui/docs/")
    with page.expect_popup() as popup:
        page.get_by_role("link", name="Help for this page").click()
    expect(popup.value.locator("h1")).to_contain_text("back", ignore_case=True)

    # The fixture fails on this tab's errors, which include violations of the content security policy.
    page.goto(popup.value.url)
    popup.value.close()
    check_appearance(page, "manual")
    page.keyboard.press("/")
    page.get_by_role("searchbox").fill("replace a dead host")
    expect(page.locator("dialog strong").first).to_contain_text("Replace a dead host")
    check_appearance(page, "manual-search")
    page.keyboard.press("Enter")
    expect(page.locator(":target")).to_have_text("Replace a dead host")
    expect(page.locator(":target")).to_be_in_viewport()

    page.set_viewport_size({"width": 360, "height": 700})
    page.get_by_role("button", name="Menu").click()
    page.get_by_label("Theme").select_option("dark")
    page.locator("#_navigation a").first.click()
    expect(page.locator("#_navigation a").first).to_have_attribute("aria-current", "page")
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    assert [url for url in requests if not url.startswith(stage.address)] == []
