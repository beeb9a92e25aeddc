"""Start a run with a file in the web UI, retry it, and download its output."""

import pytest
from playwright.sync_api import expect

from tests.support.run_jobs import script_job
from tests.support.ui.accessibility import check_appearance

pytestmark = [pytest.mark.real_time, pytest.mark.long]

MARKUP = b"<script>alert(1)</script>"


def test_a_run_is_started_retried_and_downloaded(stage, page, tmp_path):
    stage.api.put("/v1/jobs", {"Job": script_job("convert")})
    page.goto(f"{stage.address}/ui/jobs/convert@default")
    page.get_by_role("button", name="Dispatch").click()
    page.get_by_label("width").fill("640")
    page.get_by_label("Input files").set_input_files(
        {"name": "page.html", "mimeType": "text/html", "buffer": MARKUP}
    )
    page.get_by_label("Payload").fill(
        f'cat "$IN"/*; if mkdir {tmp_path}/tried; then echo out of ink >&2; mkfifo "$OUT/pipe"; exit 3; fi; cp "$IN"/* "$OUT"'
    )
    page.get_by_label("Instances").fill("2")
    check_appearance(page, "run-form")
    page.get_by_role("dialog").get_by_role("button", name="Dispatch").click()
    expect(page.get_by_text("out of ink")).to_be_visible()
    expect(page.get_by_text(MARKUP.decode())).to_be_visible()
    expect(page.get_by_text("left out 'pipe'")).to_be_visible()
    check_appearance(page, "run-failed")
    page.get_by_role("button", name="Retry").click()
    buttons = page.get_by_role("button", name="Download page.html")
    expect(buttons).to_have_count(2)
    with page.expect_download() as download:
        buttons.last.click()
    assert download.value.path().read_bytes() == MARKUP
    page.get_by_role("link", name="convert", exact=True).click()
    rows = page.get_by_role("region", name="Table of runs").locator("tbody tr")
    expect(rows).to_contain_text(["succeeded", "failed"])
    check_appearance(page, "run-list")
