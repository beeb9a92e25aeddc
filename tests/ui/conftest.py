"""A browser and a cluster with ACLs, shared by the tests in one file.

They are not session-scoped, because the browser driver's event loop would prevent async tests in other files from
starting their own.
"""

import contextlib
import json
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, ViewportSize, expect, sync_playwright

from nomadpy.demo.client import ApiClient
from nomadpy.demo.cluster import free_ports
from tests.support.ui.chromium import launch
from tests.support.ui.ui_stage import Stage, fill
from tests.support.wire.dev_agent import is_healthy, running

TIMEOUT_MS = 30_000
WIDE: ViewportSize = {"width": 1200, "height": 800}

expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    http, rpc = free_ports(2)
    config = {
        "ports": {"http": http, "rpc": rpc},
        "acl": {"enabled": True},
        "name": "stage",
        "chaos": {"enabled": True, "targets": ["stage"]},
        "log_level": "WARN",
    }
    with running(Path(tempfile.mkdtemp(prefix="nomadpy-ui-")), config, is_healthy) as address:
        api = ApiClient(address.removeprefix("http://"))
        api.token = api.put("/v1/acl/bootstrap")["SecretID"]
        yield Stage(address, api, fill(api))


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as driver:
        chromium = launch(driver)
        yield chromium
        chromium.close()


@contextlib.contextmanager
def _opened(browser: Browser, token: str = "") -> Iterator[tuple[Page, list[str]]]:
    """Yield a tab and its page errors, which include unexpected dialogs."""
    context = browser.new_context(viewport=WIDE)
    context.set_default_timeout(TIMEOUT_MS)
    if token:
        script = f"sessionStorage.setItem('nomadpy.token', {json.dumps(token)})"
        context.add_init_script(script)
    tab = context.new_page()
    errors: list[str] = []
    tab.on("pageerror", lambda error: errors.append(str(error)))

    def on_dialog(dialog):
        # Tests leave edited forms behind. tests/ui/test_forms.py covers the question.
        if dialog.type != "beforeunload":
            errors.append(f"dialog: {dialog.message}")
        dialog.accept()

    tab.on("dialog", on_dialog)
    tab.on(
        "console",
        # A rejected request is a normal response that pages display.
        lambda message: (
            errors.append(message.text)
            if message.type == "error" and "Failed to load resource" not in message.text
            else None
        ),
    )
    yield tab, errors
    context.close()


@pytest.fixture
def anonymous_page(browser: Browser) -> Iterator[Page]:
    """A tab without a token. Page errors fail the test."""
    with _opened(browser) as (tab, errors):
        yield tab
        assert errors == []


@pytest.fixture
def page(stage: Stage, browser: Browser) -> Iterator[Page]:
    """A signed-in tab."""
    with _opened(browser, stage.api.token) as (tab, errors):
        yield tab
        assert errors == []


@pytest.fixture(scope="module")
def _shared_page(stage: Stage, browser: Browser) -> Iterator[tuple[Page, list[str]]]:
    with _opened(browser, stage.api.token) as opened:
        yield opened


@pytest.fixture
def reader(_shared_page: tuple[Page, list[str]]) -> Iterator[Page]:
    """A signed-in tab that read-only tests share for speed."""
    tab, errors = _shared_page
    errors.clear()
    tab.set_viewport_size(WIDE)
    yield tab
    assert errors == []
